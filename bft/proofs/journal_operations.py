"""The operations that a batch of the journal executed.

A batch has more than that: requests that were left out, refused, executed only in part, or ordered a second time.
"""

from typing import NamedTuple

from bft.errors import VerificationFailed
from bft.journal.records import JournalEvent
from bft.proofs.journal import JournalBatch
from bft.protocol.messages import Outcome, ReplyStatus, Request, RequestKind, Seq
from bft.service.results import NotOk, Ok, decode_result


class JournalOperation(NamedTuple):
    """An operation that the replicas executed.  `seq`, `place` and `position` name it."""

    seq: Seq
    place: int  #: of the request in the batch
    position: int  #: of the operation in the request
    time_ns: int  #: the primary's wall clock, since 1970
    client: str  #: the name in the client's certificate
    request: Request  #: its `kind` tells a call of the service from a query, a registration or an admin command
    operation: bytes
    result: Ok | NotOk  #: NotOk: the operation was refused, and changed nothing
    events: tuple[JournalEvent, ...]


def operations_of(batch: JournalBatch) -> list[JournalOperation]:
    """The operations in the order of their execution; over all batches, each comes once.  Raises VerificationFailed."""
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
                raise VerificationFailed(f"a result in batch {seq} is none that a replica writes") from error
            emitted = tuple(events.get((place, position), ()))
            found.append(
                JournalOperation(seq, place, position, time_ns, outcome.name, request, operation, result, emitted)
            )
    return found


def timer_events_of(batch: JournalBatch) -> list[JournalEvent]:
    """The events that the service's timers emitted, before the batch's first operation."""
    return [event for event in batch.events if event.request < 0]
