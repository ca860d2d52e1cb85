"""Extracts the operations that a batch in the journal actually executed.

A batch may also contain requests that were skipped, refused, only partly executed, or ordered for a second time.
"""

from typing import NamedTuple

from bft.common.proofs.journal import JournalBatch
from bft.errors import VerificationFailed
from bft.journal.records import JournalEvent
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.messages import Outcome, ReplyStatus, Request, RequestKind, Seq


class JournalOperation(NamedTuple):
    """An operation that the replicas executed, identified by `seq`, `place` and `position`."""

    seq: Seq
    place: int  #: The index of the request in the batch.
    position: int  #: The index of the operation in the request.
    time_ns: int  #: The time on the primary's wall clock, in nanoseconds since 1970.
    client: str  #: The name in the client's certificate.
    request: Request  #: The request. Its `kind` distinguishes calls, queries, registrations and admin commands.
    operation: bytes
    result: Ok | NotOk  #: The result. NotOk means that the operation was refused and changed nothing.
    events: tuple[JournalEvent, ...]


def operations_of(batch: JournalBatch) -> list[JournalOperation]:
    """Return a batch's operations in execution order. None appears in two batches. Raises VerificationFailed."""
    events: dict[tuple[int, int], list[JournalEvent]] = {}
    for event in batch.events:
        events.setdefault((event.request, event.operation), []).append(event)
    found: list[JournalOperation] = []
    seq = batch.entry.seq
    time_ns = batch.entry.time_ns
    for place, (signed, outcome) in enumerate(zip(batch.batch.requests, batch.outcomes, strict=True)):
        if not isinstance(outcome, Outcome) or outcome.status is not ReplyStatus.EXECUTED:
            continue
        request = signed.message
        for position, (operation, encoded) in enumerate(zip(request.operations, outcome.results, strict=False)):
            try:
                result = Ok(encoded) if request.kind is RequestKind.REGISTER else decode_result(encoded)
            except ValueError as error:
                raise VerificationFailed(f"batch {seq} contains a malformed result") from error
            emitted = tuple(events.get((place, position), ()))
            found.append(
                JournalOperation(
                    seq=seq,
                    place=place,
                    position=position,
                    time_ns=time_ns,
                    client=outcome.name,
                    request=request,
                    operation=operation,
                    result=result,
                    events=emitted,
                )
            )
    return found


def timer_events_of(batch: JournalBatch) -> list[JournalEvent]:
    """Return the events that the service's timers emitted before the batch's first operation."""
    return [event for event in batch.events if event.request < 0]
