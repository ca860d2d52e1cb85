"""A full disk keeps the saved state, takes deletes, and shrinks."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from bft.state.blocks import StateDamage
from bft.storage.directory import begin
from bft.storage.disk_space import RESERVE, RESERVE_BYTES, DiskFull, DiskSpace
from bft.storage.records import WalEntry, encode_record
from bft.storage.snapshot import report_damage, salvage_if_reported
from tests.unit.storage.test_directory import commit, open_directory
from tests.unit.storage.test_snapshot import content, flip_last_byte_of, opened, save, snapshot_in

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


def values(count: int) -> dict[bytes, bytes]:
    return {b"%d" % number: bytes([number]) * MEGABYTE for number in range(count)}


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


def test_a_state_that_does_not_fit_takes_no_space_and_is_saved_when_space_is_free(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(4))
        filler = fill(disk, but=3 * MEGABYTE)
        with pytest.raises(DiskFull):
            save(store, 8, values(25))
        assert content(store) == (8, values(25))  # from memory
        assert DiskSpace(disk).free_bytes + RESERVE_BYTES * (disk / RESERVE).exists() > 2 * MEGABYTE + RESERVE_BYTES
        filler.unlink()
        store.blocks.flush()
    with closing(opened(disk)) as again:
        assert content(again) == (8, values(25))


def test_deletes_are_saved_on_a_full_disk_and_give_it_space(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(15))
        fill(disk, but=0)
        save(store, 8, values(1))
        _, smaller = snapshot_in(store)
        for name in store.blocks.names(b"", 1 << 30):
            if not smaller.holds(name, smaller.blocks.read(name)):
                store.blocks.delete(name)
        save(store, 12, values(1))
        assert (disk / "state" / "data.mdb").stat().st_size < 2 * MEGABYTE
        assert DiskSpace(disk).free_bytes > 10 * MEGABYTE
    with closing(opened(disk)) as again:
        assert content(again) == (12, values(1))


def test_a_salvage_on_a_full_disk_keeps_the_head_and_makes_space_for_the_rest(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(25))
    flip_last_byte_of(disk, b"7" + bytes([7]) * 8)
    fill(disk, but=0)
    report_damage(disk, StateDamage("found"))
    salvage_if_reported(disk)
    with closing(opened(disk)) as again:
        assert snapshot_in(again)[0] == 4
        save(again, 8, values(20))


def test_a_salvage_on_a_full_disk_keeps_a_sound_file(disk):
    """One bug may crash all replicas, and then no peer has what a part of a copy lacks."""
    with closing(opened(disk)) as store:
        save(store, 4, values(25))
    fill(disk, but=0)
    report_damage(disk, StateDamage("Segmentation fault"))
    salvage_if_reported(disk)
    with closing(opened(disk)) as again:
        assert content(again) == (4, values(25))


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
