"""Sealed journal segments are durable, and disk errors in the journal never propagate."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from bft.common.codec import Limits
from bft.common.config.replica import FIRST_START, Durability
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.journal.segments import Segments
from bft.protocol.parameters import Parameters
from bft.storage.directory import DataDirectory, begin
from bft.storage.journal import JOURNAL, JournalDirectory, JournalWriter, give_way
from bft.storage.wal_format import Identity
from tests.helpers.execution.written import INTERVAL, Written


def test_a_journal_reader_sees_only_sealed_segments(tmp_path):
    written = Written(files=JournalWriter(tmp_path, sync=False)).until(10)
    found = JournalDirectory(tmp_path)
    assert found.firsts == [1, 5]
    assert Segments(found, INTERVAL).record(7)[0] == written.entries[6]
    written.files.close()


def test_a_restart_deletes_the_open_segment_and_reproduces_sealed_segments(tmp_path):
    Written(files=JournalWriter(tmp_path, sync=False)).until(4)
    (tmp_path / JOURNAL / "0000000000000005.open").write_bytes(b"torn")
    before = (tmp_path / JOURNAL / "0000000000000001").read_bytes()
    files = JournalWriter(tmp_path, sync=False)
    assert {path.name for path in files.path.iterdir()} == {"0000000000000001", "hashes"}
    assert Written(files=files).until(4).kept.bytes == 4096
    assert (tmp_path / JOURNAL / "0000000000000001").read_bytes() == before


def test_only_the_owner_can_read_the_journal(tmp_path):
    files = Written(files=JournalWriter(tmp_path, sync=False)).until(4).files
    assert [path.stat().st_mode & 0o077 for path in (files.path, *files.path.iterdir())] == [0, 0, 0]


async def test_a_sealed_segment_is_synced_once_with_the_next_state_commit(tmp_path, monkeypatch):
    begin(tmp_path)
    limits, synced = Limits.of(Parameters(n=4)), []
    data, _ = DataDirectory.open(tmp_path / "data", tmp_path / FIRST_START, Identity("c", 0), Durability.FSYNC, limits)
    assert data.snapshots is not None
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(Path(f"/proc/self/fd/{descriptor}").readlink()))
    path = Written(files=data.journal).until(4).files.path
    after_commits = [[each for each in synced if each.is_relative_to(path)]]
    for content in (b"one", b"two"):
        data.snapshots.blocks.put(bytes(40), content)
        await data.snapshots.commit()
        after_commits.append([each for each in synced if each.is_relative_to(path)])
    await data.close()
    assert after_commits == [[], *[[path / "hashes", path / "0000000000000001", path]] * 2]


def test_an_executed_segment_is_synced_although_no_checkpoint_has_certified_it(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(Path(f"/proc/self/fd/{descriptor}").readlink()))
    written = Written(files=JournalWriter(tmp_path, sync=True))
    written.is_stable = False
    written.until(4).files.sync()
    assert written.files.path / f"0000000000000001.{written.executor.journal.edge.root.hex()}" in synced


def test_a_state_commit_does_not_sync_fetched_segments(tmp_path, monkeypatch):
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", synced.append)
    (tmp_path / JOURNAL).mkdir()
    files = JournalWriter(tmp_path, sync=True)
    files.append(1, b"fetched")
    files.seal(1)
    files.sync()
    assert (files.firsts, synced) == ([1], [])


def test_execution_continues_if_the_journal_cannot_be_written(tmp_path):
    (tmp_path / JOURNAL).write_bytes(b"in the way")
    written = Written(files=JournalWriter(tmp_path, sync=True)).until(8)
    assert (written.files.firsts, written.kept.bytes) == ([], 0)
    assert written.files.failure


# --- a dedicated disk

AMPLE = DiskUse(free=1 << 40, gaps=0, used=0, unsaved=0)
FULL = AMPLE._replace(free=0)


@pytest.fixture
def on_own_disk(tmp_path):
    def mount(options: str) -> Written:
        path = tmp_path / JOURNAL
        path.mkdir()
        if subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", path], check=False).returncode:
            pytest.skip("no right to mount a file system")
        mounts.callback(subprocess.run, ["umount", "--lazy", path], check=True)
        return Written(files=JournalWriter(tmp_path, sync=False))

    with ExitStack() as mounts:
        yield mount


@pytest.mark.parametrize("options", ["size=400k", "size=10m,nr_inodes=16"])
@pytest.mark.parametrize("measured_from", [2, 100], ids=["filling", "already full"])
def test_a_journal_on_a_small_dedicated_disk_keeps_the_newest_segments(on_own_disk, options, measured_from):
    written = on_own_disk(options)
    for seq in range(measured_from, 121):
        written.until(seq, b"x" * 9000).kept.on_measured(AMPLE)
    assert written.files.firsts[-3:] == [109, 113, 117]
    assert 1 not in written.files.firsts


def test_a_full_state_disk_does_not_shrink_a_journal_on_another_disk(on_own_disk, tmp_path):
    on_own_disk("size=1m").until(8).kept.on_measured(FULL)
    give_way(tmp_path, has_room=lambda: False)
    assert JournalDirectory(tmp_path).firsts == [1, 5]


def test_a_journal_shrinks_when_it_shares_a_full_pool_with_the_state(tmp_path, monkeypatch):
    def statvfs(path: Path) -> os.statvfs_result:
        blocks = 2000 if path == tmp_path else 1000  # ZFS: what the dataset uses, plus the pool's free space
        return os.statvfs_result((4096, 4096, blocks, 900, 900, 0, 0, 0, 0, 255))

    written = Written(files=JournalWriter(tmp_path, sync=False)).until(8)
    monkeypatch.setattr(os, "statvfs", statvfs)
    written.kept.on_measured(FULL)
    assert written.files.firsts == []
