"""The writer of the saved state, apart from a node."""

import asyncio
import threading
from types import SimpleNamespace
from typing import cast

from bft.node import snapshots
from bft.node.snapshots import SnapshotWriter
from bft.protocol.messages import GENESIS, CheckpointCertificate, Seq
from bft.state.trie import MerkleTrie
from bft.storage.disk_space import DiskFull
from bft.storage.snapshot import SnapshotStore
from tests.paper.stage import Stage


async def test_it_ends_when_it_is_cancelled_in_the_very_moment_in_which_it_is_asked_to_save(tmp_path):
    """`asyncio.wait_for` of Python 3.11 swallowed this cancellation, and the replica never stopped."""
    store = cast("SnapshotStore", object())  # nothing of it is used: the state asked for is none that is certified
    writer = SnapshotWriter(store, lambda seq: None)
    running = asyncio.ensure_future(writer.run())
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    writer.want(GENESIS.seq, MerkleTrie())
    running.cancel()
    done, _ = await asyncio.wait([running], timeout=5)
    assert done == {running}
    assert running.cancelled()


def certified(seq: Seq, root: bytes) -> CheckpointCertificate:
    stage = Stage(n=4, me=1)
    return CheckpointCertificate(tuple(stage.checkpoint(replica, seq=seq, root=root) for replica in (0, 2, 3)))


async def test_a_checkpoint_is_saved_only_when_it_is_durable():
    """`on_saved` truncates the WAL: if called too early, a crash leaves neither the WAL nor the snapshot."""
    disk, told = threading.Event(), asyncio.Event()
    store = cast("SnapshotStore", SimpleNamespace(save=lambda *_, **__: disk.wait(), interrupt=lambda: None))
    writer = SnapshotWriter(store, lambda _: told.set())
    state = MerkleTrie().update({b"ak": b"v"})
    running = asyncio.ensure_future(writer.run())
    try:
        writer.want(4, state)
        writer.certified(certified(4, state.root))
        await asyncio.sleep(0.05)
        assert not told.is_set()
        disk.set()
        await asyncio.wait_for(told.wait(), 60)
    finally:
        disk.set()
        running.cancel()
        writer.close()


async def test_a_state_that_is_not_the_certified_one_does_not_take_the_place_of_a_good_one():
    saved: list[Seq] = []
    told = asyncio.Event()
    store = SimpleNamespace(save=lambda certificate, _, **__: saved.append(certificate.seq), interrupt=lambda: None)
    writer = SnapshotWriter(cast("SnapshotStore", store), lambda seq: told.set() if seq == 8 else None)
    state = MerkleTrie().update({b"ak": b"v"})
    running = asyncio.ensure_future(writer.run())
    try:
        writer.want(4, state)
        writer.certified(certified(4, bytes(32)))
        await asyncio.sleep(0.01)
        writer.want(8, state)
        writer.certified(certified(8, state.root))
        await asyncio.wait_for(told.wait(), 60)
        assert saved == [8]
    finally:
        running.cancel()
        writer.close()


async def test_a_state_that_met_a_full_disk_is_saved_when_space_is_free(monkeypatch):
    """The last one of an epoch has no later one, so the replica waited for ever."""
    monkeypatch.setattr(snapshots, "_RETRY_S", 0.0)
    told = asyncio.Event()
    failures = iter([DiskFull("full")])

    def save(*_: object, **__: object) -> None:
        if failure := next(failures, None):
            raise failure

    store = cast("SnapshotStore", SimpleNamespace(save=save, interrupt=lambda: None))
    writer = SnapshotWriter(store, lambda _: told.set())
    state = MerkleTrie().update({b"ak": b"v"})
    running = asyncio.ensure_future(writer.run())
    try:
        writer.want(4, state)
        writer.certified(certified(4, state.root))
        await asyncio.wait_for(told.wait(), 60)
    finally:
        running.cancel()
        writer.close()


async def test_what_is_saved_is_read_again_although_there_is_always_a_newer_state_to_save(monkeypatch):
    """A busy replica never scrubbed the disk: a bad page was found only at a restart."""
    monkeypatch.setattr(snapshots, "_SCRUB_EVERY_S", 0.05)
    read = asyncio.Event()
    loop = asyncio.get_running_loop()

    class Store:
        def save(self, *_: object, **__: object) -> None: ...

        def verify(self) -> None:
            loop.call_soon_threadsafe(read.set)

        def interrupt(self) -> None: ...

    class Certificate:
        root = MerkleTrie().root

        def __init__(self, seq: Seq) -> None:
            self.seq = seq

    def ask_for_next(seq: Seq) -> None:
        writer.want(seq + 1, MerkleTrie())
        writer.certified(cast("CheckpointCertificate", Certificate(seq + 1)))

    writer = SnapshotWriter(cast("SnapshotStore", Store()), ask_for_next)
    ask_for_next(GENESIS.seq)
    running = asyncio.ensure_future(writer.run())
    try:
        await asyncio.wait_for(read.wait(), 60)
    finally:
        running.cancel()
        await asyncio.wait([running])
        writer.close()
