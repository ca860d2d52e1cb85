"""On a full disk, the saved state is kept, deletes are accepted, and the files can shrink."""

import os
import random
import subprocess
from contextlib import closing, suppress

import pytest

from bft.consensus.scheduling.disk_guard import RESERVE_BYTES
from bft.state.blocks import StateDamage
from bft.storage.block_file import COMMIT_BYTES, BlockFile
from bft.storage.defragmentation import NotDefragmented
from bft.storage.directory import begin
from bft.storage.disk_space import RESERVE, DiskFull, DiskSpace
from bft.storage.records import WalEntry, encode_record
from bft.storage.snapshot import report_damage, salvage_if_reported
from tests.helpers.execution.snapshots import content, flip_last_byte_of, opened, save, snapshot_in
from tests.helpers.processes.full_disks import fill
from tests.unit.storage.directories import commit, open_directory

MEGABYTE = 1 << 20


@pytest.fixture(scope="module")
def small_reserve() -> None:
    """Here the reserve has its real size."""


@pytest.fixture
def disk(tmp_path):
    """A file system of 60 MB."""
    command = ["mount", "-t", "tmpfs", "-o", "size=60m", "none", tmp_path]
    mounted = subprocess.run(command, capture_output=True, check=False)
    if mounted.returncode:
        pytest.skip(f"mount is not allowed here: {mounted.stderr.decode().strip()}")
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def values(count: int) -> dict[bytes, bytes]:
    return {b"%d" % number: random.Random(number).randbytes(MEGABYTE) for number in range(count)}


async def test_a_replica_starts_on_a_full_disk_and_writes_a_thousand_batches(disk):
    begin(disk)
    data, _ = open_directory(disk / "data")
    await data.close()
    fill(disk, but=0)
    data, _ = open_directory(disk / "data")
    for _ in range(1_000):
        await data.wal.append([encode_record(commit(1)), encode_record(commit(2))])
    await data.close()


async def test_the_wal_uses_the_reserved_space_when_the_disk_is_full(disk):
    begin(disk)
    data, _ = open_directory(disk / "data")
    data.wal._next.result()  # the disk does not change any more
    fill(disk, but=0)
    for _ in range(12):
        await data.wal.append([WalEntry(1, 1, bytes(MEGABYTE))])
    await data.close()


async def test_a_frequently_truncated_wal_keeps_few_segments_on_a_small_disk(disk):
    begin(disk)
    data, _ = open_directory(disk / "data")
    for seq in range(1, 100):
        await data.wal.append([WalEntry(encode_record(commit(seq)).type, seq, bytes(MEGABYTE // 4))])
        data.wal.truncate(seq)
        assert len(list((disk / "data").glob("log-*[0-9]"))) <= 3
    await data.close()


def test_disk_usage_reports_unsaved_blocks_and_gaps_independently_of_the_reserve(disk):
    with closing(opened(disk)) as store:
        empty = store.disk_use()
        store.on_durable()
        assert (disk / RESERVE).exists()
        assert store.disk_use()._replace(free_files=None) == empty._replace(free_files=None)
        store.blocks.put(b"block", os.urandom(5 * MEGABYTE))
        assert store.disk_use().unsaved == pytest.approx(5 * MEGABYTE, rel=0.01)
        store.blocks.flush()
        store.blocks.delete(b"block")
        store.blocks.flush()
        use = store.disk_use()
        assert (use.gaps, empty.free - use.free) == pytest.approx([5 * MEGABYTE] * 2, rel=0.01)


@pytest.mark.parametrize("is_saving", [False, True])
def test_unsaved_blocks_use_bounded_memory_when_the_disk_is_full(is_saving, disk):
    def write_much() -> None:
        for number in range(1000):
            file.put(b"%d" % number, bytes(100_000))
            assert file.unsaved_bytes < 2.2 * MEGABYTE
            if is_saving and number == 18:
                with suppress(DiskFull):
                    file.flush()
                file.begin_commit()

    with closing(BlockFile(disk / "state", DiskSpace(disk), sync=False, commit_bytes=3 * MEGABYTE)) as file:
        fill(disk, but=0)
        with pytest.raises(DiskFull):
            write_much()


def test_a_save_on_a_full_disk_completes_once_space_is_freed(disk):
    # More than the reserve holds, but within the memory of two commits, where each block counts three times.
    large = values(2 * COMMIT_BYTES // 3 // MEGABYTE - 1)
    with closing(opened(disk)) as store:
        save(store, 4, values(4))
        filler = fill(disk, but=3 * MEGABYTE)
        with pytest.raises(DiskFull):
            save(store, 8, large)
        assert content(store) == (8, large)  # from memory
        assert DiskSpace(disk).free_bytes + RESERVE_BYTES * (disk / RESERVE).exists() > 2 * MEGABYTE + RESERVE_BYTES
        filler.unlink()
        store.blocks.flush()
    with closing(opened(disk)) as again:
        assert content(again) == (8, large)


async def test_deletes_and_defragmentation_free_space_on_a_full_disk(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(15))
        fill(disk, but=0)
        save(store, 8, values(1))
        _, smaller = snapshot_in(store)
        for name in store.blocks.names(b"", 1 << 30):
            if not smaller.holds(name, smaller.blocks.read(name)):
                store.blocks.delete(name)
        save(store, 12, values(1))
        await store.defragment()
        assert (disk / "state" / "blocks").stat().st_size < 2 * MEGABYTE
        assert DiskSpace(disk).free_bytes > 10 * MEGABYTE
    with closing(opened(disk)) as again:
        assert content(again) == (12, values(1))


async def test_defragmentation_reports_how_much_more_space_it_needs(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(20))
        filler = fill(disk, but=MEGABYTE)
        with pytest.raises(NotDefragmented, match=r"needs 11\.1 MiB more"):
            await store.defragment()
        os.truncate(filler, filler.stat().st_size - 12 * MEGABYTE)
        await store.defragment()
        assert content(store) == (4, values(20))


def test_salvage_on_a_full_disk_keeps_the_checkpoint_and_frees_space(disk):
    with closing(opened(disk)) as store:
        save(store, 4, values(25))
    flip_last_byte_of(disk, values(8)[b"7"][:20])
    fill(disk, but=0)
    report_damage(disk, StateDamage("found"))
    salvage_if_reported(disk)
    with closing(opened(disk)) as again:
        assert snapshot_in(again)[0] == 4
        save(again, 8, values(20))


def test_salvage_on_a_full_disk_keeps_an_undamaged_file_intact(disk):
    """One bug may crash all replicas, and then no peer could supply the blocks missing from a partial copy."""
    with closing(opened(disk)) as store:
        save(store, 4, values(25))
    fill(disk, but=0)
    report_damage(disk, StateDamage("Segmentation fault"))
    salvage_if_reported(disk)
    with closing(opened(disk)) as again:
        assert content(again) == (4, values(25))


def test_the_disk_reserve_can_be_allocated_and_released(disk):
    disk_space = DiskSpace(disk)
    before = disk_space.free_bytes
    disk_space.keep_reserve()
    assert disk_space.free_bytes <= before - RESERVE_BYTES
    assert disk_space.use_reserve()
    assert disk_space.free_bytes == before
    assert not disk_space.use_reserve()


def test_no_reserve_is_allocated_on_a_nearly_full_disk(disk):
    fill(disk, but=RESERVE_BYTES + MEGABYTE)
    DiskSpace(disk).keep_reserve()
    assert not (disk / RESERVE).exists()
