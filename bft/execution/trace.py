"""Digests of what each request returned and wrote.

A replica compares them with its own replay, and `bft doctor` compares them between replicas.  They are not part of the
replicated state and only guard against mistakes, since a faulty replica can report anything.
"""

from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import Final
from zlib import crc32

from msgspec import Struct

from bft.protocol.messages import Authenticated, Outcome, Request, Seq

type Write = tuple[bytes, tuple[bytes, int] | tuple[None, None]]  # a key of the tree; its value and size
OPERATION_BYTES: Final = 100
ALIAS: Final = b"?"  # no tree key starts with this; it marks a stand-in for a key in the doctor's questions
_DIGEST_BYTES: Final = 8
_LISTED_BYTES_MAX: Final = 64 << 10  # for the keys of one batch
_KEY_OVERHEAD_BYTES: Final = 8
_DELETED: Final = 1 << 32  # above every CRC


class Step(Struct, frozen=True, array_like=True, gc=False):
    """One request in a trace.  Without a client, the writes before the first request (timers) or after the last."""

    client_name: str
    number: int  # the number of the request in its session
    operation: bytes  # the beginning of the request's first operation
    results: bytes  # a digest
    writes: int | None  # a checksum; None: not known, after a dry run
    keys: tuple[tuple[bytes, int], ...]  # the written keys, each with a checksum of its value; may be incomplete
    operations: int = 0  # how many the request has: the SDK sends concurrent calls together


class BatchTrace(Struct, frozen=True, array_like=True, gc=False):
    """The steps of one batch."""

    seq: Seq
    batch: bytes  # the batch's digest
    is_executed: bool  # otherwise the results are those of early replies
    steps: tuple[Step, ...]


def first_difference(earlier: BatchTrace, later: BatchTrace) -> Step | None:
    """Return the first step whose results or writes differ between two traces of the same batch, or None."""
    if (earlier.seq, earlier.batch) != (later.seq, later.batch):
        return None
    if earlier.is_executed and later.is_executed:
        pairs = zip_longest(earlier.steps, later.steps)
        return next(
            (a or b for a, b in pairs if not (a and b and (a.results, a.writes) == (b.results, b.writes))), None
        )
    requests = [[step for step in trace.steps if step.results] for trace in (earlier, later)]
    return next((a for a, b in zip(*requests, strict=False) if a.results != b.results), None)


class Tracer:
    """Builds the trace of each batch and passes it to `on_batch` before any reply for the batch is sent."""

    def __init__(self, on_batch: Callable[[BatchTrace], None], *, has_details: bool) -> None:
        """Create a tracer.  Without `has_details`, steps omit the operation and keys, as for the built-in service."""
        self._on_batch = on_batch
        self._has_details = has_details
        self._steps: list[Step] = []
        self._room_bytes = _LISTED_BYTES_MAX
        self.written: Final[list[Write]] = []  # since the last step; the store adds to the list

    def end_step(self, request: Authenticated[Request] | None = None, outcome: Outcome | None = None) -> None:
        checksum = 0
        keys = []
        room_bytes = self._room_bytes if self._has_details else 0
        for key, (value, _) in self.written:
            checksum = crc32(key, checksum)
            checksum = checksum ^ 1 if value is None else crc32(value, checksum)
            if room_bytes > 0:
                room_bytes -= len(key) + _KEY_OVERHEAD_BYTES
                keys.append((key, _DELETED if value is None else crc32(value)))
        self._room_bytes = room_bytes
        self.written.clear()
        if request is None or outcome is None:
            self._steps.append(Step("", 0, b"", b"", checksum, tuple(keys)))
        else:
            self._steps.append(self._step(request, outcome, checksum, tuple(keys)))

    def end_batch(self, seq: Seq, digest: bytes) -> None:
        self.end_step()
        steps = tuple(self._steps)
        self._steps = []
        self._room_bytes = _LISTED_BYTES_MAX
        self._on_batch(BatchTrace(seq, digest, True, steps))

    def record_dry_run(
        self, seq: Seq, digest: bytes, answered: Iterable[tuple[Authenticated[Request], Outcome]]
    ) -> None:
        """Report the trace of a dry run, which contains results but no writes."""
        if steps := tuple([self._step(request, outcome, None, ()) for request, outcome in answered]):
            self._on_batch(BatchTrace(seq, digest, False, steps))

    def _step(
        self, request: Authenticated[Request], outcome: Outcome, writes: int | None, keys: tuple[tuple[bytes, int], ...]
    ) -> Step:
        is_shown = self._has_details and outcome.name and outcome.session
        operation = request.message.operations[0][:OPERATION_BYTES] if is_shown else b""
        number = outcome.number if outcome.session else 0
        return Step(
            outcome.name, number, operation, outcome.leaf[:_DIGEST_BYTES], writes, keys, len(request.message.operations)
        )
