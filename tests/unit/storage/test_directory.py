"""The data directory is created by init and used by one process at a time. A start never overlooks lost data."""

import errno
import os
import shutil
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from bft.common.config.replica import FIRST_START, Durability
from bft.consensus import effects as fx
from bft.errors import DataDirectoryError, EnvironmentFailure, StorageFailure
from bft.protocol import messages as m
from bft.storage import wal_segments as segments
from bft.storage.directory import DirectoryLock, begin
from bft.storage.first_start import LOST
from bft.storage.records import encode_record
from bft.storage.repair import set_aside
from bft.storage.snapshot import SnapshotStore
from bft.storage.wal import FileWal
from bft.storage.wal_format import PAGE
from tests.unit.storage.directories import LIMITS, OURS, TOP, commit, open_directory, stable
from tests.unit.storage.wal_records import accepted_in


@pytest.fixture
def path(tmp_path):
    begin(tmp_path)
    return tmp_path / "data"


async def write(path, *records, saved: m.CheckpointCertificate | None = None):
    data, _ = open_directory(path)
    await data.wal.append([encode_record(record) for record in records])
    if saved is not None:
        data.snapshots.save(saved, TOP)
    await data.close()


async def recovered(path):
    data, found = open_directory(path)
    await data.close()
    return replace(found, records=list(found.records))


async def test_a_new_replica_starts_from_genesis_and_consumes_the_marker(path):
    found = await recovered(path)
    assert (found.records, found.saved) == ([], None)
    assert not (path.parent / FIRST_START).exists()


async def test_a_restart_before_the_first_wal_record_is_not_treated_as_amnesia(path):
    assert not (await recovered(path)).amnesiac
    assert not (await recovered(path)).amnesiac


async def test_a_first_start_marker_does_not_hide_existing_wal_records(path):
    """An operator may put the marker back, but the statements in the WAL have still been signed."""
    await write(path, commit(1))
    (path.parent / FIRST_START).touch()
    assert (await recovered(path)).records == [commit(1)]


async def test_a_first_start_works_on_a_freshly_mounted_disk(path):
    path.rmdir()
    path.mkdir()
    (path / "lost+found").mkdir()
    assert not (await recovered(path)).amnesiac


async def test_a_recopied_first_start_marker_does_not_mask_a_lost_disk(path):
    """For example, by an `rsync` of the files from `bft cluster init` after certificates were renewed."""
    await write(path, commit(1))
    (path.parent / FIRST_START).touch()
    shutil.rmtree(path)
    assert (await recovered(path)).amnesiac


async def test_a_replica_that_lost_its_wal_starts_with_amnesia(path):
    await write(path, commit(1))
    for file in (*path.glob("log-*"), *path.glob("base-*")):
        file.unlink()
    assert (await recovered(path)).amnesiac


async def test_a_replica_with_a_deleted_data_directory_starts_with_amnesia(path):
    await write(path, commit(1))
    shutil.rmtree(path)
    found = await recovered(path)
    assert (found.amnesiac, list(found.records)) == (True, [])


async def test_amnesia_persists_across_restarts_until_the_wal_records_it(path):
    """A crash right after the start leaves an empty WAL, which must not look like a replica that signed nothing."""
    (path.parent / FIRST_START).unlink()
    assert (await recovered(path)).amnesiac
    assert (await recovered(path)).amnesiac
    await write(path, fx.Amnesia(0, 0))
    found = await recovered(path)
    assert (found.amnesiac, found.records) == (False, [fx.Amnesia(0, 0)])
    assert not (path / LOST).exists()


async def test_restoring_an_old_wal_does_not_end_amnesia(path):
    """The WAL may be a copy that is missing the latest votes."""
    await write(path, commit(1))
    copies = {file: file.read_bytes() for file in (*path.glob("log-*"), *path.glob("base-*"))}
    for file in copies:
        file.unlink()
    await recovered(path)
    for file, content in copies.items():
        file.write_bytes(content)
    found = await recovered(path)
    assert (found.amnesiac, found.records) == (True, [commit(1)])


@pytest.mark.parametrize("moved", [0, 1, 2])
async def test_an_interrupted_repair_never_loses_votes_silently(path, monkeypatch, moved):
    """The base holds all votes here: without the base, the segment would pass for a new WAL."""
    (path.parent / FIRST_START).unlink()
    segments.make_base(path, OURS, 1, 0, [encode_record(commit(1))])
    os.close(segments.make_segment(path, OURS, 1, 8 * PAGE, None).descriptor)
    rename, left = Path.rename, iter(range(moved))

    def interrupted(old, new):
        if next(left, None) is None:
            raise KeyboardInterrupt
        return rename(old, new)

    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr(Path, "rename", interrupted)
        set_aside(path)
    with suppress(DataDirectoryError):
        found = await recovered(path)
        assert found.amnesiac or found.records == [commit(1)]


async def test_an_in_memory_replica_has_amnesia_after_every_restart(path):
    for amnesiac in (False, True, True):
        data, found = open_directory(path, Durability.MEMORY)
        await data.wal.append([encode_record(commit(1))])
        await data.close()
        assert found.amnesiac is amnesiac


async def test_memory_durability_refuses_to_start_with_an_existing_wal(path):
    """The replica would forget the votes in the WAL, and could contradict them."""
    data, _ = open_directory(path)
    await data.wal.append([encode_record(commit(1))])
    await data.close()
    with pytest.raises(DataDirectoryError, match="would ignore"):
        open_directory(path, Durability.MEMORY)


async def test_two_processes_cannot_use_one_directory(path):
    data, _ = open_directory(path)
    with pytest.raises(EnvironmentFailure, match="in use by process"):
        open_directory(path)
    await data.close()
    await recovered(path)


def test_on_a_full_disk_the_lock_works_without_a_pid(path, monkeypatch):
    """The WAL's space is preallocated."""

    def pwrite(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", pwrite)
    lock = DirectoryLock.acquire(path)
    with pytest.raises(EnvironmentFailure, match="in use by process unknown"):
        DirectoryLock.acquire(path)
    lock.release()


def test_opening_a_directory_on_a_full_disk_raises_a_storage_failure(path, monkeypatch):
    def touch(marker: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", str(marker))

    (path.parent / FIRST_START).unlink()
    monkeypatch.setattr("bft.storage.directory.touch", touch)
    with pytest.raises(StorageFailure, match=f"{path / LOST}: No space left on device"):
        open_directory(path)


def test_a_permission_error_is_not_mistaken_for_a_lost_wal(path, monkeypatch):
    (path.parent / FIRST_START).unlink()

    def refuse(directory: Path) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", str(directory))

    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", refuse)
        with pytest.raises(StorageFailure, match="Permission denied"):
            open_directory(path)
    assert not (path / LOST).exists()


def test_a_missing_parent_directory_raises_an_environment_failure(tmp_path):
    with pytest.raises(EnvironmentFailure, match="no such directory"):
        open_directory(tmp_path / "none" / "data")


async def test_recovery_without_a_snapshot_returns_every_record(path):
    await write(path, commit(1), commit(2))
    assert (await recovered(path)).records == [commit(1), commit(2)]


async def test_batches_that_were_accepted_again_survive_truncations_and_restarts(path, monkeypatch):
    """With a window of 8 and a state saved every 4 batches, while the view changes all the time."""
    monkeypatch.setattr(FileWal, "open", partial(FileWal.open, segment_bytes=300_000))
    latest: list[fx.Record] = []
    for restart in range(2):
        data, found = open_directory(path)
        assert list(found.records) == latest
        for seq in range(restart * 16 + 1, restart * 16 + 17):
            records = [accepted_in(0, seq=seq)[0], *[accepted_in(0, 1, seq=seq - 2)[1]] * (seq > 2)]
            latest += records
            await data.wal.append([data.encode(record) for record in records])
            if seq % 4 == 0:
                data.snapshots.save(stable(seq - 4), TOP)
                data.wal.truncate(seq - 4)
        await data.close()
        latest = [record for record in latest if encode_record(record).seq > restart * 16 + 12]
    assert not (path / "base-0000000001").exists()


async def test_a_wal_truncated_past_the_saved_state_starts_at_the_checkpoint_certificate(path, monkeypatch):
    """Each vote is two batches behind its proposal, so every boundary between segments separates such a pair."""
    monkeypatch.setattr(FileWal, "open", partial(FileWal.open, segment_bytes=300_000))
    monkeypatch.setattr(segments, "_BASE_GROUP_BYTES", 1000)
    data, _ = open_directory(path)
    data.snapshots.save(stable(4), TOP)
    for seq in range(1, 27):
        records = [accepted_in(0, seq=seq)[0], *[accepted_in(0, 1, seq=seq - 2)[1]] * (seq > 2)]
        await data.wal.append([data.encode(record) for record in records])
    await data.wal.append([data.encode(fx.Stable(stable(24)))])
    data.wal.truncate(24, saved=4)
    await data.close()
    later = [accepted_in(0, seq=seq)[0] for seq in (25, 26)]
    assert (await recovered(path)).records == [fx.Stable(stable(24)), *later]


async def test_recovery_starts_from_the_saved_state_and_its_certificate(path):
    await write(path, commit(1), commit(5), saved=stable(4))
    found = await recovered(path)
    assert (found.saved.certificate, found.saved.name) == (stable(4), TOP)
    assert found.records == [commit(5)]


@pytest.mark.parametrize(("durability", "syncs"), [(Durability.FSYNC, True), (Durability.OS, False)])
async def test_the_saved_state_uses_the_same_sync_setting_as_the_wal(path, durability, syncs):
    """The WAL drops the records that the state covers."""
    data, _ = open_directory(path, durability)
    blocks = data.snapshots.blocks
    flags = blocks._env.flags()
    await data.close()
    assert (data.wal._sync, blocks._sync, flags["sync"], flags["metasync"]) == (syncs,) * 4


@pytest.mark.parametrize("saved", [None, stable(4)])
async def test_a_truncated_wal_without_its_snapshot_is_refused(path, saved):
    """An older snapshot does not help, because the batches in between are lost."""
    if saved is not None:
        snapshots = SnapshotStore(path, OURS, LIMITS)
        snapshots.save(saved, TOP)
        snapshots.close()
    wal, _ = FileWal.open(path, OURS, segment_bytes=8 * PAGE)
    await wal.append([encode_record(fx.Stable(stable(8)))])
    for _ in range(40):
        await wal.append([encode_record(commit(8))])
    wal.truncate(8)
    await wal.close()
    with pytest.raises(DataDirectoryError, match="checkpoint 8 or later"):
        open_directory(path)
