"""Truncating the WAL of an overtaken replica on a full disk."""

import errno
from pathlib import Path

from bft.storage import wal_segments as segments
from bft.storage.records import RecordType, WalEntry
from bft.storage.wal import CLOSED_MIN, FileWal
from bft.storage.wal_format import Identity

IDENTITY = Identity("cluster", 3)
SEGMENT_BYTES = 1 << 16


async def test_truncation_succeeds_without_space_for_a_new_segment(tmp_path: Path, monkeypatch):
    last = CLOSED_MIN + 1
    make_segment = segments.make_segment

    def make_until_full(directory, identity, number, *rest):
        if number > last:
            raise OSError(errno.ENOSPC, "No space left on device")
        return make_segment(directory, identity, number, *rest)

    monkeypatch.setattr(segments, "make_segment", make_until_full)
    wal, _ = FileWal.open(tmp_path, IDENTITY, sync=False, segment_bytes=SEGMENT_BYTES)
    for seq in range(1, last + 1):  # one entry per segment
        await wal.append([WalEntry(RecordType.ACCEPTED, seq, bytes(SEGMENT_BYTES // 2))])
    await wal.append([WalEntry(RecordType.STABLE, last, b"certificate")])
    wal.truncate(last, saved=0)
    await wal.close()
    assert not wal.failed.done()
