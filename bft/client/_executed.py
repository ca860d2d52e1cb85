"""A batch of the journal as an application sees it, without the protocol's messages."""

from typing import NamedTuple

from bft.journal.records import JournalEvent
from bft.proofs.journal import JournalBatch
from bft.proofs.journal_operations import operations_of
from bft.service.results import NotOk, Ok


class ExecutedOperation(NamedTuple):
    """An operation in the journal.  It appears once, however often its request was ordered."""

    client: str  #: the name in the client's certificate
    kind: str  #: "application" for a call, "query" for an ordered read; others are for sessions and governance
    operation: bytes
    result: Ok | NotOk  #: NotOk: the operation was refused, and changed nothing
    events: tuple[JournalEvent, ...]


class ExecutedBatch(NamedTuple):
    """A batch that a journal checkpoint proves."""

    seq: int
    epoch: int
    time_ns: int  #: the primary's wall clock, since 1970
    operations: tuple[ExecutedOperation, ...]  #: in the order of their execution
    events: tuple[JournalEvent, ...]  #: those of the operations, and those of the service's timers


def executed(batch: JournalBatch) -> ExecutedBatch:
    """Raises VerificationFailed."""
    operations = [
        ExecutedOperation(each.client, each.request.kind.name.lower(), each.operation, each.result, each.events)
        for each in operations_of(batch)
    ]
    return ExecutedBatch(batch.entry.seq, batch.entry.epoch, batch.entry.time_ns, tuple(operations), batch.events)
