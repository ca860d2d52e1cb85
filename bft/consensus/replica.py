"""The replica, which turns events into effects (``step(event, now)``) by connecting the parts of the core.

The sections of this module follow the paper: handling an event, the normal case, execution and checkpoints, and the
view change.  They are followed by the topics that the paper leaves to the reader: restart, catch-up and timers.  Each
part of the core has a single concern.  ``docs/consensus.md`` describes the same protocol in prose.
"""

import math
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import replace
from enum import Enum, auto

from bft.consensus import effects
from bft.consensus.checkpoints import Checkpoints
from bft.consensus.clock import AgreedClock
from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.early_messages import EarlyMessages
from bft.consensus.early_replies import EarlyReplies
from bft.consensus.effects import Effect, Record, ViewChangeCause
from bft.consensus.equivocation import EquivocationDetector
from bft.consensus.events import (
    ClientGone,
    ClientRequest,
    ClockCompared,
    Connected,
    DiskMeasured,
    Event,
    Instant,
    Received,
    ReleaseCheckpoint,
    SnapshotSaved,
    Start,
    StateDamaged,
    Throttled,
    Tick,
    TransferLeadership,
    Unreachable,
)
from bft.consensus.evidence import proves
from bft.consensus.execution import Execution
from bft.consensus.held_batches import CommittedBatch, HeldBatch, HeldBatches, Unwritten
from bft.consensus.liveness.complaints import Complaints
from bft.consensus.liveness.empty_batches import EmptyBatches
from bft.consensus.liveness.leadership_transfer import LeadershipTransfer
from bft.consensus.liveness.pending_requests import PendingRequests
from bft.consensus.liveness.resignation import Resignation
from bft.consensus.liveness.suspicion import Suspicion
from bft.consensus.liveness.terms import Terms, TurnAround
from bft.consensus.memory import step_bytes_max
from bft.consensus.new_view import starting_checkpoint
from bft.consensus.ordering import Ordering
from bft.consensus.ports import Executor, Signer, TransferableState, Upgrade, WrittenBatches
from bft.consensus.recovery.amnesia import AmnesiaGuard
from bft.consensus.recovery.rejoin_help import AmnesiacHelper, RequestedViewChange, StragglerHelper
from bft.consensus.recovery.restart import Recovery
from bft.consensus.recovery.retransmission import Retransmission
from bft.consensus.recovery.state_transfer import CatchUp, StateReplacement, StateServer
from bft.consensus.replies import announce_view
from bft.consensus.scheduling.disk_guard import TRANSIENT_BYTES, DiskGuard, DiskUse
from bft.consensus.scheduling.journal_guard import JournalGuard
from bft.consensus.timers import Deadlines, TimerKind
from bft.consensus.view_change import ViewChanges
from bft.consensus.voters import Voters
from bft.protocol import footprint
from bft.protocol.cost import Tenant
from bft.protocol.invariants import invariant
from bft.protocol.messages import (
    NULL_DIGEST,
    SERVICE_KINDS,
    Authenticated,
    Batch,
    Batches,
    Bodies,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Complaint,
    Digest,
    Evidence,
    FetchBatches,
    FetchBodies,
    FetchState,
    NewView,
    PeerMessage,
    Prepare,
    PrePrepare,
    Proposal,
    QueryStable,
    ReplicaId,
    ReplyStable,
    Request,
    Seq,
    StableCheckpoint,
    StateChunk,
    Status,
    View,
    ViewChange,
    ViewChangeAck,
)
from bft.protocol.parameters import MS, Parameters
from bft.protocol.quorum import Quorums
from bft.protocol.rejections import Rejection
from bft.protocol.voting import ClockLead, Obstacle, is_clock_wrong

_AHEAD_WAIT_MIN_NS = 10 * MS  # the minimum interval between checks of a proposal that waits for a stopped clock
_DIFFERENCES_REPORTED = 4  # how many differing keys are reported after replacing a wrong state


class _Verdict(Enum):
    """What a backup does with a proposal that it does not reject."""

    VOTE = auto()
    ACCEPT_WITHOUT_VOTE = auto()  # the PREPARE follows once `Replica._may_vote` allows it
    WAIT_FOR_CLOCK = auto()  # judge it again when enough time has passed for its reading
    WAIT_FOR_STATE = auto()  # judge it again at the next STATUS


class Replica:
    """A PBFT replica that performs no I/O, so the same object runs in production, in the simulator and in scripts.

    A hostile message results in a ``Rejected`` effect, never in an exception.  ``InvariantViolated`` indicates a bug in
    the core.
    """

    def __init__(
        self,
        *,
        id: ReplicaId,  # noqa: A002 - the paper's word
        parameters: Parameters,
        signer: Signer,
        executor: Executor,
        state: TransferableState,
        wal: WrittenBatches | None = None,
    ) -> None:
        self._context = context = ReplicaContext(id, parameters, signer)
        self._current = current = CurrentView(parameters.begins.view)
        self._executor = executor
        self._state = state
        self._held = HeldBatches(parameters, wal or Unwritten())
        self._early = EarlyMessages(parameters)
        self._ahead = EarlyMessages(parameters)  # proposals with a clock reading that is not acceptable yet
        self._ahead_due_ns: int | None = None  # monotonic: when to check those proposals again
        self._execution = Execution(parameters, executor)
        self._replacement = StateReplacement(parameters)
        self._pending = PendingRequests(context, current, executor, self._replacement)
        self._clock = AgreedClock(context, self._execution)
        self._ordering = Ordering(context, current, self._held)
        self._early_replies = EarlyReplies(context, current, self._ordering.log, self._execution)
        self._checkpoints = Checkpoints(context)
        self._view_changes = ViewChanges(context, current, self._held)
        self._suspicion = Suspicion(context, current, self._pending)
        self._terms = Terms(
            context, current, pending=self._pending, suspicion=self._suspicion, view_changes=self._view_changes
        )
        self._complaints = Complaints(context, current, self._view_changes, self._reason_to_complain)
        self._unreachable: set[ReplicaId] = set()  # the peers whose processes seem to have ended
        self._equivocation = EquivocationDetector(context)
        self._catch_up = CatchUp(context, state.fetch)
        self._state_server = StateServer(context, state.checkpoints)
        self._retransmission = Retransmission(
            context,
            current,
            ordering=self._ordering,
            execution=self._execution,
            checkpoints=self._checkpoints,
            view_changes=self._view_changes,
        )
        self._amnesia = AmnesiaGuard(
            context,
            current,
            ordering=self._ordering,
            execution=self._execution,
            checkpoints=self._checkpoints,
            equivocation=self._equivocation,
        )
        self._amnesiac_helper = AmnesiacHelper(context, current)
        self._straggler_helper = StragglerHelper(context, current, view_changes=self._view_changes)
        self._requested_view_change: RequestedViewChange | None = None  # for a peer that cannot rejoin alone
        self._leadership_transfer = LeadershipTransfer(
            context,
            current,
            pending=self._pending.pool,
            ordering=self._ordering,
            execution=self._execution,
            checkpoints=self._checkpoints,
            view_changes=self._view_changes,
        )
        self._empty_batches = EmptyBatches(
            context,
            current,
            ordering=self._ordering,
            execution=self._execution,
            clock=self._clock,
            disk=self._pending.disk,
            amnesia=self._amnesia,
            amnesiac_helper=self._amnesiac_helper,
            leadership_transfer=self._leadership_transfer,
        )
        self._recovery = Recovery(
            context,
            current,
            held=self._held,
            ordering=self._ordering,
            execution=self._execution,
            checkpoints=self._checkpoints,
            view_changes=self._view_changes,
            equivocation=self._equivocation,
            amnesia=self._amnesia,
            replacement=self._replacement,
        )
        self._voters = Voters(context)
        self._resignation = Resignation(
            context,
            current,
            executor=executor,
            catch_up=self._catch_up,
            replacement=self._replacement,
            voters=self._voters,
        )
        self._was_planned = False  # whether the last primary had served its term when its view ended
        self._deadlines = Deadlines()
        self._is_settled = True  # whether everything that has become possible has been done
        # When a gap closes, a whole window of batches becomes executable.  Without a limit, the effects of one step
        # would hold all of them together with their outcomes.
        self._step_bytes_max = step_bytes_max(parameters)
        self._step_room_bytes = 0  # once this is negative, the current step executes no further batch
        self._fetched_until: Seq = 0  # the last batch of the last answer to FETCH-BATCHES
        self._status_due_ns = 0  # monotonic
        self._executed_at_last_status: Seq = -1
        self._handlers: dict[type, Callable[..., None]] = {
            Request: self._pending.on_relay,
            Proposal: self._on_proposal,
            Prepare: self._on_prepare,
            Commit: self._on_commit,
            Checkpoint: self._on_checkpoint,
            ViewChange: self._on_view_change,
            ViewChangeAck: self._on_view_change_ack,
            NewView: self._on_new_view,
            Evidence: self._on_evidence,
            Status: self._on_status,
            Complaint: self._complaints.on_complaint,
            FetchBatches: self._retransmission.on_fetch_batches,
            Batches: self._on_batches,
            FetchBodies: self._retransmission.on_fetch_bodies,
            Bodies: self._on_bodies,
            StableCheckpoint: self._on_stable_checkpoint,
            FetchState: self._state_server.on_fetch_state,
            StateChunk: self._on_state_chunk,
            QueryStable: self._on_query_stable,
            ReplyStable: self._on_reply_stable,
        }

    # --- handling events: `step` for a single event; `absorb` for each of several events, followed by `settle`

    def step(self, event: Event, now: Instant) -> list[Effect]:
        """Handle one event and return its effects, in order."""
        out = self._begin(now)
        if not self._replacement.must_stop:
            self._consume(event)
            self._settle()
        return out

    def absorb(self, event: Event, now: Instant) -> list[Effect]:
        """Handle one of several events that arrived together, and return its effects, in order.

        Unlike ``step``, this only consumes the event and executes any committed batches.  You must call ``settle``
        after the last event.  It changes the view if necessary, proposes the requests from all the events as one batch,
        and arms the timers.
        """
        out = self._begin(now)
        if not self._replacement.must_stop:
            self._consume(event)
            has_effect = len(out) > 1 or (out and out[0] is not effects.USEFUL)
            while has_effect and self._execute_next():  # without an effect, nothing committed
                pass
            # A vote without an effect can only prove a replica faulty, or release a withheld vote.
            may_matter = self._context.guilty.replicas or self._ordering.withholds_votes
            if has_effect or not _is_vote(event) or may_matter:
                self._is_settled = False
        return out

    def settle(self, now: Instant) -> list[Effect]:
        """Finish a round of absorbed events and return the remaining effects."""
        if self._is_settled or self._replacement.must_stop:
            return []
        out = self._begin(now)
        self._settle()
        return out

    def note_execution(self, took_ns: int) -> None:
        """Note how long the latest step took, if it executed a batch."""
        self._pending.speed.on_measured(took_ns)

    def _begin(self, now: Instant) -> list[Effect]:
        """Begin a step.  Batches are evicted only here, once the shell has received the earlier steps' records."""
        self._step_room_bytes = self._step_bytes_max
        if self._held.is_full:
            self._held.evict(self._held_batches(), last_executed=self.last_executed, stable=self.stable.seq)
            self._trim_executed_batches()
        return self._context.begin(now)

    def _held_batches(self) -> list[HeldBatch]:
        held = (*self._ordering.log.bodies, *self._execution.executed_batches, *self._view_changes.fetched.values())
        return list(dict.fromkeys(held))

    def _consume(self, event: Event) -> None:
        self._discount_pause()
        if type(event) is Received:
            self._clock.on_event(event.sender)
            self._on_message(event.sender, event.message)
            return
        self._clock.on_event(None)
        if type(event) is ClientRequest:
            self._pending.on_request(event.request, event.tenant, event.name, is_administrator=event.is_administrator)
        else:
            self._on_local_event(event)

    def _on_local_event(self, event: Event) -> None:  # noqa: C901 (one case for each event)
        match event:
            case ClientGone(client, tenant):
                self._pending.pool.drop_queued(tenant, client)
                self._pending.deferred.drop_client(tenant, client)
            case Throttled(tenants):
                self._pending.on_throttled(tenants)
            case Tick(backlog_ns):
                self._on_tick(backlog_ns)
            case SnapshotSaved(seq):
                self._on_saved(seq)
            case DiskMeasured(use):
                self._on_disk_measured(use)
            case ClockCompared(is_wrong):
                self._resignation.is_clock_wrong = is_wrong
            case StateDamaged():
                self._begin_replacement(self.stable.root)
            case TransferLeadership():
                self._leadership_transfer.begin()
            case ReleaseCheckpoint(root):
                self._checkpoints.release(root)
                self._vote_for_checkpoints()
            case Unreachable(peer):
                self._unreachable.add(peer)
            case Connected(peer):
                self._unreachable.discard(peer)
                self._view_changes.acks.on_connected(peer)
                self._retransmission.on_connected(peer)
                self._amnesia.on_connected(peer)
            case Start(nonce, amnesiac):
                self._amnesia.begin(nonce, amnesiac=amnesiac)
                self._on_start()

    def _settle(self) -> None:
        """Do everything that has become possible, then arm the timers."""
        self._change_view()
        while self._execute_next() or self._propose_next() or self._ordering.release_votes(self._may_vote):
            pass
        self._follow_timeouts()
        if not self._replacement.under_way:
            self._early_replies.send()
        # The last batch that these were waiting for may have just been executed.
        is_transfer_due = self._resignation.is_due or self._leadership_transfer.is_due
        if is_transfer_due or self._requested_view_change or self._terms.reason_to_complain:
            self._change_view()
        self._arm_timers()
        self._is_settled = True

    def _on_message(self, sender: ReplicaId, message: PeerMessage) -> None:
        inner = message.message if isinstance(message, Authenticated) else message
        handler = self._handlers.get(type(inner))
        if sender == self._context.id:
            self._context.reject(sender, message, Rejection.OWN_STATEMENT)
        elif handler is None:
            self._context.reject(sender, message, Rejection.NOT_WANTED)
        else:
            handler(sender, message)
        for evidence in self._equivocation.observe(message, sender):
            self._context.convict(evidence)

    # --- the normal case: request, pre-prepare, prepare, commit (OSDI'99 §4.2)

    def _propose_next(self) -> bool:
        """Propose the next batch if this replica is the primary and has enough to propose, and return whether it did.

        A batch contains pending requests and any evidence that is not recorded yet.  It may also be empty (see
        `EmptyBatches`).
        """
        if not self._may_propose():
            return False
        proofs = self._ordering.unrecorded(last_executed=self.last_executed, convictions=self._executor.convictions)
        if not self._is_in_pipeline(self._ordering.next_seq):
            return not proofs and self._pad_ahead()
        if not (self._is_worth_a_batch() or proofs or self._empty_batches.primary_needs_one()):
            return False
        batch = self._next_batch(proofs)
        if batch.is_empty and not self._empty_batches.primary_needs_one():
            return False
        self._empty_batches.on_accepted(self._ordering.next_seq, batch)
        self._ordering.propose(batch)
        return True

    def _pad_ahead(self) -> bool:
        """Propose an empty batch beyond the pipeline, unless a request is waiting for the pipeline to drain."""
        if self._pending.batcher.ready_count(self._context.now_ns):
            return False
        self._ordering.propose(Batch(self._context.wall_ns, (), (), self._clock.propose_ns()))
        return True

    def _is_in_pipeline(self, seq: Seq) -> bool:
        return seq <= self.last_executed + self._context.parameters.pipeline_depth

    def _may_propose(self) -> bool:  # noqa: PLR0911 (guards)
        """Return whether every rule allows a PRE-PREPARE for the next sequence number now."""
        if not (self._current.active and self._ordering.is_primary):
            return False
        # One of our proposals may have been lost.  A second one for that sequence number would convict us.
        if self._context.recovering or self._ordering.late_votes.in_doubt:
            return False
        # We have fetched batches that we never proposed, so the others have left this view.
        if self._ordering.next_seq <= self.last_executed:
            return False
        # The next primary takes over once the batches in flight have committed.
        if self._leadership_transfer.has_closed:
            return False
        # We are about to leave the view, because we cannot lead.
        if self._resignation.is_due:
            return False
        # No replica executes a batch after the last one of the epoch.
        if self._execution.is_over:
            return False
        if not self._has_work():
            return False
        # Backups vote only within the pipeline, except for padding, and only between the watermarks.
        if not (self._is_in_pipeline(self._ordering.next_seq) or self._empty_batches.primary_pads_ahead()):
            return False
        if not self._ordering.has_capacity(last_executed=self.last_executed):
            return False
        # Our reading of the agreed clock may be far behind, and the cluster would lose that time.
        if self._clock.is_learning or self._lacks_state:
            return False
        # A PRE-PREPARE is a vote too, so its reading must not be able to end a lease early.
        return self._clock.is_safe(self._clock.propose_ns(), self._ordering.next_seq)

    def _has_work(self) -> bool:
        """Return whether there may be anything to propose.  This is cheaper than assembling a batch."""
        if self._pending.pool.queues or self._pending.batcher.has_relays or self._context.guilty.replicas:
            return True
        return self._empty_batches.primary_needs_one()

    def _is_worth_a_batch(self) -> bool:
        count = self._pending.batcher.ready_count(self._context.now_ns)
        return count > 0 and self._ordering.is_worth_a_batch(count, last_executed=self.last_executed)

    def _next_batch(self, proofs: tuple[Evidence, ...]) -> Batch:
        reading_ns = self._clock.propose_ns()
        bytes_max = self._ordering.bytes_allowed(last_executed=self.last_executed)
        requests = self._pending.take(bytes_max, written_max=self._written_max())
        return Batch(self._context.wall_ns, requests, proofs, reading_ns)

    def _written_max(self) -> float:
        """Return how many bytes the queued requests in the next batch may write to disk.

        While disk space is tight, the queues wait for the batch in flight and for a checkpoint that frees space.
        """
        if not self.disk.is_tight:
            return math.inf
        following = self._ordering.next_seq
        return 0 if following > self.last_executed + 1 or self._execution.frees_space(following) else TRANSIENT_BYTES

    def _on_proposal(self, sender: ReplicaId, proposal: Proposal) -> None:
        """Handle the primary's PRE-PREPARE and batch."""
        header = proposal.header.message
        if sender != header.replica or sender != self._context.quorums.primary(header.view):
            self._context.reject(sender, proposal, Rejection.NOT_PRIMARY)
            return
        if not self._is_current(sender, proposal, view=header.view, seq=header.seq):
            return
        if proof := self._ordering.contradiction_with(proposal.header):
            self._context.accuse(sender, proposal, proof)
            return
        verdict = self._judge_proposal(header, proposal.batch)
        if isinstance(verdict, Rejection):
            self._context.reject(sender, proposal, verdict)
        elif verdict is _Verdict.WAIT_FOR_CLOCK:
            self._wait_for_clock(sender, proposal)
        elif verdict is _Verdict.WAIT_FOR_STATE:
            self._ahead.keep(sender, proposal)
        else:
            self._accept_proposal(proposal, may_vote=verdict is _Verdict.VOTE)

    def _judge_proposal(self, header: PrePrepare, batch: Batch) -> _Verdict | Rejection:  # noqa: PLR0911 (guards)
        """Decide what to do with a proposal that contradicts no earlier one.  This changes nothing.

        Sessions and permissions are not checked here but during execution, because the primary saw an earlier state.
        """
        parameters = self._context.parameters
        if self._ordering.has_accepted(header.seq):
            return Rejection.DUPLICATE
        if batch.digest != header.digest:
            return Rejection.WRONG_DIGEST
        # An upgrade needs a quorum that supports it.  In a later state, the same request may no longer be an upgrade.
        commands = [each.message for each in batch.requests if each.message.kind not in SERVICE_KINDS]
        if Upgrade.UNKNOWN_VERSION in map(self._executor.upgrade_in, commands):
            return _Verdict.WAIT_FOR_STATE
        # The NEW-VIEW has proposed the batch again.  It may have committed, so it keeps its content and its time.
        if not self._ordering.is_open(header.seq):
            return _Verdict.VOTE
        # Only a NEW-VIEW may propose the null batch, and the size of a batch bounds the time to execute it.
        if batch.digest == NULL_DIGEST or len(batch.requests) > parameters.batch_requests_max:
            return Rejection.BAD_BATCH
        # A faulty primary could keep an idle cluster writing for ever, with empty batches or with old evidence.
        if not (self._has_purpose(header.seq, batch) or self._amnesiac_helper.tolerates_batch(header.replica)):
            return Rejection.BAD_BATCH
        if batch.evidence and not self._ordering.is_new_evidence(batch, header.seq, self._executor.convictions):
            return Rejection.BAD_BATCH
        # Certificates and registrations are checked against the batch's wall clock time.
        if abs(batch.time_ns - self._context.wall_ns) > parameters.clock_bound_ns:
            return Rejection.CLOCK
        # A reading that is ahead would end leases early.  Without the state, `_may_vote` leaves that check to others.
        if not (self._lacks_state or self._clock.accepts(batch.clock_ns)):
            return _Verdict.WAIT_FOR_CLOCK if self._clock.wait_ns(batch.clock_ns) else Rejection.AHEAD
        return _Verdict.VOTE if self._may_vote(header.seq, batch) else _Verdict.ACCEPT_WITHOUT_VOTE

    def _has_purpose(self, seq: Seq, batch: Batch) -> bool:
        """Return whether a batch has content, or this backup knows why an empty one is needed."""
        return not batch.is_empty or self._empty_batches.backup_expects(seq, batch)

    def _wait_for_clock(self, sender: ReplicaId, proposal: Proposal) -> None:
        self._ahead.keep(sender, proposal)
        due_ns = self._context.now_ns + max(self._clock.wait_ns(proposal.batch.clock_ns), _AHEAD_WAIT_MIN_NS)
        self._ahead_due_ns = min(due_ns, self._ahead_due_ns or due_ns)

    def _accept_proposal(self, proposal: Proposal, *, may_vote: bool) -> None:
        """Record a proposal, and tell the parts that watch the primary's conduct."""
        header = proposal.header.message
        batch = proposal.batch
        if not self._has_purpose(header.seq, batch):
            self._amnesiac_helper.note_unasked(header.replica)
        if self._ordering.is_open(header.seq) and not self._lacks_state:
            self._clock.on_proposal(batch.clock_ns)
        self._empty_batches.on_accepted(header.seq, batch)
        self._ordering.accept(proposal, may_vote=may_vote)

    def _may_vote(self, seq: Seq, batch: Batch | HeldBatch) -> bool:
        """Return whether a backup may vote for a fresh batch now: it must be near execution and have a safe reading.

        Without this rule, a faulty primary could leave behind a whole window of prepared, expensive batches, which the
        next view would have to execute first.  A replica that is missing the state cannot check either condition, but
        its vote may be needed.  It votes after f + 1 others have, because at least one of those is correct.
        """
        if self._lacks_state:
            return self._ordering.count_votes(seq, batch.digest) >= self.quorums.weak
        is_near = self._is_in_pipeline(seq) or (batch.is_empty and self._empty_batches.may_be_ahead(seq))
        return is_near and self._clock.is_safe(batch.clock_ns, seq)

    @property
    def _lacks_state(self) -> bool:
        """Whether the replica has to fetch either a state or batches below its watermarks.

        A replica without the release in force can follow the others only by fetching their states.
        """
        return self._replacement.under_way or self.last_executed < self.stable.seq or not self._executor.may_execute

    def _on_prepare(self, sender: ReplicaId, vote: Authenticated[Prepare]) -> None:
        if self._is_current_vote(sender, vote):
            self._ordering.on_prepare(sender, vote)

    def _on_commit(self, sender: ReplicaId, vote: Authenticated[Commit]) -> None:
        if self._is_current_vote(sender, vote):
            self._ordering.on_commit(sender, vote)

    def _is_current_vote(self, sender: ReplicaId, vote: Authenticated[Prepare] | Authenticated[Commit]) -> bool:
        if vote.message.replica != sender:
            self._context.reject(sender, vote, Rejection.WRONG_SIGNER)
            return False
        return self._is_current(sender, vote, view=vote.message.view, seq=vote.message.seq)

    def _is_current(self, sender: ReplicaId, message: PeerMessage, *, view: View, seq: Seq) -> bool:
        """Return whether a message is for the current view and between the watermarks.

        An early message is stored for later, and a late one is rejected.
        """
        current = self._current
        log = self._ordering.log
        if view < current.view or seq <= log.low:
            self._context.reject(sender, message, Rejection.STALE)
            return False
        if view > current.view or not current.active or seq > log.high:
            self._early.keep(sender, message)
            return False
        return True

    def _release_ahead(self) -> None:
        """Check the proposals that were ahead of the clock again, now that time has passed."""
        self._ahead_due_ns = None
        for sender, message in self._ahead.release():
            self._on_message(sender, message)

    def _release_early(self) -> None:
        """Check the early messages again, now that the view or the watermarks have moved."""
        for sender, message in (*self._ahead.release(), *self._early.release()):
            self._on_message(sender, message)

    # --- execution and checkpoints (OSDI'99 §4.2, §4.3)

    def _execute_next(self) -> bool:
        """Execute the next batch if it has committed here and the current step has room for its effects."""
        committed = self._next_committed()
        if committed is None or self._step_room_bytes < 0:
            return False
        self._execute(committed)
        return True

    def _next_committed(self) -> CommittedBatch | None:
        """Return the batch to execute next, if there is one.

        A batch that was fetched, or was executed before the state was replaced, is found among the executed batches.
        """
        seq = self._executor.last_executed + 1
        committed = self._execution.executed_batches.get(seq) or self._ordering.certified(seq)
        if committed is None or self._replacement.under_way or not self._execution.can_continue:
            return None
        return None if self._catch_up.transferring else committed  # execution must not pass the transfer's target

    def _execute(self, committed: CommittedBatch) -> None:
        """Execute a batch, answer the clients, and take a checkpoint when due."""
        seq = committed.batch.seq
        view = committed.commits[0].message.view
        batch, executed = self._execution.execute(committed, with_disk_costs=self.disk.is_low)
        outcomes = (*executed.outcomes, *filter(None, executed.answers.values()))
        self._step_room_bytes -= committed.batch.footprint + sum(map(footprint.of_outcome, outcomes))
        self._empty_batches.on_executed(executed)
        self._pending.answer(executed, seq)
        self._early_replies.on_executed(batch, executed)
        age_ns = self._ordering.age_ns(seq)
        waited_ns = self._pending.longest_wait_ns(executed)
        seen_ns = self._context.now_ns - max(age_ns, waited_ns)
        self._terms.on_executed(executed, waited_ns)
        self._pending.on_executed(batch, executed)
        self._ordering.on_executed(batch)
        self._clock.on_executed(batch)
        self._context.note(effects.Executed(seq, view, batch, executed.operations, seen_ns, age_ns, executed.surpluses))
        for accused in executed.convicted:
            self._context.note(effects.Convicted(accused, seq))
        if seq % self._context.parameters.checkpoint_interval == 0:
            self._take_checkpoint(seq)  # may release early proposals, so every part must know of the batch by now
        if seq == self._fetched_until and self._catch_up.behind(seq):
            self._catch_up.ask_batches(seq, state_at=self.stable.seq)

    def _take_checkpoint(self, seq: Seq) -> None:
        self._checkpoints.take(seq, self._executor.checkpoint())
        self._replace_state_if_diverged()
        self._trim_executed_batches()
        self._state_server.release(min(seq, self.stable.seq))
        self._check_stable(seq)

    def _trim_executed_batches(self) -> None:
        self._execution.executed_batches.trim(self.stable.seq, settled=self._catch_up.executed_by_all)

    def _on_checkpoint(self, sender: ReplicaId, vote: Authenticated[Checkpoint]) -> None:
        if vote.message.replica != sender:
            self._context.reject(sender, vote, Rejection.WRONG_SIGNER)
            return
        if self._checkpoints.on_checkpoint(sender, vote):
            self._check_stable(vote.message.seq)
        if self._checkpoints.differs(vote.message):
            self._catch_up.compare_batches(sender, vote.message.seq)

    def _check_stable(self, seq: Seq) -> None:
        certificate = self._checkpoints.newly_stable(seq)
        if certificate is not None:
            self._on_stable(certificate)

    def _on_stable_checkpoint(self, sender: ReplicaId, message: StableCheckpoint) -> None:
        """Handle a certificate that a peer has sent because this replica appears to be missing it."""
        certificate = message.certificate
        if certificate.seq <= self.stable.seq:
            self._context.reject(sender, message, Rejection.STALE)
        elif not self._proves_stable(certificate):
            self._context.reject(sender, message, Rejection.BAD_CERTIFICATE)
        else:
            self._on_stable(certificate)

    def _proves_stable(self, certificate: CheckpointCertificate) -> bool:
        on_boundary = certificate.seq % self._context.parameters.checkpoint_interval == 0
        return on_boundary and self._context.quorums.proves_stable(certificate)

    def _on_stable(self, certificate: CheckpointCertificate) -> None:
        """Adopt a proven stable checkpoint, and handle the early messages that are now between the watermarks."""
        self._adopt_stable(certificate)
        self._release_early()
        self._vote_for_checkpoints()

    def _adopt_stable(self, certificate: CheckpointCertificate) -> None:
        """Move the watermarks, even if the replica has not executed that far.  Catch-up fetches the missing batches."""
        if not self._checkpoints.adopt(certificate):
            return
        self._ordering.advance(certificate.seq)
        self._terms.on_stable()
        self._catch_up.note_stable(certificate)
        self._trim_executed_batches()
        self._state_server.release(certificate.seq)
        self._truncate_wal()
        self._replace_state_if_diverged()

    def _on_saved(self, seq: Seq) -> None:
        self._checkpoints.saved(seq)
        self._leadership_transfer.on_saved(seq)
        self._vote_for_checkpoints()
        self._truncate_wal()

    def _vote_for_checkpoints(self) -> None:
        """Cast the checkpoint votes that had to wait."""
        if self._context.recovering:
            return
        for voted in self._checkpoints.resume_signing():
            self._check_stable(voted)

    def _truncate_wal(self) -> None:
        seq = self._checkpoints.truncatable()
        if seq is not None:
            self._context.note(effects.TruncateWal(seq))

    # --- the view change (OSDI'99 §4.4)

    def _reason_to_complain(self) -> ViewChangeCause | None:
        """Return this replica's own reason to end the view now, if it has one (see `Complaints`)."""
        if self.primary in self._unreachable:
            return ViewChangeCause.UNREACHABLE_PRIMARY
        if self._amnesiac_helper.is_help_missing:
            return ViewChangeCause.LOST_DISK
        if self.active and self._clock.is_held_back:
            return ViewChangeCause.CLOCK_HELD_BACK
        return self._terms.reason_to_complain

    def _leave_view_if_due(self) -> None:
        """Leave the view if there is a reason to.  All reasons are listed here, and the first that applies is used."""
        view = self._current.view
        guilty = self._context.guilty.replicas
        requested = self._requested_view_change
        self._requested_view_change = None
        if guilty and self.primary in guilty and not self._context.recovering:
            self._leave_view(ViewChangeCause.EQUIVOCATION, after=view)
        elif self._ordering.late_votes.in_doubt and self._ordering.is_primary and not self._context.recovering:
            self._leave_view(ViewChangeCause.PRIMARY_CRASHED, after=view)
        elif cause := self._suspicion.timed_out:  # while waiting for a request, a NEW-VIEW or an empty batch
            self._leave_view(cause, after=view)
        elif requested is not None:  # a peer cannot rejoin without help
            if requested.passed_on is not None:
                self._context.broadcast(requested.passed_on)
            self._leave_view(requested.cause, after=requested.after)
        elif self._resignation.is_due:
            self._resignation.on_resigned()
            self._leave_view(ViewChangeCause.CANNOT_LEAD, after=view)
        elif self._leadership_transfer.is_due:
            self._leave_view(ViewChangeCause.LEADERSHIP_TRANSFER, after=self._leadership_transfer.hand_over())
        elif higher := self._view_changes.view_to_join():  # f + 1 replicas are in higher views (never view 0)
            self._follow(ViewChangeCause.JOINED, after=higher - 1)
        elif primary_vote := self._view_changes.primary_left():
            self._context.broadcast(primary_vote)
            self._follow(ViewChangeCause.PRIMARY_LEFT, after=self._view_changes.skipped_by(primary_vote.message))
        # This comes last, because a VIEW-CHANGE revives old complaints, which are then not the true cause.
        elif cause := self._complaints.cause_to_leave:
            self._leave_view(cause, after=view)

    def _follow(self, cause: ViewChangeCause, *, after: View) -> None:
        """Follow peers out of the view.  If they have only seen a quorum of complaints first, those are the cause."""
        if after == self.view and self._complaints.has_recent_quorum:
            cause = self._complaints.cause_to_leave or cause
        self._leave_view(cause, after=after)

    def _leave_view(self, cause: ViewChangeCause, *, after: View) -> None:
        """Send the VIEW-CHANGE for the first view above ``after`` whose primary has not been proven faulty.

        A recovering replica follows its peers instead, unless none of its earlier statements can be in that view.
        """
        view = self._view_changes.next_view(after)
        if self._context.recovering:
            if not self._amnesia.amnesiac or not self._amnesia.may_sign(view=view, active=True):
                return
            self._amnesia.resume_signing()
        self._amnesia.leave_view()
        self._suspicion.leave_view(is_agreed=self._complaints.cause is not None)
        self._end_term(cause)
        self._view_changes.leave(view, cause, self.stable, self._ordering.prepared_certificates())
        self._ordering.leave_view()
        self._vote_for_checkpoints()  # an amnesiac may have just resumed signing

    def _end_term(self, cause: ViewChangeCause) -> None:
        if self.active:
            self._was_planned = self._terms.has_served and not cause.is_failure
            self._voters.leave_view(self.view, is_planned=self._was_planned)
        self._terms.end()
        self._resignation.on_view_ending()

    def _change_view(self) -> None:
        """Leave the view if there is a reason to and, as the next primary, begin the new view once that is possible."""
        if self._context.recovering and self._amnesia.may_sign(view=self.view, active=self.active):
            self._recovery.resume_signing()
            self._vote_for_checkpoints()
            self._restart_wait()  # the primary may have been waiting for the withheld votes
        self._complaints.complain_if_due()
        self._leave_view_if_due()
        if self._current.active:
            return
        if self._view_changes.has_quorum:
            self._suspicion.expect_new_view()
            self._terms.expect_primary()
        asked = self._view_changes.missing
        new_view = self._view_changes.make_new_view(self._has_body)
        if new_view is not None:
            self._retransmission.announce(new_view)
            self._enter_view(new_view)
            return
        self._view_changes.acknowledge()
        if not set(self._view_changes.missing) <= set(asked):
            self._retransmission.fetch_bodies()

    def _on_view_change(self, sender: ReplicaId, vote: Authenticated[ViewChange]) -> None:
        self._view_changes.on_view_change(sender, vote)
        self._straggler_helper.on_passed_on(sender, vote.message)

    def _on_view_change_ack(self, sender: ReplicaId, ack: ViewChangeAck) -> None:
        self._view_changes.on_ack(sender, ack)
        self._retransmission.on_ack(sender)

    def _on_new_view(self, sender: ReplicaId, new_view: Authenticated[NewView]) -> None:
        if self._view_changes.accepts_new_view(sender, new_view):
            self._enter_view(new_view)

    def _enter_view(self, new_view: Authenticated[NewView]) -> None:
        """Begin the view of a valid NEW-VIEW by adopting its headers and then handling the early messages."""
        message = new_view.message
        # This must also come first in the WAL, so that a replay moves the watermarks before it restores the headers.
        self._adopt_stable(starting_checkpoint([v.message for v in message.view_changes]))
        self._amnesia.leave_view()
        self._requested_view_change = None  # granted earlier in this round, for a view that is over now
        self._suspicion.enter_view()
        self._clock.enter_view(max([header.message.seq for header in message.pre_prepares], default=0))
        if message.view != self.view:  # the replica has missed the view change
            self._end_term(ViewChangeCause.JOINED)
        self._view_changes.enter(new_view)
        self._terms.begin()
        self._resignation.on_view_entered()
        announce_view(self._context, message.view)
        self._equivocation.keep(message)
        self._ordering.leave_view()
        bodies = self._view_changes.take_bodies()
        again = self._committed_batches_of(message)
        if self._ordering.is_primary:
            self._clock.lead(again)
        self._pending.enter_view(keeps_upgrade=self._was_planned)
        self._ordering.enter_view(message.pre_prepares, (*bodies, *again), last_executed=self.last_executed)
        self._add_unfinished()
        self._retransmission.fetch_bodies()
        self._release_early()
        self._vote_for_checkpoints()  # the NEW-VIEW may have moved the high watermark

    def _committed_batches_of(self, new_view: NewView) -> list[HeldBatch]:
        """Return the batches that the NEW-VIEW proposes again and that this replica knows to have committed.

        A view keeps every batch that committed in an earlier view.  However, a lagging replica may have fetched a batch
        that committed in a later view, or in this view following a different NEW-VIEW from a faulty primary.  The
        header may then refer to a different batch.  That batch cannot commit, so the replica is as safe as if the
        NEW-VIEW had arrived before the fetched batch.
        """
        batches = []
        for header in (each.message for each in new_view.pre_prepares):
            certified = self._execution.executed_batches.get(header.seq)
            if certified is None:
                continue
            if certified.batch.digest == header.digest:
                batches.append(certified.batch)
            else:
                invariant(
                    certified.commits[0].message.view >= new_view.view,
                    f"the NEW-VIEW for view {new_view.view} replaces the batch that committed at {header.seq}",
                )
        return batches

    def _add_unfinished(self) -> None:
        """Keep the primary from proposing requests again that are in an unexecuted batch of the current view."""
        if not self._ordering.is_primary:
            return
        for slot in self._ordering.unfinished(last_executed=self.last_executed):
            if slot.batch is not None:
                self._pending.batcher.on_proposed(slot.batch.request_ids())

    def _has_body(self, seq: Seq, digest: Digest) -> bool:
        executed = self._execution.executed_batches.get(seq)
        return self._ordering.has_body(seq, digest) or (executed is not None and executed.batch.digest == digest)

    def _on_bodies(self, sender: ReplicaId, message: Bodies) -> None:
        """Handle fetched batches, and immediately ask for more if any of them completes a re-proposal."""
        wanted = False
        for batch in message.batches:
            if self._ordering.on_body(batch) or self._view_changes.on_body(batch):
                wanted = True
            else:
                self._context.reject(sender, message, Rejection.NOT_WANTED)
        if wanted:
            self._retransmission.fetch_bodies()
            self._release_early()

    def _on_evidence(self, sender: ReplicaId, evidence: Evidence) -> None:
        """Handle a peer's proof that a replica is faulty."""
        if not proves(evidence, self.quorums, self._context.parameters):
            self._context.reject(sender, evidence, Rejection.NOT_EVIDENCE)
        elif self._context.guilty.holds(evidence.accused):
            self._context.reject(sender, evidence, Rejection.DUPLICATE)
        else:
            self._context.convict(evidence)

    # --- restart

    def recover(self, records: Iterable[Record], snapshot: CheckpointCertificate, *, is_lost: bool = False) -> None:
        """Restore the replica from a snapshot and the WAL records written since.  Call this before ``Start``.

        The state must already contain the snapshot.  A snapshot from an earlier epoch is used only as a base for state
        transfer.  If ``is_lost`` is true, the state is empty, and ``Start`` must be followed by ``StateDamaged``.
        An executor that has resumed from a pause keeps its state, and executes only the later batches.

        Raises InvariantViolated if the snapshot and the WAL cannot belong together.
        """
        self._recovery.restore(records, snapshot, self._state.checkpoints, is_lost=is_lost)

    def last_record(self) -> Record:
        """Return the record to write last, after all others, at a clean shutdown.  No event may follow this call."""
        return self._ordering.late_votes.last_record()

    def _on_start(self) -> None:
        self._clock.on_state()
        self._suspicion.enter_view()
        if self.active:
            self._terms.begin()
        self._add_unfinished()
        for seq, root in self._recovery.passed_in_replay:  # the vote may have been lost with the WAL's torn tail
            self._checkpoints.take(seq, root)
            self._state_server.release(min(seq, self.stable.seq))
            self._check_stable(seq)
        self._truncate_wal()
        self._replace_state_if_diverged()
        self._on_status_timeout()

    def _on_query_stable(self, sender: ReplicaId, query: QueryStable) -> None:
        """Answer a restarted peer's query for its earlier statements.

        An amnesiac also needs batches and a later view.
        """
        if not self._amnesia.answer(sender, query) or self._context.recovering:
            return
        if query.nonce:
            self._retransmission.on_restart(sender)
            # The peer could not measure the time while it was down, and it may be the primary.
            self._context.send(sender, self._status())
        self._amnesiac_helper.on_query(sender, query, stable=self.stable.seq, is_calm=not self.are_timeouts_doubled)
        self._requested_view_change = self._requested_view_change or self._amnesiac_helper.view_wanted(
            sender,
            query,
            stable=self.stable.seq,
            last_executed=self.last_executed,
            others_in=self._view_changes.highest_besides(sender),
        )

    def _on_reply_stable(self, sender: ReplicaId, reply: ReplyStable) -> None:
        """Handle a peer's answer containing the statements that this replica signed before its restart."""
        if not self._proves_stable(reply.stable):
            self._context.reject(sender, reply, Rejection.BAD_CERTIFICATE)
        elif self._amnesia.on_reply(sender, reply):
            self._on_stable(reply.stable)

    # --- catch-up, and the replacement of a wrong state

    def _catch_up_now(self) -> None:
        """Ask for certified batches if a peer has them, and otherwise for the state at the stable checkpoint."""
        can_execute = self._executor.may_execute and not self._replacement.under_way
        asked = can_execute and self._catch_up.ask_batches(self.last_executed, state_at=self.stable.seq)
        if not asked and self.stable.seq > self.last_executed:
            if self._replacement.under_way:
                self._catch_up.begin_replacement(self.stable)
            else:
                self._catch_up.begin(self.stable)
            self._finish_transfer()

    def _on_batches(self, sender: ReplicaId, message: Batches) -> None:
        if self._catch_up.transferring:
            self._context.reject(sender, message, Rejection.NOT_WANTED)
            return
        # Stop at the high watermark.  Otherwise a peer that withholds the certificates could make the WAL and the
        # checkpoints grow without limit.
        high = self._ordering.log.high
        proven = [each for each in self._catch_up.on_batches(sender, message, self.last_executed) if each.seq <= high]
        if not proven or self._replacement.under_way or not self._execution.can_continue:
            return
        for certified in proven:
            if self._execution.executed_batches.get(certified.seq) is None:
                if certified.seq > self._checkpoints.truncated:
                    self._context.persist(effects.Fetched(certified))
                held = self._held.hold(certified.seq, certified.batch)
                self._execution.executed_batches.add(CommittedBatch(held, certified.commits))
        self._fetched_until = proven[-1].seq
        while self._execute_next():
            pass

    def _on_state_chunk(self, sender: ReplicaId, message: StateChunk) -> None:
        self._catch_up.on_state_chunk(sender, message)
        self._retarget()

    def _retarget(self) -> None:
        self._catch_up.follow_checkpoints(self.stable, until=self._amnesia.until)
        self._catch_up.retarget(self.stable, executed=self.last_executed)
        self._finish_transfer()

    def _finish_transfer(self) -> None:
        """Adopt the fetched state if the state transfer is complete."""
        target = self._catch_up.finished()
        if target is None:
            return
        if target.seq > self.last_executed:  # otherwise the WAL leads there
            self._checkpoints.fetched(target.seq)
        if self._replacement.under_way:
            self._finish_replacement(target.seq)
        else:
            self._execution.adopt(target.seq)
        self._clock.on_state()
        self._checkpoints.take(target.seq, target.root)
        self._state_server.release(target.seq)
        self._pending.on_state()
        self._add_unfinished()
        self._context.guilty.note_recorded(self._executor.convictions)

    def _replace_state_if_diverged(self) -> None:
        """Start replacing the local state if it differs from the quorum's at a certified checkpoint."""
        roots = self._checkpoints.diverged()
        if roots is not None:
            self._begin_replacement(roots[0])

    def _begin_replacement(self, ours: Digest) -> None:
        """Start replacing the local state with the stable checkpoint's, or stop for good if that recently failed.

        Until the state has arrived, the replica still votes on the order of batches, which does not require the state.
        It does not execute, answer or certify anything.
        """
        if self._replacement.under_way:
            return
        self._checkpoints.withdraw_votes()
        if not self._replacement.begin(self.stable.seq):
            self._context.note(effects.CannotRepair(self.stable.seq, self._replacement.last))
            return
        held = self._catch_up.begin_replacement(self.stable)
        ours = held if ours == self.stable.root else ours
        self._context.note(effects.Diverged(self.stable.seq, ours, self.stable.root))
        self._finish_transfer()

    def _finish_replacement(self, seq: Seq) -> None:
        """Switch from the wrong local state to the fetched one.  The later batches are then executed again."""
        self._recovery.before_rollback()
        self._execution.replace(seq)
        found = self._state.fetch.differences(_DIFFERENCES_REPORTED)
        # At another checkpoint, the writes of the batches in between would differ as well.
        differences = tuple(effects.Difference(*each) for each in found) if seq == self._replacement.seq else ()
        self._context.note(effects.Repaired(seq, differences))
        self._replacement.done(seq)

    # --- timers

    def _follow_timeouts(self) -> None:
        """Apply the timeouts from the current state, whether it came from a batch, a restart or a state transfer.

        A running timer keeps its deadline.  Safety does not depend on timeouts, so a lagging replica may use old ones.
        """
        own = self._context.parameters
        agreed = self._executor.parameters
        request_ns = agreed.request_timeout_ns
        view_change_ns = agreed.view_change_timeout_ns
        if (request_ns, view_change_ns) != (own.request_timeout_ns, own.view_change_timeout_ns):
            self._context.parameters = replace(
                own, request_timeout_ns=request_ns, view_change_timeout_ns=view_change_ns
            )
            self._pending.on_new_timeouts()

    def _discount_pause(self) -> None:
        """Avoid blaming a peer if a timer is long overdue, which means that this process was paused."""
        due_ns = self._deadlines.earliest_ns
        overdue_ns = 0 if due_ns is None else self._context.now_ns - due_ns
        if overdue_ns > 2 * self._context.parameters.status_interval_ns:
            self._suspicion.on_pause()
            self._terms.excuse()

    def _restart_wait(self) -> None:
        """Restart the timers so that the primary is not blamed for any delay up to now."""
        self._pending.timers.restart()
        self._terms.excuse()

    def _schedule_requests(self) -> int | None:
        """Relay the requests that are due on a backup, and return when to check the pending requests again."""
        pending = self._pending
        if not (self._current.active and pending.pool.bytes) or self._ordering.is_primary:
            return None
        return pending.timers.advance(
            self._suspicion.request_timeout_ns,
            refusal=pending.refusal,
            proposed=lambda: self._ordering.proposed_requests(last_executed=self.last_executed),
        )

    def _arm_timers(self) -> None:
        schedule_ns = self._schedule_requests()
        soon_ns = self._context.now_ns + self._context.parameters.status_interval_ns
        if soon_ns < self._status_due_ns and self._is_waiting():
            self._status_due_ns = soon_ns
        self._deadlines.arm(
            self._context.now_ns,
            request_ns=self._suspicion.request_due_ns,
            new_view_ns=self._suspicion.new_view_due_ns,
            status_ns=self._status_due_ns,
            transfer_ns=self._catch_up.deadline_ns,
            schedule_ns=schedule_ns,
            empty_batch_ns=self._empty_batches.next_due_ns(),
            ahead_ns=self._ahead_due_ns,
            execute_ns=self._context.now_ns if self._step_room_bytes < 0 and self._next_committed() else None,
            acks_ns=self._retransmission.due_ns if self._current.active else self._view_changes.acks.due_ns,
            deferred_ns=self._pending.deferred.due_ns,
            term_ns=self._terms.due_ns(),
        )

    def _is_waiting(self) -> bool:
        """Return whether the replica is waiting for its peers, and should therefore send its STATUS more often."""
        if self._pending.pool or self._ordering.unfinished(last_executed=self.last_executed):
            return True
        return not self.active or self._catch_up.transferring or self._context.recovering

    def _on_tick(self, backlog_ns: int) -> None:
        now_ns = self._context.now_ns
        self._suspicion.on_backlog(backlog_ns)
        if self._suspicion.is_request_overdue:
            self._schedule_requests()  # drops the requests that no batch will execute
            # A replica that has restarted in a busy cluster may take a long time to get a few batches, and leaving the
            # view would isolate it for just as long.  Later on, a faulty primary may be the reason why it is behind.
            margin = 0 if self._recovery.is_returning else self._context.parameters.checkpoint_interval
            if self._catch_up.far_behind(self.last_executed, margin=margin):
                self._restart_wait()
        self._suspicion.on_tick()
        self._terms.on_tick(backlog_ns)
        self._leave_view_if_due()
        if self._deadlines.due(TimerKind.TRANSFER, now_ns):
            self._catch_up.on_timeout()
            self._retarget()
        if self._deadlines.due(TimerKind.AHEAD, now_ns):
            self._release_ahead()
        if self._deadlines.due(TimerKind.ACKS, now_ns):
            self._view_changes.reconsider()
            self._retransmission.on_timeout()
        if self._deadlines.due(TimerKind.DEFERRED, now_ns):
            self._pending.admit_deferred()
        if self._deadlines.due(TimerKind.STATUS, now_ns):
            self._on_status_timeout()

    def _on_status_timeout(self) -> None:
        """Broadcast STATUS, retransmit if nothing was executed since the last one, and catch up if necessary."""
        now_ns = self._context.now_ns
        parameters = self._context.parameters
        executed = self.last_executed
        behind = self._catch_up.behind(executed) or self.stable.seq > executed
        self._context.broadcast(self._status())
        self._complaints.complain_if_due(repeat=True)
        self._view_changes.acks.repeat()
        self._release_ahead()
        self._state_server.release_expired()
        self._amnesia.ask()
        self._view_changes.reconsider()
        self._retarget()
        is_stalled = executed == self._executed_at_last_status
        is_lagging = self._catch_up.check_lag(executed) or self._ordering.may_lack_votes(last_executed=executed)
        if is_stalled:
            self._retransmission.retransmit()
            self._pending.wait_for(() if self._ordering.is_primary else self._early_replies.owed())
        is_stuck = is_stalled and not behind and self._empty_batches.primary_awaits_votes()
        self._suspicion.on_status_timeout(is_stuck=is_stuck)
        if behind and (is_stalled or is_lagging) and not self._catch_up.transferring:
            self._catch_up_now()
        self._executed_at_last_status = executed
        if is_stalled:
            self._empty_batches.on_stalled()
        self._requested_view_change = self._requested_view_change or self._straggler_helper.view_wanted()
        busy = behind or self._pending.pool or self._early or self._ahead or self._retransmission.has_unfinished()
        interval_ns = parameters.status_interval_ns if busy else parameters.idle_status_interval_ns
        self._status_due_ns = now_ns + interval_ns

    def _status(self) -> Status:
        return self._retransmission.status(clock_ns=self._clock.report_ns(), disk=self.disk.own)

    def _on_disk_measured(self, use: DiskUse) -> None:
        """Tell the peers immediately if the free disk space has changed, because writes continue until they know."""
        reported = self.disk.own
        self._pending.on_disk_measured(use)
        if self.disk.own is not reported:
            self._context.broadcast(self._status())

    def _on_status(self, sender: ReplicaId, status: Status) -> None:
        """Handle a peer's report of its position."""
        self._clock.on_status(sender, status)
        self._pending.on_disk_report(sender, status.disk)
        self._catch_up.on_status(sender, status)
        self._state_server.on_status(status)
        self._straggler_helper.on_status(sender, status)
        self._leadership_transfer.on_status(sender, status)
        self._view_changes.acks.on_status(sender, status)
        self._retransmission.on_status(sender, status)
        self._voters.on_status(sender, status)
        self._resignation.on_status()

    # --- properties for the shell and observers

    @property
    def waiting_tenants(self) -> Container[Tenant]:
        """A live view of the tenants that have requests waiting to be executed."""
        return self._pending.pool.bytes_of.keys()

    def is_pending(self, request: Request) -> bool:
        """Return whether a client has already sent a request with this id, which is waiting to be executed."""
        return self._pending.pool.get(request.id) is not None

    @property
    def disk(self) -> DiskGuard:
        """The guard that tracks how much space is left on the cluster's disks."""
        return self._pending.disk

    @property
    def journal_guard(self) -> JournalGuard:
        """The guard that tracks which tenants have added too much to the journal."""
        return self._pending.journal

    @property
    def id(self) -> ReplicaId:
        return self._context.id

    @property
    def n(self) -> int:
        return self._context.quorums.n

    @property
    def quorums(self) -> Quorums:
        return self._context.quorums

    @property
    def view(self) -> View:
        return self._current.view

    @property
    def active(self) -> bool:
        """Whether the replica is in normal operation rather than in a view change."""
        return self._current.active

    @property
    def primary(self) -> ReplicaId:
        return self._context.quorums.primary(self._current.view)

    @property
    def complaint(self) -> ViewChangeCause | None:
        """Why the replica is complaining about the primary, or None if it is not."""
        return self._complaints.cause

    @property
    def blocks_shutdown(self) -> bool:
        """Whether stopping the replica now would make clients wait, because no other replica has taken over yet."""
        return self._leadership_transfer.blocks_shutdown

    @property
    def last_executed(self) -> Seq:
        return self._executor.last_executed

    @property
    def last_prepared(self) -> Seq:
        """The highest sequence number that the replica has executed, or prepared in any view.

        The watermarks may have moved past a prepared batch that has not been executed, so the result is never below
        the stable checkpoint.
        """
        executed = self.last_executed
        prepared = [slot.seq for slot in self._ordering.log.beyond(executed) if slot.prepared is not None]
        return max(executed, self.stable.seq, *prepared)

    @property
    def stable(self) -> CheckpointCertificate:
        """The certificate of the highest known stable checkpoint."""
        return self._checkpoints.stable

    @property
    def state_root(self) -> Digest:
        """A hash of the state after ``last_executed``.  Its cost depends on the changes since the last call."""
        return self._executor.root()

    def repeat_early_replies(self) -> None:
        """Repeat the dry run of the next batch after a replay, if it is prepared and clients may have early replies."""
        self._early_replies.promised()

    @property
    def transferring(self) -> bool:
        """Whether a state transfer is in progress, or the WAL continues from a state that is not on disk yet."""
        return self._catch_up.transferring or self._checkpoints.waits_for_disk

    @property
    def repairing(self) -> bool:
        """Whether a wrong local state is being replaced from peers, during which no reads may be answered."""
        return self._replacement.under_way

    @property
    def knows_admitted(self) -> bool:
        """Whether the state can be trusted to say which clients are admitted (see `Recovery.knows_admitted`)."""
        return self._recovery.knows_admitted

    @property
    def readable(self) -> bool:
        """Whether reads may be answered from the current state (see `Recovery.readable`)."""
        return self._recovery.readable

    @property
    def recovery_state(self) -> str:
        """An explanation for operators of why the replica is not signing, or an empty string if it may sign."""
        return self._amnesia.state

    @property
    def are_timeouts_doubled(self) -> bool:
        """Whether the timeouts are still longer than usual because a view has failed."""
        return self._suspicion.are_timeouts_doubled

    def rejoin_wait_ns(self, peer: ReplicaId, now_ns: int) -> int:
        """Return how much longer this replica lets a peer wait for help with rejoining, or 0 if it is not waiting."""
        if peer in self.views_of_peers(now_ns):
            return 0
        return self._straggler_helper.wait_ns(peer, now_ns) or self._amnesiac_helper.wait_ns(peer, now_ns)

    def views_of_peers(self, now_ns: int) -> dict[ReplicaId, View]:
        """Return the view of each peer whose recent STATUS shows that it is voting."""
        return self._voters.views(now_ns, current=self.view)

    def obstacle(self, now_ns: int, leads: Iterable[ClockLead], *, disk_hangs: bool) -> Obstacle | None:
        """Return why the replica does not vote, or None if it does.  ``leads`` describes the peers' wall clocks."""
        parameters = self._context.parameters
        dispensable = self.n - self.quorums.quorum
        applies = {
            Obstacle.AMNESIA: self._context.recovering and self.is_amnesiac,
            Obstacle.DISK_HANGS: disk_hangs,
            Obstacle.RECOVERING: self._context.recovering,
            Obstacle.UNAPPROVED_RELEASE: not self._executor.may_execute,
            Obstacle.CLOCK: is_clock_wrong(leads, bound_ns=parameters.clock_bound_ns, dispensable=dispensable),
            Obstacle.VIEW_CHANGE: not (self.active or self._voters.is_change_routine(now_ns)),
            Obstacle.STATE_TRANSFER: self.repairing or self.transferring or self.last_executed < parameters.begins.seq,
            Obstacle.BEHIND: self.last_executed + parameters.pipeline_depth < self._voters.executed_earlier(now_ns),
        }
        return next(filter(applies.get, Obstacle), None)

    @property
    def is_amnesiac(self) -> bool:
        """Whether the replica may have signed statements that are now lost."""
        return self._amnesia.amnesiac

    def asked_before(self, seq: Seq) -> bool:
        """Return whether this process is certain to have sent QUERY-STABLE before the batch at ``seq`` committed."""
        return self._amnesia.asked_before(seq)

    @property
    def is_over(self) -> bool:
        """Whether the last batch of the epoch has been executed, so that the replicas continue in the next epoch."""
        return self._execution.is_over

    @property
    def evidence(self) -> list[Evidence]:
        return list(self._context.guilty)

    @property
    def convictions(self) -> dict[ReplicaId, Seq]:
        """A mapping from each replica recorded as faulty to the sequence number at which it was recorded."""
        return dict(self._executor.convictions)

    def is_redundant(self, vote: Prepare | Commit) -> bool:
        """Return whether an unverified vote cannot change anything here, so that its signature need not be checked.

        A vote that contradicts the accepted header or an earlier vote from the same sender is never redundant, because
        it may be evidence.
        """
        slot = self._ordering.log.get(vote.seq)
        if slot is None or slot.header is None:
            return False
        # A batch that committed in an earlier view is prepared again, because peers may need our COMMIT in this view.
        useless = self._context.id in slot.commits if type(vote) is Prepare else slot.certified is not None
        if not useless or vote.view != self._current.view or slot.header.message.digest != vote.digest:
            return False
        return not self._equivocation.contradicts(vote)

    @property
    def acknowledged_view_changes(self) -> Mapping[Digest, Authenticated[ViewChange]]:
        """The VIEW-CHANGEs that peers may leave out of a NEW-VIEW for this replica, by digest."""
        return self._view_changes.acks.held

    def expects(self, sender: ReplicaId, answer: type) -> bool:
        """Return whether the replica has asked ``sender`` for a Batches, Bodies, StateChunk or ReplyStable message."""
        if answer is ReplyStable:
            return self._amnesia.expects(sender)
        if answer is Batches:
            return self._catch_up.expects_batches(sender)
        if answer is StateChunk:
            return self._catch_up.expects_state(sender)
        return bool(self._ordering.missing_bodies() or self._view_changes.missing)

    @property
    def sizes(self) -> dict[str, int]:
        """The sizes of all structures that peers and clients can cause to grow, for metrics and invariant checks."""
        return {
            "slots": len(self._ordering.log),
            "bodies": len(self._ordering.log.bodies),
            "archived": len(self._execution.executed_batches),
            "batch_bytes": sum([batch.footprint for batch in self._held_batches() if batch.is_in_memory]),
            "held": len(self._early) + len(self._ahead),
            "held_bytes": self._early.proposal_bytes + self._ahead.proposal_bytes,
            "pending": len(self._pending.pool),
            "pending_bytes": self._pending.pool.bytes + self._pending.deferred.requests.bytes,
            "proposable": len(self._pending.batcher),
            "relayed_bytes": self._pending.batcher.relayed_bytes,
            "sessions": self._executor.session_count,
            "result_bytes": self._executor.cached_result_bytes,
        }

    def turn_around(self) -> TurnAround | None:
        """Return what this backup has measured of the primary's speed in the current view, if anything."""
        return self._terms.turn_around()

    def waits_ns(self, now_ns: int) -> dict[str, int]:
        """Return how long each tenant's oldest pending request has been waiting, including across view changes."""
        return self._pending.pool.waits_ns(now_ns)

    @property
    def next_deadline_ns(self) -> int | None:
        """The time on the monotonic clock at which the shell must send the next ``Tick``."""
        return None if self._replacement.must_stop else self._deadlines.earliest_ns

    def read_state(self, query: FetchState, now: Instant) -> StateChunk | StableCheckpoint:
        """Read nodes of a checkpoint for a backup of the state.

        A query for sequence number 0 asks which checkpoint is available.
        """
        self._context.begin(now)
        if query.seq == 0:
            return StableCheckpoint(self.stable) if self.stable.seq else StateChunk(0, ())
        return self._state_server.on_backup(query)


def _is_vote(event: Event) -> bool:
    if type(event) is not Received or type(event.message) is not Authenticated:
        return False
    return type(event.message.message) in (Prepare, Commit)
