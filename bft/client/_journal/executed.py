"""The application's view of a batch in the journal, without the protocol messages."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import NamedTuple

from bft.client._journal.reader import JournalReader
from bft.client._stream import Pages
from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.journal_operations import operations_of
from bft.journal.records import JournalEvent
from bft.protocol.contract.results import NotOk, Ok


class ExecutedOperation(NamedTuple):
    """An operation recorded in the journal. It appears only once, even if its request was ordered several times."""

    client: str  #: The name in the client's certificate.
    #: "application" for a call and "query" for an ordered read. Other kinds are used for sessions and governance.
    kind: str
    operation: bytes
    result: Ok | NotOk  #: The result. NotOk means that the operation was refused and changed nothing.
    events: tuple[JournalEvent, ...]


class ExecutedBatch(NamedTuple):
    """A batch from the journal, verified against a journal checkpoint."""

    seq: int
    epoch: int
    time_ns: int  #: The time on the primary's wall clock, in nanoseconds since 1970.
    operations: tuple[ExecutedOperation, ...]  #: The operations, in execution order.
    events: tuple[JournalEvent, ...]  #: The events emitted by the operations and by the service's timers.


async def executed_pages(reader: JournalReader, batches: AsyncGenerator[JournalBatch]) -> Pages[ExecutedBatch]:
    """Convert the batches that come from `reader`.  Those that were downloaded together share a page."""
    page = []
    async with aclosing(batches):
        try:
            async for batch in batches:
                page.append(executed(batch))
                if not reader.has_next_record:
                    yield page
                    page = []
        except Exception:
            yield page  # the caller receives every batch before the failure
            raise
    yield page


def executed(batch: JournalBatch) -> ExecutedBatch:
    """Convert a journal batch to its public form. Raises VerificationFailed."""
    operations = [
        ExecutedOperation(each.client, each.request.kind.name.lower(), each.operation, each.result, each.events)
        for each in operations_of(batch)
    ]
    return ExecutedBatch(batch.entry.seq, batch.entry.epoch, batch.entry.time_ns, tuple(operations), batch.events)
