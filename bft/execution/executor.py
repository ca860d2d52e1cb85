"""The one gate through which batches reach the service, in sequence order, each once (OSDI'99 §4.2).

Ordering, catch-up and replay all execute here.  The outcome of a request depends on the agreed state and the request
alone, so it is the same at every correct replica.
"""

from __future__ import annotations

from collections import OrderedDict

from msgspec import Struct

from bft.core.context import Context
from bft.core.effects import Rejection
from bft.core.invariants import invariant
from bft.core.ports import Admission, Application
from bft.execution.convictions import Convictions
from bft.execution.sessions import Disposition, Session, Sessions, seq_position
from bft.governance.admin_commands import Author, Orders, Times
from bft.protocol.messages import (
    Authenticated,
    Batch,
    BatchResult,
    CertifiedBatch,
    Digest,
    Outcome,
    ReplicaId,
    Reply,
    ReplyStatus,
    Request,
    RequestKind,
    Seq,
    View,
)
from bft.protocol.parameters import SECOND
from bft_crypto import merkle

_WALL_KEY = b"clock"  # proofs of the state show it
_CLOCK_KEY = b"agreed-clock"
_NOT_ADMITTED = Rejection.NOT_ADMITTED.encode()
_IDLE_NS = SECOND // 2  # so long after a batch, the primary proposes an empty one if something is due


class ExecutedBatch(Struct, frozen=True):
    """The results of executing one batch."""

    outcomes: tuple[Outcome, ...]  # one for each request, in order; if the results grew too large, the rest waits
    costs: tuple[int, ...]  # of each request: bytes of results, or as many as its work took the time of
    operations: int  # executed for the first time
    convicted: tuple[ReplicaId, ...] = ()  # for the first time


class Execution:
    """The replicated state machine: last executed sequence number, agreed clock, sessions, service."""

    def __init__(self, context: Context, admission: Admission, application: Application) -> None:
        self._context = context
        self._admission = admission
        self._application = application
        self._archive: OrderedDict[Seq, CertifiedBatch] = OrderedDict()  # ascending, contiguous, to serve laggards
        self._archived_at: dict[Digest, Seq] = {}  # where each batch of the archive was executed last
        self._archive_bytes = 0
        self.sessions = Sessions(context.parameters)
        self.convictions = Convictions()
        self.orders = Orders(admission, application, context.parameters, self.sessions)
        self.last_executed: Seq = 0
        self.time_ns = 0  # the agreed clock: strictly increasing from batch to batch
        self.wall_ns = 0  # the wall clock of the latest batch's primary: judges certificates and registrations
        self._work = 0  # of the latest request, in bytes of results

    def execute(self, certified: CertifiedBatch) -> ExecutedBatch:
        """Execute the next batch; only ``last_executed + 1`` may come."""
        seq = certified.seq
        invariant(seq == self.last_executed + 1, f"executing {seq} after {self.last_executed}")
        invariant(not self.is_over, f"executing {seq} after the end of the epoch")
        batch = certified.batch
        self.time_ns = max(self.time_ns + 1, batch.clock_ns)
        self.wall_ns = batch.time_ns or self.wall_ns
        self.last_executed = seq
        self._archive_batch(certified)
        if not batch.requests:
            self._application.pass_time(seq=seq, time_ns=self.time_ns)
        outcomes: list[Outcome] = []
        costs: list[int] = []
        operations = 0
        room = self._context.parameters.batch_result_bytes_max
        for index, request in enumerate(batch.requests):
            if room <= 0:
                break
            outcome, fresh = self._execute_request(request, position=seq_position(seq, index))
            outcomes.append(outcome)
            operations += fresh
            costs.append(max(outcome.result_bytes, self._work))
            room -= costs[-1]
        convicted = tuple(
            evidence.accused
            for evidence in batch.evidence
            if self.convictions.record(evidence, seq=seq, application=self._application)
        )
        self._application.finish_batch()
        return ExecutedBatch(tuple(outcomes), tuple(costs), operations, convicted)

    def can_be_proposed(self, request: Request) -> bool:
        """Whether this replica helps to order the request: any request but an upgrade that the replica must refuse.

        An order to upgrade takes a quorum of replicas that know the next version, and only they vote for it.  So never
        do two groups of replicas execute by different rules, and no order leaves a cluster that nobody can run.  Only
        those who may give such an order have it proposed, because until a quorum knows the version it costs a view.
        """
        upgrade = self.orders.proposals.upgrade_in(request)
        if upgrade is None:
            return True
        session = self.sessions.find(request)
        return (
            session is not None
            and self.orders.may_upgrade(Author(session.client, session.name, session.is_administrator))
            and self._application.knows(upgrade)
        )

    def is_early(self, batch: Batch) -> bool:
        """Whether a batch holds an upgrade that this replica refuses now, perhaps only because it is behind."""
        return not all(self.can_be_proposed(request.message) for request in batch.requests)

    @property
    def is_over(self) -> bool:
        """Whether the last batch of this epoch is executed: nothing may be executed after it."""
        last_seq = self.orders.succession.last_seq
        return last_seq is not None and self.last_executed >= last_seq

    def wants_batch(self, seq: Seq) -> bool:
        """Whether an empty batch brings the end of this epoch nearer."""
        last_seq = self.orders.succession.last_seq
        return last_seq is not None and seq <= last_seq

    def is_due(self, clock_ns: int) -> bool:
        """Whether time alone changes the state by then, and no batch was executed shortly before."""
        due_ns = self._application.due_ns
        return due_ns is not None and clock_ns >= max(due_ns, self.time_ns + _IDLE_NS)

    def checkpoint(self) -> Digest:
        """Root of the state after ``last_executed``, held for state transfer until released."""
        self._flush()
        return self._application.checkpoint(self.last_executed)

    def root(self) -> Digest:
        """Root of the state after ``last_executed``."""
        self._flush()
        return self._application.root()

    def _flush(self) -> None:
        """Write the framework's records into the hashed state; the result does not depend on when that happens."""
        self.sessions.flush(self._application)
        self._application.put_system(_WALL_KEY, self.wall_ns.to_bytes(8, "big"))
        self._application.put_system(_CLOCK_KEY, self.time_ns.to_bytes(8, "big"))

    def adopt(self, seq: Seq) -> None:
        """The application holds the state of checkpoint ``seq``: continue from there."""
        invariant(seq >= self.last_executed, f"state transfer back from {self.last_executed} to {seq}")
        self._continue_from(seq)

    def replace(self, seq: Seq) -> list[CertifiedBatch]:
        """As ``adopt``, in place of a wrong state; returns the batches after ``seq``, which must be executed again.

        It returns none if the archive has dropped the next one, as it may once a later checkpoint is stable.
        """
        again: list[CertifiedBatch] = []
        while (certified := self._archive.get(seq + len(again) + 1)) is not None:
            again.append(certified)
        self._continue_from(seq)
        return again

    def _continue_from(self, seq: Seq) -> None:
        self.last_executed = seq
        wall = self._application.get_system(_WALL_KEY) or b""
        clock = self._application.get_system(_CLOCK_KEY) or b""
        self.time_ns, self.wall_ns = int.from_bytes(clock, "big"), int.from_bytes(wall, "big")
        self.sessions.load(self._application)
        self.convictions.load(self._application)
        begins = self._context.parameters.begins
        if seq == begins.seq and begins.changed is not None:  # before the first batch, so at every replica alike
            self.convictions.forget(begins.changed, self._application)
        self.orders.load()
        self._archive.clear()
        self._archived_at.clear()
        self._archive_bytes = 0

    def replies(self, outcomes: tuple[Outcome, ...], *, view: View, seq: Seq) -> list[Reply]:
        """One signature for all outcomes; each reply carries its Merkle path.  A mute replica gives no replies."""
        if not outcomes or self._context.mute:
            return []
        root, paths = merkle.all_proofs([outcome.leaf for outcome in outcomes])
        result = self._context.sign(BatchResult(view, seq, root, self._context.id))
        count = len(outcomes)
        return [Reply(outcomes[index], result, index, count, paths[index]) for index in range(count)]

    def archived(self, seq: Seq) -> CertifiedBatch | None:
        return self._archive.get(seq)

    def archived_body(self, digest: Digest) -> Batch | None:
        """An executed batch by its digest."""
        seq = self._archived_at.get(digest)
        return None if seq is None else self._archive[seq].batch

    @property
    def oldest_archived(self) -> Seq:
        """Lowest sequence number that can be served; ``last_executed + 1`` when there is none."""
        return next(iter(self._archive), self.last_executed + 1)

    def archive_after(self, after: Seq, bytes_max: int) -> tuple[CertifiedBatch, ...]:
        """Consecutive certified batches after ``after``, at least one if there is any, up to a size."""
        found: list[CertifiedBatch] = []
        size = 0
        seq = after + 1
        while (certified := self._archive.get(seq)) is not None:
            size += certified.batch.size
            if found and (size > bytes_max or len(found) >= self._context.parameters.window):
                break
            found.append(certified)
            seq += 1
        return tuple(found)

    def _archive_batch(self, certified: CertifiedBatch) -> None:
        self._archive[self.last_executed] = certified
        self._archived_at[certified.batch.digest] = self.last_executed
        self._archive_bytes += certified.batch.size

    def trim_archive(self, stable: Seq, *, settled: Seq) -> None:
        """Keep the archive within its limits, but keep every batch above the stable checkpoint.

        A laggard can transfer the state of the checkpoint instead of older batches, but nothing replaces the later
        ones.  ``settled``: every peer says that it has executed the batches up to here, so few of them are kept.
        """
        limits = self._context.parameters
        while self._archive:
            seq, oldest = next(iter(self._archive.items()))
            bytes_max = limits.archive_settled_bytes_max if seq <= settled else limits.archive_bytes_max
            is_full = len(self._archive) > limits.archive_batches_max or self._archive_bytes > bytes_max
            if seq > stable or not is_full:
                break
            del self._archive[seq]
            if self._archived_at[oldest.batch.digest] == seq:
                del self._archived_at[oldest.batch.digest]
            self._archive_bytes -= oldest.batch.size

    def _execute_request(self, request: Authenticated[Request], *, position: int) -> tuple[Outcome, int]:
        """The request's outcome and how many operations it executed for the first time."""
        message = request.message
        self._work = 0
        if message.kind == RequestKind.REGISTER:
            return self._register(request, position=position)
        disposition = self.sessions.judge(message)
        session = self.sessions.find(message)
        if disposition is not Disposition.FRESH or session is None:
            return self._answer_again(request, disposition), 0
        if message.kind != RequestKind.APPLICATION:
            return self._carry_out(request, session, position=position), 1
        results, self._work = self._application.apply_all(
            message.operations,
            client=message.client,
            client_name=session.name,
            seq=self.last_executed,
            time_ns=self.time_ns,
            room=self._context.parameters.result_bytes_max,
        )
        outcome = self._outcome(request, ReplyStatus.EXECUTED, tuple(results))
        self.sessions.record(session, message.number, outcome, acked=message.acked, position=position)
        return outcome, len(results)

    def _carry_out(self, request: Authenticated[Request], session: Session, *, position: int) -> Outcome:
        """Only the first operation is executed, as if its result had used up the room for all."""
        message = request.message
        by = Author(message.client, session.name, session.is_administrator)
        revoked, administrators = self.orders.revocations.encoded, self.orders.administrators
        done = self.orders.execute(request, by, Times(self.last_executed, self.time_ns, self.wall_ns))
        self._work = done.work
        outcome = self._outcome(request, ReplyStatus.EXECUTED, (done.result,))
        self.sessions.record(session, message.number, outcome, acked=message.acked, position=position)
        if self.orders.revocations.encoded != revoked:  # after the answer is on record: the session itself may end
            self.sessions.close(self.orders.revocations.serials)
        if self.orders.administrators is not administrators:
            self.sessions.keep_admitted(self.orders.administrators)
        return outcome

    def _register(self, request: Authenticated[Request], *, position: int) -> tuple[Outcome, int]:
        message = request.message
        known = self.sessions.registered(message)
        if known is not None:
            again = known.outcomes.get(0)
            return again or self._outcome(request, ReplyStatus.RESULT_DISCARDED, ()), 0
        if self.sessions.gave_way(message):
            return self._outcome(request, ReplyStatus.RESULT_DISCARDED, ()), 0  # its client asks anew
        certificate = message.operations[0] if len(message.operations) == 1 else b""
        admitted = self._admission.admit(certificate, client=message.client, time_ns=self.wall_ns)
        if admitted is None:
            return self._outcome(request, ReplyStatus.REFUSED, (b"certificate not acceptable",)), 0
        name, serial, is_administrator = admitted
        if serial in self.orders.revocations.serials:
            return self._outcome(request, ReplyStatus.REFUSED, (b"certificate revoked",)), 0
        if not self.orders.administrators.admits(name, message.client, is_administrator=is_administrator):
            return self._outcome(request, ReplyStatus.REFUSED, (_NOT_ADMITTED,)), 0
        session = self.sessions.open(
            message,
            name=name,
            serial=serial,
            position=position,
            time_ns=self.wall_ns,
            is_administrator=is_administrator,
        )
        if session is None:
            return self._outcome(
                request, ReplyStatus.REFUSED, (b"the client's clock is wrong, or it asked long ago",)
            ), 0
        outcome = self._outcome(request, ReplyStatus.EXECUTED, (session.id.to_bytes(8, "big"),))
        self.sessions.record(session, 0, outcome, acked=0, position=position)
        return outcome, 1

    def _answer_again(self, request: Authenticated[Request], disposition: Disposition) -> Outcome:
        """A deterministic no-op: the cached outcome, or why there is none."""
        if disposition is Disposition.EXECUTED:
            return self.cached(request) or self._outcome(request, ReplyStatus.RESULT_DISCARDED, ())
        if disposition is Disposition.OUTSIDE_WINDOW:
            return self._outcome(request, ReplyStatus.OUTSIDE_WINDOW, ())
        return self._outcome(request, ReplyStatus.UNKNOWN_SESSION, ())

    def cached(self, request: Authenticated[Request]) -> Outcome | None:
        """The outcome cached for the request's id, which is that of the first request ordered with this id."""
        message = request.message
        if message.kind == RequestKind.REGISTER:
            session = self.sessions.registered(message)
            return None if session is None else session.outcomes.get(0)
        session = self.sessions.find(message)
        return None if session is None else session.outcomes.get(message.number)

    def discarded(self, request: Authenticated[Request]) -> Outcome:
        """The answer for an executed request whose outcome is gone: it names no sequence number.

        All replicas that executed the request say the same, so a client that lost the first replies does not ask for
        ever.
        """
        m = request.message
        return Outcome(m.client, m.session, m.number, request.digest, 0, ReplyStatus.RESULT_DISCARDED, ())

    def judge(self, request: Request) -> Disposition:
        """The outcome that executing the request would have now.

        For an unknown session that says little: we may merely be behind, so the verdict has to be ordered.
        """
        if request.kind != RequestKind.REGISTER:
            return self.sessions.judge(request)
        is_known = self.sessions.registered(request) is not None or self.sessions.gave_way(request)
        return Disposition.EXECUTED if is_known else Disposition.FRESH

    def already_executed(self, request: Request) -> bool:
        return self.judge(request) is Disposition.EXECUTED

    def _outcome(self, request: Authenticated[Request], status: ReplyStatus, results: tuple[bytes, ...]) -> Outcome:
        message = request.message
        return Outcome(
            message.client, message.session, message.number, request.digest, self.last_executed, status, results
        )
