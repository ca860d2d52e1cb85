"""The journal's files survive what they should, and no error of the disk gets out."""

import os
from pathlib import Path

from bft.codec import Limits
from bft.config import Durability
from bft.config.replica import FIRST_START
from bft.journal.segments import Segments
from bft.protocol.parameters import Parameters
from bft.storage.directory import DataDirectory, begin
from bft.storage.journal import JOURNAL, JournalDirectory, JournalWriter
from bft.storage.wal_format import Identity
from tests.unit.journal.written import INTERVAL, Written


def test_a_reader_of_the_directory_finds_the_sealed_segments_and_not_the_open_one(tmp_path):
    written = Written(files=JournalWriter(tmp_path, sync=False)).until(10)
    found = JournalDirectory(tmp_path)
    assert found.firsts == [1, 5]
    assert Segments(found, INTERVAL).record(7)[0] == written.entries[6]
    written.files.close()


def test_a_start_removes_the_open_segment_and_writes_the_same_bytes_again(tmp_path):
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


async def test_a_data_directory_syncs_a_sealed_segment_and_its_name_once_with_the_states_commit(tmp_path, monkeypatch):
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


def test_the_states_commit_does_not_wait_for_fetched_segments(tmp_path, monkeypatch):
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", synced.append)
    (tmp_path / JOURNAL).mkdir()
    files = JournalWriter(tmp_path, sync=True)
    files.append(1, b"fetched")
    files.seal(1)
    files.sync()
    assert (files.firsts, synced) == ([1], [])


def test_execution_goes_on_where_the_journal_cannot_be_written(tmp_path):
    (tmp_path / JOURNAL).write_bytes(b"in the way")
    written = Written(files=JournalWriter(tmp_path, sync=True)).until(8)
    assert (written.files.firsts, written.kept.bytes) == ([], 0)
    assert written.files.failure
