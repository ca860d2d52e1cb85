"""Acknowledged entries survive any power loss, and a flipped bit is never mistaken for the end of the WAL."""

import asyncio
import os
import random
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from bft.errors import DataDirectoryError
from bft.storage import files
from bft.storage import wal as log_module
from bft.storage import wal_segments as segments
from bft.storage.records import RecordType, WalEntry, still_needed
from bft.storage.wal import FileWal
from bft.storage.wal_format import PAGE, Identity
from tests.helpers.seeds import some_of
from tests.unit.storage.disk import Disk, Operation

OURS = Identity("c", 1)
SEGMENT_BYTES = 6 * PAGE
TYPES = (RecordType.ACCEPTED, RecordType.PREPARED, RecordType.STABLE, RecordType.LEFT_VIEW, RecordType.PROVEN)
CRASHES_A_TRACE = 40


async def work(wal: FileWal, disk: Disk, chance: random.Random, first: int, rounds: int) -> None:
    """Append and truncate at random, several appends at a time; note the requested and the acknowledged operations.

    Some entries are written in the calling thread and some in the WAL's writer thread.
    """
    for number in range(first, first + rounds):
        waiting = []
        for part in range(chance.randint(1, 3)):
            entries = [
                WalEntry(
                    chance.choice(TYPES), number, b"%d.%d.%d " % (number, part, index) * chance.choice((1, 90, 700))
                )
                for index in range(chance.randint(1, 3))
            ]
            disk.note("append", entries)
            waiting.append((wal.append(entries, spare_ns=chance.choice((0, 10**12))), entries))
        for done, entries in waiting:
            await done
            disk.note("acknowledge", entries)
        if chance.random() < 0.3:
            disk.note("truncate", number - 3)
            wal.truncate(max(number - 3, 0), saved=chance.choice((None, 0)))
        if chance.random() < 0.1:
            await asyncio.sleep(2 * log_module.SEAL_AFTER_S)  # long enough for a seal


def needed(entries: Sequence[WalEntry], truncated: int) -> list[WalEntry]:
    return [entry for entry in still_needed(entries, truncated) if entry.type != RecordType.LEFT_VIEW]


def last_view(entries: Sequence[WalEntry]) -> int:
    return max((entry.seq for entry in entries if entry.type == RecordType.LEFT_VIEW), default=0)


def is_within(part: Sequence[WalEntry], whole: Sequence[WalEntry]) -> bool:
    """Whether `part` is in `whole`, in the same order except for certificates, which a truncation may move."""
    remaining = iter(whole)
    return all(entry in (whole if entry.type == RecordType.STABLE else remaining) for entry in part)


def check(found: Sequence[WalEntry], operations: Sequence[Operation], before: Sequence[WalEntry]) -> None:
    """Every acknowledged entry that is still needed was found, in order, and nothing that was never written."""
    asked, acknowledged, truncated = list(before), list(before), 0
    for operation in operations:
        match operation:
            case ("append", entries):
                asked += entries
            case ("acknowledge", entries):
                acknowledged += entries
            case ("truncate", seq):
                truncated = max(truncated, seq)
    assert is_within(needed(acknowledged, truncated), found)
    assert last_view(acknowledged) <= last_view(found)
    assert is_within(found, asked)


def a_moment(disk: Disk, chance: random.Random) -> int:
    """Pick the number of operations before the power fails, often just before a directory sync."""
    names = [number for number, operation in enumerate(disk.operations) if operation == ("sync names",)]
    return chance.choice(names) if chance.random() < 0.5 else chance.randint(0, len(disk.operations))


@pytest.mark.parametrize("seed", some_of(4))
async def test_acknowledged_entries_survive_any_crash_including_a_crash_during_recovery(tmp_path, seed):
    chance = random.Random(seed)
    directory = tmp_path / "0"
    directory.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        disk = Disk(directory, patch)
        wal, _ = FileWal.open(directory, OURS, segment_bytes=SEGMENT_BYTES)
        await work(wal, disk, chance, 1, 40)
        await wal.close()
    for crash in range(CRASHES_A_TRACE):
        after = a_moment(disk, chance)
        image = tmp_path / f"{crash + 1}"
        image.mkdir()
        disk.crash(after, image, chance)
        with pytest.MonkeyPatch.context() as patch:
            again = Disk(image, patch)
            wal, stored = FileWal.open(image, OURS, segment_bytes=SEGMENT_BYTES)
            found = list(segments.load(stored))
            again.note("opened")
            check(found, disk.operations[:after], ())
            if crash % 4 == 0:
                await work(wal, again, chance, 100, 4)
            await wal.close()
        opened = again.operations.index(("opened",))
        for second in range(3):
            later = a_moment(again, chance)
            last = tmp_path / f"{crash + 1}.{second}"
            last.mkdir()
            again.crash(later, last, chance)
            with pytest.MonkeyPatch.context() as patch:
                Disk(last, patch)
                wal, stored = FileWal.open(last, OURS, segment_bytes=SEGMENT_BYTES)
                read = list(segments.load(stored))
                await wal.close()
            if later > opened:  # the replica acted on every entry that was read once, acknowledged or not
                check(read, again.operations[:later], found)
            else:
                check(read, disk.operations[:after], ())
            shutil.rmtree(last)
        shutil.rmtree(image)


async def full_log(directory: Path, patch: pytest.MonkeyPatch) -> list[WalEntry]:
    """A base, closed segments, an active segment with several groups, a preallocated segment; and the entries."""
    patch.setattr(files, "sync", lambda descriptor: None)
    patch.setattr("bft.storage.wal.SEAL_AFTER_S", 1_000)  # a slow machine would write more seals
    wal, _ = FileWal.open(directory, OURS, segment_bytes=SEGMENT_BYTES)
    for seq in range(1, 30):
        await wal.append(
            [WalEntry(RecordType.LEFT_VIEW, seq, b"left"), WalEntry(RecordType.ACCEPTED, seq, b"p%d" % seq)]
        )
        if seq == 20:
            wal.truncate(14)
    await wal.close()
    assert [len(segments.numbered(directory, prefix)) for prefix in (segments.BASE, segments.SEGMENT)] == [1, 5]
    return read(directory)


def parts(directory: Path) -> list[Path]:
    return [path for prefix in (segments.BASE, segments.SEGMENT) for _, path in segments.numbered(directory, prefix)]


def read(directory: Path) -> list[WalEntry]:
    found = segments.find(directory, OURS, SEGMENT_BYTES, sync=False)
    for segment in (found.active, found.following):
        if segment is not None:
            os.close(segment.descriptor)
    return list(segments.load(found.entries))


def is_refused_or_unchanged(directory: Path, entries: list[WalEntry]) -> str | None:
    """Return the error message, or None if all entries are intact. Any other outcome fails the test."""
    try:
        found = read(directory)
    except DataDirectoryError as error:
        return str(error)
    assert found == entries
    return None


async def test_a_flipped_bit_in_the_wal_is_either_detected_or_harmless(tmp_path, monkeypatch):
    entries = await full_log(tmp_path, monkeypatch)
    chance = random.Random(0)
    refused = 0
    for path in parts(tmp_path):
        whole = path.read_bytes()
        meaningful = [at for at in range(len(whole)) if at % PAGE < 100]
        for position in (*chance.sample(meaningful, 200), *chance.sample(range(len(whole)), 20)):
            damaged = bytearray(whole)
            damaged[position] ^= 1 << chance.randrange(8)
            path.write_bytes(damaged)
            refusal = is_refused_or_unchanged(tmp_path, entries)
            refused += refusal is not None
            if refusal is not None:
                assert "bft replica repair" in refusal
                assert "damaged at byte" in refusal
        path.write_bytes(whole)
    assert refused > 300


async def test_a_zeroed_page_in_the_wal_is_either_detected_or_harmless(tmp_path, monkeypatch):
    entries = await full_log(tmp_path, monkeypatch)
    for path in parts(tmp_path):
        whole = path.read_bytes()
        for page in range(0, len(whole), PAGE):
            path.write_bytes(whole[:page] + bytes(PAGE) + whole[page + PAGE :])
            is_refused_or_unchanged(tmp_path, entries)
        path.write_bytes(whole)


async def test_a_closed_segment_with_a_lost_tail_is_rejected(tmp_path, monkeypatch):
    await full_log(tmp_path, monkeypatch)
    (_, path), *_ = segments.numbered(tmp_path, segments.SEGMENT)
    whole = path.read_bytes()
    for page in range(PAGE, len(whole) - PAGE, PAGE):
        path.write_bytes(whole[:page] + bytes(len(whole) - page))
        with pytest.raises(DataDirectoryError, match="its end marker is corrupt"):
            read(tmp_path)


async def test_a_missing_wal_file_is_an_error_unless_it_was_only_preallocated(tmp_path, monkeypatch):
    entries = await full_log(tmp_path, monkeypatch)
    ahead = segments.numbered(tmp_path, segments.SEGMENT)[-1][1]
    for path in parts(tmp_path):
        whole = path.read_bytes()
        path.unlink()
        if path == ahead:
            assert read(tmp_path) == entries
        else:
            with pytest.raises(DataDirectoryError, match="missing, although"):
                read(tmp_path)
        path.write_bytes(whole)
