"""Journals without a cluster, and replicas that serve them, honestly or not."""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

from bft.client.admin import BadResponse
from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.journal.entries import JournalEntry
from bft.journal.hashes import HashTree, Run
from bft.journal.notes import JournalCheckpoint, origin_of
from bft.journal.records import JournalEvent, encode_record
from bft.journal.segments import Head, NotKept, Segments
from bft.ops.journal.origin import Origin
from bft.ops.journal.sync import Synced, sync_archive
from bft.protocol.messages import Batch, Outcome, ReplyStatus, Request, RequestKind
from bft.sim.machine.journal import MemoryHashes
from bft_crypto import merkle
from bft_crypto.merkle import Edge
from tests.helpers.proofs.epochs import FOUR, ClusterWithKeys

INTERVAL = 32
SECOND = 10**9
BEGAN_NS = 1_800_000_000 * SECOND  # batch s happens s seconds after this


def make_world(directory: Path, interval: int = INTERVAL) -> ClusterWithKeys:
    return ClusterWithKeys(directory, members=FOUR, threshold=3, checkpoint_interval=interval, window=2 * interval)


def with_west_replaced(world: ClusterWithKeys) -> Epochs:
    """Replica 3 is replaced after batch 128."""
    change = MemberChange(3, card=world.card(world.config.members[3], world.newcomer("west")))
    return world.after(Epochs((world.config,)), change)


class History:
    """A journal of `size` batches; every eighth has a request and an event."""

    def __init__(
        self,
        world: ClusterWithKeys,
        size: int,
        *,
        epochs: Epochs | None = None,
        value: Callable[[int], bytes] = lambda seq: b"value %d" % seq,
        alter: Callable[[JournalEntry], JournalEntry] = lambda entry: entry,
    ) -> None:
        self.world = world
        self.epochs = epochs or Epochs((world.config,))
        self.interval = world.config.parameters.checkpoint_interval
        self.size = size
        self.leaves: list[bytes] = []
        self.records: list[bytes] = []
        self.segments: dict[int, bytes] = {}
        self.hashes = HashTree(MemoryHashes(), self.interval)
        edge = Edge()
        for first in range(1, size, self.interval):
            for seq in range(first, first + self.interval):
                self.leaves.append(alter(self._execute(seq, value(seq))).encode())
            head = Head(edge, tuple(self.leaves[first - 1 :]))
            self.segments[first], edge = b"".join(self.records[first - 1 :]) + head.trailer(), head.after
            self.hashes.add(Run.of(head))

    def _execute(self, seq: int, value: bytes) -> JournalEntry:
        config, time_ns = self.epochs.config_at(seq), BEGAN_NS + seq * SECOND
        batch, outcomes, events = Batch(time_ns, ()), [], []
        if seq % 8 == 1:
            key = self.world.keys[config.members[0].administrator]
            request = Request(key.public.raw, 1, seq, 0, RequestKind.APPLICATION, (value,))
            batch = Batch(time_ns, (signed := KeySigner(key, config.domain).sign(request),))
            outcomes = [Outcome(*request.id, signed.digest, seq, ReplyStatus.EXECUTED, (b"ok",), "east/test", time_ns)]
            events = [JournalEvent(bytes(16), seq, 0, 0, b"topic", b"data")]
        self.records.append(record := encode_record(seq, batch, outcomes, events))
        roots = merkle.root([each.leaf for each in outcomes]), merkle.root([each.leaf for each in events])
        return JournalEntry(
            config.epoch, seq, time_ns, time_ns, seq, len(record), sha256(record).digest(), batch.digest, *roots
        )

    def note(self, size: int, signers: Iterable[int] = (0, 1)) -> bytes:
        config = self.epochs.config_at(size)
        claim = JournalCheckpoint(origin_of(config.cluster), size, merkle.root(self.leaves[:size]))
        keys = [config.replica_keys[signer] for signer in signers]
        return claim.note([(key, self.world.keys[key].sign(claim.text)) for key in keys])

    def replicas(self, first: int = 1, last: int | None = None, **options: Any) -> list[Replica]:
        return [Replica(self, first, last, **options) for _ in range(4)]


class Replica:
    """A correct `JournalSource` that keeps the batches from `first` to `last`; also its `SegmentFiles`."""

    def __init__(
        self, history: History, first: int = 1, last: int | None = None, signers: Sequence[int] = (0, 1)
    ) -> None:
        self.id = 0
        self.history = history
        self.signed = history.note(last or history.size, signers)
        self.firsts = list(range(first, last or history.size, history.interval))
        self.sizes = {each: len(history.segments[each]) for each in self.firsts}
        self.asked = 0  # requests for heads and records
        self.has_hashes = True  # unlike a replica of release 0.1
        self.last = last or history.size
        self.reports: list[int] = []
        self._segments = Segments(self, history.interval)

    def read(self, first: int, offset: int, length: int) -> bytes:
        return self.history.segments[first][offset : offset + length]

    def drop(self, first: int) -> None:
        del self.sizes[first], self.firsts[bisect_left(self.firsts, first)]

    async def note(self) -> bytes:
        return self.signed

    async def head(self, seq: int, size: int) -> tuple[bytes, bytes]:
        self.asked += 1
        await asyncio.sleep(0)
        with suppress(NotKept):
            if (head := self._segments.head_from(seq)).after.size <= size:
                return head.encode(), self._segments.consistency_proof(head.after, size)
        return b"", b""

    async def chunk(self, first: int, offset: int) -> bytes:
        self.asked += 1
        with suppress(NotKept):
            return self._segments.chunk(first, offset)
        return b""

    async def hashes(self, size: int) -> bytes:
        with suppress(NotKept):
            if self.has_hashes and size <= self.last:
                return self.history.hashes.run_before(size).encode()
        return b""

    async def executed(self) -> int:
        return self.last

    async def report(self, size: int) -> None:
        self.reports.append(size)

    async def close(self) -> None:
        pass


class Down(Replica):
    async def note(self) -> Any:
        raise BadResponse("is down")

    async def head(self, seq: int, size: int) -> Any:
        return await self.note()

    async def chunk(self, first: int, offset: int) -> Any:
        return await self.note()

    async def hashes(self, size: int) -> Any:
        return await self.note()

    async def executed(self) -> Any:
        return await self.note()


class Replicas:
    """`JournalSources`, with the same replicas in every epoch."""

    def __init__(self, replicas: Sequence[Replica], *, are_present: bool = False) -> None:
        self.are_present = are_present
        self._replicas = replicas
        for number, replica in enumerate(replicas):
            replica.id = number

    def of(self, config: ClusterConfig) -> Sequence[Replica]:
        return self._replicas

    async def discover(self, epochs: Epochs) -> Epochs:
        return max([epochs, *[each.history.epochs for each in self._replicas]], key=lambda each: each.current.epoch)


def sync(archive: Path, replicas: Sequence[Replica], *, are_present: bool = False, **options: Any) -> Synced:
    """Sync as an auditor that knows only the first cluster.toml."""
    config = replicas[0].history.world.config
    sources = Replicas(replicas, are_present=are_present)
    return sync_archive(archive, Origin(Epochs((config,)), config.dump().encode(), sources), **options)


def files_in(directory: Path) -> dict[str, bytes]:
    found = [path for path in directory.rglob("*") if path.is_file() and path.name != "LOCK"]
    return {str(path.relative_to(directory)): path.read_bytes() for path in found}
