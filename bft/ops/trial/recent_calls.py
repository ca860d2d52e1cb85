"""Collects a bounded sample of the calls that a cluster has recently executed."""

from collections import deque
from collections.abc import Iterator
from contextlib import aclosing
from itertools import chain, zip_longest
from pathlib import Path
from typing import Final, NamedTuple

from bft.client import JournalGap
from bft.client.admin import JournalReader, PresentReplicas, journal_batches
from bft.client.identity import ClientIdentity
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import JournalBatch, verify_batch
from bft.common.proofs.journal_operations import operations_of
from bft.execution.activity import name_of
from bft.journal.segments import NotKept, Segments
from bft.protocol.contract.results import NotOk, Ok
from bft.protocol.messages import RequestKind, Seq
from bft.protocol.rules.refusals import RefusalKind
from bft.storage.journal import JournalDirectory

_WINDOW_BATCHES: Final = 512
_WINDOWS_MAX: Final = 16
_CALLS_MAX: Final = 2000
_CALLS_OF_A_KIND_MAX: Final = 200
_BYTES_MAX: Final = 16 << 20


class Call(NamedTuple):
    """An executed call.  Calls sort in the order of their execution."""

    seq: Seq
    place: tuple[int, int]  # the index of its request in the batch, and its own index in the request
    clock_ns: int
    wall_ns: int
    client: bytes
    client_name: str
    operation: bytes

    def describe(self) -> str:
        return f"{name_of(self.operation) or 'a call'} by {self.client_name} in batch {self.seq}"


def is_failure(result: Ok | NotOk) -> bool:
    """Return whether the result stands for an exception, as opposed to a deliberate refusal."""
    return isinstance(result, NotOk) and result.code in (RefusalKind.INTERNAL.code, RefusalKind.TOO_DEEP.code)


class RecentCalls:
    """Keeps the latest calls of each client to each operation, so that frequent calls do not displace rare ones."""

    def __init__(self) -> None:
        self._kinds: dict[tuple[str, str | None], deque[Call]] = {}
        self._added_bytes = 0
        self.batches = 0
        self.has_gaps = False  # the journal lacks some of the batches that were asked for

    def add(self, batch: JournalBatch) -> None:
        """Add the calls of the next batch, except those that have failed already."""
        self.batches += 1
        for done in operations_of(batch):
            if done.request.kind is not RequestKind.APPLICATION or is_failure(done.result):
                continue
            # All refused calls of a client are one kind, because it can invent any number of names.
            name = name_of(done.operation) if isinstance(done.result, Ok) else None
            calls = self._kinds.setdefault((done.client, name), deque(maxlen=_CALLS_OF_A_KIND_MAX))
            place = done.place, done.position
            clock_ns = batch.batch.clock_ns
            calls.append(
                Call(done.seq, place, clock_ns, done.time_ns, done.request.client, done.client, done.operation)
            )
        self._added_bytes += batch.entry.record_bytes
        if self._added_bytes > _BYTES_MAX:
            self._forget_surplus()

    def _forget_surplus(self) -> None:
        kept = set(self.sample())
        self._added_bytes = 0
        for kind, calls in self._kinds.items():
            self._kinds[kind] = deque([call for call in calls if call in kept], maxlen=calls.maxlen)

    def sample(self) -> list[Call]:
        """Return as many calls as the limits allow, in order.  The kinds take turns, latest calls first."""
        turns = zip_longest(*[reversed(calls) for calls in self._kinds.values()])
        chosen: list[Call] = []
        room_bytes = _BYTES_MAX
        for call in filter(None, chain.from_iterable(turns)):
            if len(chosen) < _CALLS_MAX and len(call.operation) <= room_bytes:
                chosen.append(call)
                room_bytes -= len(call.operation)
        return sorted(chosen)

    def windows(self, checkpoint: Seq) -> Iterator[range]:
        """Yield the batches to add, going back from a checkpoint until there is a call.

        Upgrades, restarts and fresh backups each pad the journal with hundreds of empty batches.
        """
        for last in range(checkpoint, 0, -_WINDOW_BATCHES)[:_WINDOWS_MAX]:
            if not self._kinds:
                yield range(max(last - _WINDOW_BATCHES, 0) + 1, last + 1)

    def read_local(self, data: Path, epochs: Epochs, wanted: range) -> None:
        """Add batches from the journal in a data directory.  Raises BftError or OSError."""
        segments = Segments(JournalDirectory(data), epochs.current.parameters.checkpoint_interval)
        for seq in wanted:
            try:
                self.add(verify_batch(*segments.record(seq), epochs))
            except NotKept:
                self.has_gaps = True

    async def fetch(self, identity: ClientIdentity, epochs: Epochs, wanted: range) -> None:
        """Add batches from the running replicas.  Raises BftError."""
        since = wanted.start
        async with aclosing(JournalReader(epochs, PresentReplicas(lambda: identity))) as reader:
            while since in wanted:
                try:
                    await self._follow(reader, since, wanted[-1])
                except JournalGap as gap:
                    self.has_gaps = True
                    since = gap.resume
                else:
                    return

    async def _follow(self, reader: JournalReader, first: Seq, last: Seq) -> None:
        async with aclosing(journal_batches(reader, first, follow=True, check=lambda: None)) as batches:
            async for batch in batches:
                self.add(batch)
                if batch.entry.seq >= last:
                    return
