"""The WAL: acknowledged entries are read back; a torn tail is cut; damage anywhere else is refused."""

import asyncio
import errno
import os
import re
import threading
import time

import pytest

from bft.errors import DataDirectoryError, ExitCode, StorageFailure
from bft.storage import files
from bft.storage import wal as log_module
from bft.storage.records import RecordType, WalEntry, still_needed
from bft.storage.wal import FileWal
from bft.storage.wal_format import PAGE, GroupKind, Identity, Key, encode_group, read_content
from bft.storage.wal_segments import load
from tests.helpers.nodes.fake_replicas import until

OURS = Identity("c", 1)
SMALL = 8 * PAGE
AGES_NS = 10**12  # more spare time than any sync needs


def entries(*seqs: int, payload: bytes = b"payload") -> list[WalEntry]:
    return [WalEntry(RecordType.ACCEPTED, seq, payload + bytes([seq])) for seq in seqs]


def open_log(directory, identity=OURS, **options):
    wal, stored = FileWal.open(directory, identity, **options)
    return wal, list(load(stored))


async def written(directory, *groups, sealed: bool = True):
    """The segment that holds these groups."""
    wal, _ = open_log(directory)
    for group in groups:
        await wal.append(group)
    await wal.close()
    file = directory / "log-0000000001"
    if not sealed:  # as after a crash before the seal
        content = read_content(file.read_bytes(), file, OURS)
        with file.open("r+b") as written_to:
            written_to.seek(content.last)
            written_to.write(bytes(PAGE))
    return file


async def read_back(directory):
    wal, found = open_log(directory)
    await wal.close()
    return found


async def until_idle(wal) -> None:
    """Wait for the writer thread, which seals a quiet WAL: the caller may write only while that thread is idle."""
    await until(lambda: not wal._pending_jobs)


async def test_entries_are_read_back_in_the_order_of_writing(tmp_path):
    await written(tmp_path, entries(1, 2), entries(3))
    assert await read_back(tmp_path) == entries(1, 2, 3)


async def test_a_reopened_wal_accepts_further_appends(tmp_path):
    await written(tmp_path, entries(1))
    await written(tmp_path, entries(2))
    assert await read_back(tmp_path) == entries(1, 2)


async def test_a_partial_write_is_continued_until_complete(tmp_path, monkeypatch):
    real = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: real(descriptor, data[:1000], offset))
    await written(tmp_path, entries(1, 2, payload=bytes(range(256)) * 8))
    assert await read_back(tmp_path) == entries(1, 2, payload=bytes(range(256)) * 8)


async def test_queued_appends_share_one_sync(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    begun, disk_is_free = threading.Event(), threading.Event()
    syncs = []

    def sync(descriptor):
        if threading.current_thread().name == "wal":
            syncs.append(descriptor)
            begun.set()
            disk_is_free.wait(10)

    monkeypatch.setattr(files, "sync", sync)
    first = wal.append(entries(1))
    await asyncio.to_thread(begun.wait, 10)
    others = [wal.append(entries(seq)) for seq in range(2, 7)]
    disk_is_free.set()
    await asyncio.gather(first, *others)
    shared = len(syncs)
    await wal.close()
    assert shared == 2


async def test_nothing_is_acknowledged_before_it_is_synced(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    order = []
    real = files.sync

    def sync(descriptor):
        real(descriptor)
        if threading.current_thread().name == "wal":
            order.append("synced")

    monkeypatch.setattr(files, "sync", sync)
    done = wal.append(entries(1))
    done.add_done_callback(lambda _: order.append("acknowledged"))
    await done
    await asyncio.sleep(0)
    await wal.close()
    assert order[:2] == ["synced", "acknowledged"]


def threads_of_syncs(monkeypatch, *, then=lambda: None) -> list[str]:
    """Record the thread of each sync from now on ("wal" is the writer thread). `then` stands in for the disk."""
    threads = []

    def sync(_):
        threads.append("wal" if threading.current_thread().name == "wal" else "own")
        then()

    monkeypatch.setattr(files, "sync", sync)
    return threads


async def test_an_append_is_written_inline_if_the_caller_has_spare_time(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    await asyncio.to_thread(wal._next.result)
    threads = threads_of_syncs(monkeypatch)
    for seq, spare_ns in ((1, 0), (2, AGES_NS), (3, AGES_NS)):
        done = wal.append(entries(seq), spare_ns=spare_ns)
        assert done.done() == bool(spare_ns)
        await done
        await until_idle(wal)
    assert threads[:3] == ["wal", "own", "own"]
    await wal.close()
    assert await read_back(tmp_path) == entries(1, 2, 3)


async def test_appends_go_to_the_writer_thread_when_the_disk_is_slow(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    await asyncio.to_thread(wal._next.result)
    threads = threads_of_syncs(monkeypatch, then=lambda: time.sleep(2 * log_module.SYNC_EXPECTED_NS / 1e9))
    for seq in range(1, 9):
        await wal.append(entries(seq), spare_ns=log_module.SYNC_EXPECTED_NS)
    assert set(threads) == {"wal"}
    await wal.close()


async def test_an_inline_append_does_not_overtake_queued_appends(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    waiting = [wal.append(entries(seq), spare_ns=AGES_NS if seq % 2 == 0 else 0) for seq in range(1, 7)]
    wal.truncate(0)
    waiting.append(wal.append(entries(7), spare_ns=AGES_NS))
    await asyncio.gather(*waiting)
    await wal.close()
    assert await read_back(tmp_path) == entries(*range(1, 8))


async def test_a_failed_inline_sync_stops_all_further_wal_writes(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    await wal.append(entries(1))
    await until_idle(wal)

    def fail(_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "sync", fail)
    failed = wal.append(entries(2), spare_ns=AGES_NS)
    assert isinstance(failed.exception(), StorageFailure)
    assert (await wal.failed).exit_code == ExitCode.STORAGE
    monkeypatch.undo()
    written = wal.bytes_written
    wal.truncate(1)
    with pytest.raises(StorageFailure):
        await wal.append(entries(3), spare_ns=AGES_NS)
    await wal.close()
    assert wal.bytes_written == written


def end_of_records(file) -> int:
    """Where the last record of the file ends."""
    return max(p.offset + p.length for p in read_content(file.read_bytes(), file, OURS).positions)


@pytest.mark.parametrize("cut", [1, 5, 20, 40, 60])
async def test_a_torn_tail_is_truncated_on_recovery(tmp_path, cut):
    file = await written(tmp_path, entries(1), entries(2), sealed=False)
    whole, end = file.read_bytes(), end_of_records(file)
    file.write_bytes(whole[: end - cut] + bytes(len(whole) - end + cut))
    assert await read_back(tmp_path) == entries(1)
    await written(tmp_path, entries(3))
    assert await read_back(tmp_path) == entries(1, 3)


async def test_a_payload_that_imitates_a_record_group_does_not_fool_recovery(tmp_path):
    """The client knows everything but the salt."""
    imitation, _ = encode_group(Key(0, 0), GroupKind.DATA, 2, (), 0)
    to_the_page = bytes(PAGE - 32 - 13)
    payload = to_the_page + imitation * 3
    file = await written(tmp_path, entries(1), entries(2, payload=payload), sealed=False)
    damaged = bytearray(file.read_bytes())
    assert damaged.count(imitation) == 3
    assert damaged.index(imitation) % PAGE == 0
    damaged[end_of_records(file) - 1] ^= 1
    file.write_bytes(damaged)
    assert await read_back(tmp_path) == entries(1)


async def test_each_wal_has_a_different_salt(tmp_path):
    salts = set()
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        salts.add(content_of(await written(tmp_path / name)).header.key.salt)
    assert len(salts) == 2


async def test_a_misdirected_write_is_detected_as_damage(tmp_path):
    file = await written(tmp_path, entries(1), entries(2), entries(3))
    first, second = PAGE, 2 * PAGE
    data = file.read_bytes()
    file.write_bytes(data[:second] + data[first:second] + data[second + PAGE :])
    with pytest.raises(DataDirectoryError, match=f"damaged at byte {second}"):
        open_log(tmp_path)


async def test_a_truncated_segment_is_rejected(tmp_path):
    """The segment had its full size before the first write, so this cannot be a torn tail."""
    file = await written(tmp_path, entries(1), entries(2))
    os.truncate(file, 2 * PAGE)
    with pytest.raises(DataDirectoryError, match=f"damaged at byte {2 * PAGE}: the file is truncated"):
        open_log(tmp_path)


async def test_damage_to_the_last_write_is_detected_once_the_wal_is_sealed(tmp_path):
    """A seal follows the group, so the group cannot be a write that the crash interrupted."""
    wal, _ = open_log(tmp_path)
    await wal.append(entries(1))
    file = tmp_path / "log-0000000001"
    async with asyncio.timeout(30):
        while content_of(file).groups == 1:  # noqa: ASYNC110 - what is waited for happens on the disk
            await asyncio.sleep(0.01)
    damaged = bytearray(file.read_bytes())
    damaged[end_of_records(file) - 1] ^= 1
    await wal.close()
    file.write_bytes(damaged)
    with pytest.raises(DataDirectoryError, match=f"{file.name}: damaged at byte {PAGE}.*bft replica repair"):
        open_log(tmp_path)


async def test_a_recycled_segment_yields_no_stale_records(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=4 * PAGE)
    for seq in range(1, 60):
        await wal.append(entries(seq))
        wal.truncate(seq - 1)
    await wal.close()
    files = sorted(tmp_path.glob("log-*"))
    assert len(files) < 10
    stale = [file for file in files if file.read_bytes().count(b"payload") > len(content_of(file).positions)]
    assert stale, "no segment was used twice: this test shows nothing"
    found = await read_back(tmp_path)
    assert found == entries(*range(found[0].seq, 60))


def content_of(file):
    return read_content(file.read_bytes(), file, OURS)


@pytest.mark.parametrize("other", [Identity("c", 2), Identity("d", 1)])
async def test_the_wal_of_another_replica_or_cluster_is_refused(tmp_path, other):
    await written(tmp_path, entries(1))
    with pytest.raises(DataDirectoryError, match="belongs to replica 1 of cluster c"):
        open_log(tmp_path, other)


async def test_a_failed_sync_stops_the_wal_for_good(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)

    def fail(_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "fdatasync", fail)
    with pytest.raises(StorageFailure, match="Input/output error"):
        await wal.append(entries(1))
    monkeypatch.undo()
    with pytest.raises(StorageFailure):
        await wal.append(entries(2))
    await wal.close()


async def test_truncation_keeps_needed_records_and_recycles_segments(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    needed = [WalEntry(RecordType.STABLE, 3, b"stable"), WalEntry(RecordType.LEFT_VIEW, 2, b"left")]
    await wal.append(needed)
    for seq in range(1, 80):
        await wal.append(entries(seq))
        if seq in (38, 77):  # the second time out of the base that the first truncation made
            wal.truncate(seq)
    await wal.close()
    wal, found = open_log(tmp_path, segment_bytes=SMALL)
    await wal.close()
    assert [entry for entry in found if entry not in entries(*range(1, 78))] == [needed[1], *entries(78, 79)]
    assert wal.truncated == 77
    assert len(list(tmp_path.glob("base-*"))) == 1
    assert len(list(tmp_path.glob("log-*"))) <= 3
    assert list(tmp_path.glob("spare-*"))


async def test_truncation_keeps_segments_that_are_still_needed(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    for seq in range(1, 40):
        await wal.append(entries(seq, payload=bytes(4000)))
    wal.truncate(1)
    await wal.close()
    assert await read_back(tmp_path) == entries(*range(1, 40), payload=bytes(4000))
    assert [path.name for path in tmp_path.glob("base-*")] == ["base-0000000001"]


async def test_a_partial_truncation_removes_only_the_oldest_segments(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=16 * PAGE)
    for seq in range(1, 9):  # each fills a segment
        await wal.append(entries(seq, payload=bytes(12 * PAGE)))
    wal.truncate(1)
    await wal.close()
    assert 1 < wal._base.number < wal._active.number
    assert await read_back(tmp_path) == entries(*range(2, 9), payload=bytes(12 * PAGE))


async def test_a_group_larger_than_a_segment_is_written_and_read_back(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    groups = [entries(1), entries(2, payload=bytes(5 * SMALL)), entries(3), entries(4, 5, payload=bytes(SMALL))]
    for group in groups:
        await wal.append(group)
    await wal.close()
    assert await read_back(tmp_path) == [entry for group in groups for entry in group]


async def test_queued_appends_can_span_several_segments(tmp_path):
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    await asyncio.gather(*[wal.append(entries(seq, payload=bytes(3000))) for seq in range(1, 50)])
    await wal.close()
    assert await read_back(tmp_path) == entries(*range(1, 50), payload=bytes(3000))


async def test_a_crash_before_the_old_files_are_gone_loses_nothing(tmp_path):
    """The base is complete before the replaced files are deleted."""
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    for seq in range(1, 40):
        await wal.append(entries(seq))
    kept = {path: path.read_bytes() for path in tmp_path.iterdir()}
    wal.truncate(38)
    await wal.close()
    expected = await read_back(tmp_path)
    (base,) = tmp_path.glob("base-*")
    for path, content in kept.items():
        if path.name < base.name or path.name < base.name.replace("base", "log"):
            path.write_bytes(content)
    (tmp_path / "base-0000009999.tmp").write_bytes(b"half")
    assert await read_back(tmp_path) == expected
    assert list(tmp_path.glob("base-*")) == [base]


async def test_a_later_sync_cannot_acknowledge_entries_after_a_failed_sync(tmp_path, monkeypatch):
    """The operating system forgets a failure after reporting it once."""
    wal, _ = open_log(tmp_path)
    begun, asked_for_more = threading.Event(), threading.Event()

    def sync(_):
        if threading.current_thread().name == "wal" and not begun.is_set():
            begun.set()
            asked_for_more.wait(10)
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "sync", sync)
    first = wal.append(entries(1))
    await asyncio.to_thread(begun.wait, 10)
    second = wal.append(entries(2))
    asked_for_more.set()
    wal._writer.join(1)  # before this thread sees the failure
    outcomes = await asyncio.gather(first, second, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [StorageFailure] * 2
    await wal.close()


async def append_until_it_fails(wal, says: str) -> int:
    """The number of the group that failed, counted from 1."""
    for seq in range(1, 250):
        failure = (await asyncio.gather(wal.append(entries(seq)), return_exceptions=True))[0]
        if failure is not None:
            assert isinstance(failure, StorageFailure)
            assert re.search(says, str(failure))
            return seq
    raise AssertionError("it did not fail")


async def test_a_full_disk_stops_the_wal_only_when_the_segment_is_full(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path, segment_bytes=SMALL)
    await wal.append(entries(1))
    real = files.create

    def fail(path):
        raise OSError(errno.ENOSPC, "No space left on device", str(path))

    monkeypatch.setattr(files, "create", fail)
    written = await append_until_it_fails(wal, r"No space left on device: .*, then start it again")
    assert written > 2
    monkeypatch.setattr(files, "create", real)
    assert (await wal.failed).exit_code == ExitCode.STORAGE
    await wal.close()
    wal, found = open_log(tmp_path, segment_bytes=SMALL)
    assert found == entries(1, *range(1, written))
    await wal.append(entries(written))
    await wal.close()


async def test_a_failed_sync_of_a_preallocated_segment_stops_the_wal(tmp_path, monkeypatch):
    def fail(descriptor):
        if threading.current_thread().name.startswith("wal-preallocate"):
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "sync", fail)
    wal, _ = open_log(tmp_path)
    await asyncio.to_thread(wal._next.exception)
    await append_until_it_fails(wal, "Input/output error")
    await wal.close()


async def test_a_failed_background_seal_stops_the_wal(tmp_path, monkeypatch):
    wal, _ = open_log(tmp_path)
    monkeypatch.setattr(wal, "_sealed", False)

    def fail(descriptor):
        raise OSError(errno.EIO, "Input/output error")

    await wal.append(entries(1))
    monkeypatch.setattr(files, "sync", fail)
    assert "Input/output error" in str(await wal.failed)
    await wal.close()


async def test_recovery_rewrites_entries_that_may_not_have_reached_the_disk(tmp_path, monkeypatch):
    """After a failed sync, the kernel may treat pages as clean even though they never reached the disk."""
    file = await written(tmp_path, entries(1), entries(2), sealed=False)
    rewritten = []
    real = files.write_at

    def write_at(descriptor, data, offset):
        rewritten.append((data, offset))
        real(descriptor, data, offset)

    monkeypatch.setattr(files, "write_at", write_at)
    last = content_of(file).last
    assert await read_back(tmp_path) == entries(1, 2)
    assert (file.read_bytes()[last : last + PAGE], last) in rewritten


def kept_places(heads: list[tuple[RecordType, int]], truncated: int) -> list[int]:
    """The places of the entries, given by type and sequence number, that survive a truncation."""
    numbered = [WalEntry(type_, seq, bytes([place])) for place, (type_, seq) in enumerate(heads)]
    return [entry.payload[0] for entry in still_needed(numbered, truncated)]


def test_retention_keeps_the_highest_view_recent_certificates_and_all_evidence():
    heads = [
        (RecordType.LEFT_VIEW, 1),
        (RecordType.LEFT_VIEW, 4),
        (RecordType.ENTERED_VIEW, 2),
        (RecordType.ENTERED_VIEW, 3),
        (RecordType.PREPARED, 10),
        (RecordType.PREPARED, 11),
        (RecordType.STABLE, 5),
        (RecordType.STABLE, 10),
        (RecordType.STABLE, 15),
        (RecordType.PROVEN, 0),
        (RecordType.CHECKPOINT_TAKEN, 10),
        (RecordType.FETCHED, 12),
    ]
    assert [heads[i] for i in sorted(kept_places(heads, 10))] == [
        (RecordType.LEFT_VIEW, 4),
        (RecordType.ENTERED_VIEW, 3),
        (RecordType.PREPARED, 11),
        (RecordType.STABLE, 10),
        (RecordType.STABLE, 15),
        (RecordType.PROVEN, 0),
        (RecordType.FETCHED, 12),
    ]


def test_retention_keeps_the_records_of_an_unfinished_recovery():
    asked, amnesia, resumed = (
        (type_, 0) for type_ in (RecordType.ASKED, RecordType.AMNESIA, RecordType.SIGNING_RESUMED)
    )
    assert kept_places([asked, amnesia, resumed, asked, amnesia], 10) == [2, 3, 4]
    assert kept_places([asked, amnesia, amnesia], 10) == [0, 1, 2]


@pytest.mark.parametrize("spare_ns", [0, AGES_NS], ids=["writer thread", "inline"])
async def test_the_wal_reports_how_long_the_current_sync_has_taken(tmp_path, monkeypatch, spare_ns):
    wal, _ = open_log(tmp_path)
    waits_ns = []
    monkeypatch.setattr(files, "sync", lambda _: waits_ns.append(wal.waiting_ns))
    await wal.append(entries(1), spare_ns=spare_ns)
    assert any(waits_ns)
    await until(lambda: not wal.waiting_ns)
    await wal.close()


def test_retention_keeps_the_clean_shutdown_record_until_signing_resumes():
    stopped, asked, resumed = (
        (type_, 0) for type_ in (RecordType.STOPPED, RecordType.ASKED, RecordType.SIGNING_RESUMED)
    )
    assert kept_places([resumed, stopped, asked], 10) == [0, 1, 2]
    assert kept_places([resumed, stopped, asked, resumed], 10) == [3]
