"""The writer of the saved state, apart from a node."""

import asyncio
import threading
from contextlib import closing

import lmdb
import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue, encode_put
from bft.node import snapshots
from bft.node.snapshots import SnapshotWriter
from bft.protocol import messages as m
from bft.storage import block_file
from bft.storage.disk_space import DiskSpace
from bft.storage.snapshot import SnapshotStore
from tests.unit.storage.test_snapshot import SIGNER, before_each_commit, opened


class Bench:
    """A writer whose disk can be stopped, or be full."""

    def __init__(self, store: SnapshotStore) -> None:
        self.store = store
        self.state = ReplicatedState(KeyValue())
        self.state.keep_blocks_in(store.blocks)
        self.saved: asyncio.Queue[m.Seq] = asyncio.Queue()
        self.woken = asyncio.Event()
        self.wal_bytes = 0
        self.disk = threading.Event()
        self.disk.set()
        self.is_full = False
        self.writer = SnapshotWriter(store, self.state, self.saved.put_nowait, self.woken.set, lambda: self.wal_bytes)

    def stable(self, seq: m.Seq, *, root: bytes | None = None) -> None:
        self.state.apply(encode_put(b"%d" % seq, b"v" * 999), client=b"", client_name="", seq=seq, time_ns=seq)
        own = self.state.checkpoint(seq)
        self.writer.want(seq)
        votes = tuple(SIGNER.sign(m.Checkpoint(seq, root or own, replica)) for replica in range(3))
        self.writer.certified(m.CheckpointCertificate(votes))


@pytest.fixture
async def bench(tmp_path, monkeypatch):
    def slow_or_full():
        made.disk.wait()
        if made.is_full:
            raise lmdb.Error("Input/output error")

    before_each_commit(monkeypatch, slow_or_full)
    monkeypatch.setattr(DiskSpace, "is_full", property(lambda _: made.is_full))
    monkeypatch.setattr(snapshots, "_RETRY_S", 0.01)
    with closing(opened(tmp_path)) as store:
        made = Bench(store)
        running = asyncio.ensure_future(made.writer.run())
        yield made
        made.disk.set()
        running.cancel()


async def test_it_ends_when_it_is_cancelled_in_the_very_moment_in_which_it_is_asked_to_save(tmp_path):
    """`asyncio.wait_for` of Python 3.11 swallowed this cancellation, and the replica never stopped."""
    with closing(opened(tmp_path)) as store:
        bench = Bench(store)
        running = asyncio.ensure_future(bench.writer.run())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        bench.stable(4)
        running.cancel()
        await asyncio.wait([running], timeout=5)
        assert running.cancelled()


async def test_a_checkpoint_is_saved_only_when_it_is_durable(bench):
    """`on_saved` truncates the WAL: if called too early, a crash leaves neither the WAL nor the snapshot."""
    bench.disk.clear()
    bench.stable(4)
    await asyncio.sleep(0.05)
    assert bench.saved.empty()
    bench.disk.set()
    assert await bench.saved.get() == 4


async def test_a_commit_that_began_before_a_checkpoint_was_stable_does_not_make_it_saved(bench):
    bench.store.blocks.put(b"earlier", b"")
    bench.store.blocks.begin_commit()
    bench.stable(4)
    await bench.saved.get()
    assert bench.store.blocks.has_row(block_file.HEAD)


async def test_a_state_that_is_not_the_certified_one_does_not_take_the_place_of_a_good_one(bench):
    bench.stable(4, root=bytes(32))
    assert bench.store.load() is None
    bench.stable(8)
    assert await bench.saved.get() == 8


async def test_the_saved_state_keeps_its_blocks_after_its_checkpoint_is_released(bench):
    bench.stable(4)
    root = bench.state.root_at(4)
    bench.stable(8, root=bytes(32))
    bench.state.release_below(8)
    bench.state.collect_garbage()
    again = ReplicatedState(KeyValue())
    again.keep_blocks_in(bench.store.blocks)
    assert again.open_salvaged(4, bench.store.load().name) == root


async def test_a_state_that_met_a_full_disk_is_saved_when_space_is_free(bench):
    """The last one of an epoch has no later one, so the replica waited for ever."""
    bench.is_full = True
    bench.stable(4)
    await bench.woken.wait()
    bench.is_full = False
    assert await bench.saved.get() == 4


async def test_a_replica_waits_when_its_wal_has_grown_much_beyond_a_checkpoint_that_is_not_durable(bench):
    bench.wal_bytes = 1 << 40
    bench.disk.clear()
    bench.stable(4)
    lags = [bench.writer.lags]
    bench.wal_bytes += 1 << 30
    lags.append(bench.writer.lags)
    bench.disk.set()
    await bench.saved.get()
    assert [*lags, bench.writer.lags] == [False, True, False]


async def test_a_replica_does_not_wait_for_a_full_disk_because_only_deletes_free_space(bench):
    bench.is_full = True
    bench.stable(4)
    bench.wal_bytes += 1 << 30
    await bench.woken.wait()
    assert not bench.writer.lags
