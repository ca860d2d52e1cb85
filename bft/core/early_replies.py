"""EARLY-REPLY: a COMMIT that goes to the client, with the result (the tentative execution of TOCS'02 §6.1).

A replica that has executed s - 1 and prepared s tells the clients the outcomes that s will have.  The reply leaves with
the COMMIT, so after the prepared certificate is on disk.  A client accepts equal early replies of a quorum in one view.
Those are a quorum of COMMITs: f + 1 correct replicas hold the certificate, so every later view proposes the batch at s
again.  All earlier batches have committed, so the outcome is certain, one message delay before any replica executes.

Deviation (§6.1): the outcomes come from a dry run, so no state is ever tentative and nothing has to be undone.  The
batch is executed when it commits, and the signed REPLY follows.
"""

from __future__ import annotations

from bft.core import effects
from bft.core.context import CurrentView, ReplicaContext
from bft.core.execution import Execution
from bft.core.held_batches import HeldBatch
from bft.core.message_log import MessageLog
from bft.core.ports import BatchOutcomes
from bft.protocol.messages import (
    EARLY_OPERATIONS_MAX,
    SERVICE_KINDS,
    Authenticated,
    Batch,
    EarlyReply,
    Outcome,
    PreparedCertificate,
    Request,
)

_BATCH_BYTES_MAX = 64 << 10


class EarlyReplies:
    """Answers the next batch early, once in each view.  Reads the other parts."""

    def __init__(self, context: ReplicaContext, current: CurrentView, log: MessageLog, execution: Execution) -> None:
        self._context = context
        self._current = current
        self._log = log
        self._execution = execution
        self._answered: PreparedCertificate | None = None
        self._foretold: tuple[Outcome, ...] = ()  # of that batch

    def send(self) -> None:
        """Answer the batch after the last executed batch, if the batch is small and is prepared in the current view."""
        context = self._context
        slot = self._log.get(self._execution.last_executed + 1)
        if slot is None or context.id not in slot.commits or slot.prepared is self._answered:
            return
        if context.recovering or self._execution.is_over:
            return
        self._answered, batch = slot.prepared, _if_small(slot.prepared_batch)
        self._foretold = () if batch is None else self._execution.executor.dry_run(batch)
        for outcome in self._foretold:
            context.note(effects.SendReply(outcome.client, EarlyReply(self._current.view, outcome)))

    def on_executed(self, batch: Batch, executed: BatchOutcomes) -> None:
        """Report a service that gave other results in the dry run of the same batch."""
        answered = self._answered
        foretold = self._foretold
        self._foretold = ()
        seq = self._execution.last_executed
        is_same_batch = answered is not None and (answered.seq, answered.digest) == (seq, batch.digest)
        if is_same_batch and executed.outcomes[: len(foretold)] != foretold:
            self._context.note(effects.DryRunDiffered(seq))

    def promised(self) -> tuple[Outcome, ...]:
        """The outcomes that a client may have accepted from this replica although their batch has not committed."""
        slot = self._log.get(self._execution.last_executed + 1)
        batch = None if slot is None or self._execution.is_over else _if_small(slot.prepared_batch)
        return () if batch is None else self._execution.executor.dry_run(batch)

    def owed(self) -> list[Authenticated[Request]]:
        """The requests that a client may regard as done although their batch has not committed here.

        Such a client asks no more, and a faulty replica may withhold its COMMIT.  So the backups themselves have to
        wait for these requests, also a backup that has only accepted the batch.  Otherwise the watches of an idle
        cluster would never show an acknowledged write.
        """
        slot = self._log.get(self._execution.last_executed + 1)
        batch = None if slot is None else _if_small(slot.batch or slot.prepared_batch)
        requests = () if batch is None else batch.requests
        return [request for request in requests if request.message.kind in SERVICE_KINDS]


def _if_small(held: HeldBatch | None) -> Batch | None:
    """The batch, if a second execution costs less than the message delay that the dry run saves."""
    if held is None or held.size > _BATCH_BYTES_MAX or held.requests > EARLY_OPERATIONS_MAX:
        return None
    batch = held.load()
    operations = sum([len(request.message.operations) for request in batch.requests])
    return batch if 0 < operations <= EARLY_OPERATIONS_MAX else None
