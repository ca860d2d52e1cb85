"""A full disk keeps the saved state, takes deletes, and shrinks."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from bft.state.trie import MerkleTrie
from bft.storage.directory import begin
from bft.storage.disk_space import RESERVE, RESERVE_BYTES, DiskFull, DiskSpace
from bft.storage.records import WalEntry, encode_record
from tests.unit.storage.test_directory import commit, open_directory
from tests.unit.storage.test_snapshot import certificate, content, flip_last_byte_of, opened, save

MEGABYTE = 1 << 20


@pytest.fixture
def disk(tmp_path):
    """A file system of 60 MB."""
    command = ["mount", "-t", "tmpfs", "-o", "size=60m", "none", tmp_path]
    mounted = subprocess.run(command, capture_output=True, check=False)
    if mounted.returncode:
        pytest.skip(f"mount is not allowed here: {mounted.stderr.decode().strip()}")
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def fill(disk: Path, *, but: int) -> Path:
    """Take all disk space but so many bytes."""
    filler = disk / "filler"
    filler.write_bytes(bytes(DiskSpace(disk).free_bytes - but))
    return filler


def values(count: int) -> MerkleTrie:
    return MerkleTrie().update({b"%d" % number: bytes([number]) * MEGABYTE for number in range(count)})


async def test_a_replica_starts_on_a_full_disk_and_writes_a_thousand_batches(disk):
    begin(disk)
    data, _ = open_directory(disk / "data")
    await data.close()
    fill(disk, but=0)
    data, _ = open_directory(disk / "data")
    for _ in range(1_000):
        await data.wal.append([encode_record(commit(1)), encode_record(commit(2))])
    await data.close()


async def test_a_disk_without_space_to_save_the_entries_of_the_wal_is_short_of_space(disk):
    """Otherwise the WAL could never drop the entries."""
    begin(disk)
    data, _ = open_directory(disk / "data")
    assert not data.is_short_of_space
    for _ in range(18):
        await data.wal.append([WalEntry(1, 1, bytes(MEGABYTE))])
    assert data.free_bytes > 10 * MEGABYTE
    assert data.is_short_of_space
    await data.close()


def test_a_state_that_does_not_fit_leaves_the_one_before_it_and_takes_no_space(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(4))
        filler = fill(disk, but=3 * MEGABYTE)
        with pytest.raises(DiskFull):
            save(store, 8, values(40), since=values(4))
        assert content(store)[1] == dict(values(4).items())
        assert DiskSpace(disk).free_bytes + RESERVE_BYTES * (disk / RESERVE).exists() > 2 * MEGABYTE + RESERVE_BYTES
        filler.unlink()
        save(store, 12, values(12), since=values(4))
        assert content(store)[1] == dict(values(12).items())


def test_deletes_are_saved_on_a_full_disk_and_give_it_space(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(15))
        fill(disk, but=0)
        save(store, 8, values(1), since=values(15))
        assert content(store)[1] == dict(values(1).items())
        assert (disk / "state" / "data.mdb").stat().st_size < 2 * MEGABYTE
        assert DiskSpace(disk).free_bytes > 10 * MEGABYTE
    with closing(opened(disk)) as again:
        assert content(again)[1] == dict(values(1).items())


def test_a_damaged_state_is_replaced_on_a_full_disk(disk):
    state = values(25)
    with closing(opened(disk)) as store:
        save(store, 4, state)
        flip_last_byte_of(disk, b"7" + bytes([7]) * 8)
        fill(disk, but=0)
        assert store.verify() is not None
        store.replace_damaged(certificate(4, state), state)
        assert content(store)[1] == dict(state.items())


def test_the_reserve_takes_space_and_gives_it_back(disk):
    disk_space = DiskSpace(disk)
    before = disk_space.free_bytes
    disk_space.keep_reserve()
    assert disk_space.free_bytes <= before - RESERVE_BYTES
    assert disk_space.use_reserve()
    assert disk_space.free_bytes == before
    assert not disk_space.use_reserve()


def test_a_disk_with_little_space_is_not_asked_for_a_reserve(disk):
    fill(disk, but=RESERVE_BYTES + MEGABYTE)
    DiskSpace(disk).keep_reserve()
    assert not (disk / RESERVE).exists()
