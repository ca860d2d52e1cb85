"""A batch is readable as soon as its record is encoded, and the WAL is never loaded into memory in full."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from bft.consensus import effects as fx
from bft.errors import DataDirectoryError
from bft.protocol import messages as m
from bft.storage import wal_segments as segments
from bft.storage.directory import begin
from bft.storage.wal import SEGMENT_BYTES, FileWal
from tests.helpers.traced import traced
from tests.unit.storage.directories import SIGNER, TOP, open_directory, stable
from tests.unit.storage.wal_records import CLIENT


@pytest.fixture
def path(tmp_path: Path) -> Path:
    begin(tmp_path)
    return tmp_path / "data"


def body(seq: int, number: int = 0, size: int = 100_000) -> fx.FetchedBody:
    request = SIGNER.sign(m.Request(CLIENT, 1, seq, number, m.RequestKind.APPLICATION, (bytes(size),)))
    return fx.FetchedBody(seq, m.Batch(17, (request,)))


def is_read_back(data: Any, record: fx.FetchedBody) -> bool:
    place = record.seq, record.batch.digest
    return bool(data.batches.holds(*place) and data.batches.read(*place) == record.batch)


async def test_a_batch_is_readable_before_writing_after_writing_and_after_a_restart(path: Path) -> None:
    data, _ = open_directory(path)
    records = [body(9, number) for number in range(3)]
    assert not data.batches.holds(9, records[0].batch.digest)
    entries = [data.encode(record) for record in records]
    assert all(is_read_back(data, record) for record in records)
    await data.wal.append(entries)
    await data.close()
    del entries
    assert all(is_read_back(data, record) for record in records)
    data, found = open_directory(path)
    assert list(found.records) == records
    assert all(is_read_back(data, record) for record in records)
    await data.close()


async def test_a_batch_stays_readable_while_truncations_move_it(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FileWal, "open", partial(FileWal.open, segment_bytes=600_000))
    data, _ = open_directory(path)
    await data.wal.append([data.encode(far := body(1000))])
    for seq in range(1, 100):
        written = data.wal.append([data.encode(latest := body(seq))])
        data.wal.truncate(seq - 1)
        while not written.done():
            assert is_read_back(data, far)
            assert is_read_back(data, latest)
            await asyncio.sleep(0)
    await data.close()
    assert not (path / "log-0000000001").exists()


async def test_a_batch_corrupted_on_disk_is_reported_as_damage(path: Path) -> None:
    data, _ = open_directory(path)
    await data.wal.append([data.encode(record := body(9))])
    await data.close()
    with (path / "log-0000000001").open("r+b") as segment:
        segment.seek(50_000)
        segment.write(b"x")
    with pytest.raises(DataDirectoryError, match=r"damaged: batch 9 .*bft replica repair"):
        data.batches.read(9, record.batch.digest)


async def test_recovery_holds_only_a_few_segments_in_memory(path: Path) -> None:
    data, _ = open_directory(path)
    for seq in range(1, 41):
        await data.wal.append([data.encode(body(seq, size=1_000_000))])
    await data.close()
    with traced() as memory:
        data, found = open_directory(path)
        assert sum(1 for _ in found.records) == 40
    await data.close()
    assert memory.peak < 4 * SEGMENT_BYTES


async def test_a_truncation_carries_over_at_most_one_segment(path: Path) -> None:
    """A faulty primary can put batches of late sequence numbers among the early ones."""
    data, _ = open_directory(path)
    for seq in range(1, 41):
        await data.wal.append([data.encode(body(seq if seq % 4 else 100 + seq, size=1_000_000))])
    data.snapshots.save(stable(64), TOP)
    data.wal.truncate(64)
    await data.close()
    ((number, base),) = segments.numbered(path, segments.BASE)
    assert number > 1
    assert base.stat().st_size < 1.1 * SEGMENT_BYTES
