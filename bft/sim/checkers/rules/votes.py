"""The rules of the normal case: what justifies a vote or an early reply, and when one is due."""

from collections import Counter, defaultdict, deque

from bft.consensus import effects as fx
from bft.consensus.events import Tick
from bft.protocol.messages import (
    NULL_DIGEST,
    Batch,
    Commit,
    Digest,
    EarlyReply,
    Prepare,
    PrePrepare,
    Proposal,
    ReplicaId,
    Reply,
    Seq,
    Status,
    View,
)
from bft.sim.checkers.rules.base import ClusterFacts, Moment, Rules, when
from bft.sim.checkers.rules.clock import ClockRules
from bft.sim.checkers.rules.knowledge import Knowledge
from bft.sim.scheduler import MS

_EARLY_OPERATIONS = 16
_EARLY_BYTES = 300  # such a batch is small even if the run has scaled the limit down

type Subject = tuple[type, View, Seq, Digest]


class VoteRules(Rules):
    """Checks "Normal case" and "Four delays and one sync" in docs/consensus.md."""

    def __init__(self, known: Knowledge, facts: ClusterFacts, clock: ClockRules) -> None:
        super().__init__(known, facts)
        self._clock = clock
        self._voters: defaultdict[Subject, set[ReplicaId]] = defaultdict(set)  # from all delivered votes
        self._kept: defaultdict[Subject, set[ReplicaId]] = defaultdict(
            set
        )  # from those that the replica must have kept
        self._early: Counter[ReplicaId] = Counter()  # how many votes of each peer were early
        self._committed: set[Seq] = set()
        # The places at which a vote was allowed at some point.  A vote after a recovery is as safe as a delayed one.
        self._justified = {(known.view, seq) for seq in known.commit_sent}
        self._durable_commits = {(view, seq) for seq, (view, _) in known.prepared.items()}
        self._predicted: tuple[View, Seq] | None = None  # the last batch for which early replies were sent
        self._is_compared = False  # a batch has been executed since then
        self._waiting: Proposal | None = None  # a correct primary's latest proposal, if it was kept for later
        self._is_reconsidered = False  # in this round, and after its time had come
        self._recorded = known.host.disk.appended  # the WAL's length once all records so far are written
        self._recorded_at_ticks = deque([0, 0], maxlen=3)
        self._late: set[tuple[View, Seq]] = set()
        self._abstains_until: Seq = 0  # it had executed a further pipeline when this process entered the view

    @when(Moment.RECEIVED, Prepare, Commit)
    def _note_vote(self, sender: ReplicaId, vote: Prepare | Commit) -> None:
        known = self.known
        kind, view, seq, _ = subject = type(vote), vote.view, vote.seq, vote.digest
        if vote.replica != sender or (kind is Prepare and sender == view % known.n):
            return
        self._voters[subject].add(sender)
        if sender in self.facts.faulty:
            return
        self._kept[subject].add(sender)
        if view > known.view or not known.is_active or seq > known.high_watermark:
            self._early[sender] += 1
            if self._early[sender] > known.parameters.held_messages_max:
                for voters in self._kept.values():
                    voters.discard(sender)

    @when(Moment.READ, Prepare, Commit)
    def check_vote_is_not_skipped(self, _: ReplicaId | None, vote: Prepare | Commit) -> None:
        """A vote is dropped unverified only if it is for the accepted batch, and its quorum is already complete."""
        known = self.known
        accepted = known.accepted.get(vote.seq)
        digest = known.reproposed.get(vote.seq) if accepted is None else accepted.batch.digest
        complete = known.commit_sent if type(vote) is Prepare else self._committed
        if vote.seq in complete and (vote.view, vote.digest) == (known.view, digest):
            return
        if known.host.core is not None and known.host.core.is_redundant(vote):
            self.fail(f"would drop a {type(vote).__name__} at seq {vote.seq} that it needs or that may be evidence")

    # --- the first phase

    @when(Moment.EFFECT, fx.Accepted, fx.AcceptedAgain)
    def check_acceptance(self, record: fx.Accepted | fx.AcceptedAgain) -> None:
        """A replica accepts one batch per sequence number, from the primary of its view and between the watermarks."""
        known = self.known
        header = record.header.message
        seq = header.seq
        batch = self._batch_of(record)
        if not known.is_active or header.view != known.view or header.replica != known.primary:
            self.fail(f"accepted batch {seq} of view {header.view}, in which it is not active")
        if not known.stable < seq <= known.high_watermark:
            self.fail(f"accepted batch {seq} outside its watermarks")
        bound = known.accepted[seq].batch.digest if seq in known.accepted else known.reproposed.get(seq, batch.digest)
        if not header.digest == batch.digest == bound:
            self.fail(f"accepted a batch at seq {seq} that does not match the first PRE-PREPARE there")
        if seq in known.reproposed or seq in known.accepted:
            return
        if batch.digest == NULL_DIGEST or len(batch.requests) > known.parameters.batch_requests_max:
            self.fail(f"accepted a batch at seq {seq} that no correct primary would propose")
        if abs(batch.time_ns - known.host.clock.wall_at(known.now_ns)) > known.parameters.clock_bound_ns:
            self.fail(f"accepted batch {seq}, whose time is too far from its wall clock")

    @when(Moment.EFFECT, fx.Accepted, fx.AcceptedAgain)
    def check_prepare(self, record: fx.Accepted | fx.AcceptedAgain) -> None:
        """A backup votes once, never in doubt, and for a fresh batch only if it can judge it or f + 1 others have."""
        known = self.known
        header = record.header.message
        seq = header.seq
        is_vouched_for = (
            seq in self._committed or 1 + len(self._voters[Prepare, known.view, seq, header.digest]) > known.f
        )
        objection = "" if is_vouched_for or seq in known.reproposed else self._objection(seq, self._batch_of(record))
        if not objection:
            self._justified.add((known.view, seq))
        if record.prepare is None:
            return
        if known.is_primary or record.prepare.message.header.message != header:
            self.fail(f"sent a PREPARE at seq {seq} as the primary, or for a batch that it has not accepted")
        if seq in known.voted or seq in known.in_doubt:
            self.fail(f"sent a PREPARE at seq {seq}, where it has voted or may have voted before")
        if seq <= self._abstains_until:
            self.fail(f"voted again for batch {seq}, which it had executed long before the view began")
        if (known.view, seq) not in self._justified:
            self.fail(f"voted for batch {seq} before f + 1 others, although {objection}")

    @when(Moment.EFFECT, fx.EnteredView)
    def check_view_is_announced(self, record: fx.EnteredView) -> None:
        """A replica that may sign tells all of its clients the new view."""
        known = self.known
        self._abstains_until = known.executed - known.parameters.pipeline_depth
        replies = [
            each.reply for each in known.effects if type(each) is fx.SendReply and each.client == fx.EVERY_CLIENT
        ]
        views = [reply.result.message.view for reply in replies if type(reply) is Reply]
        if record.new_view.message.view not in views and not known.is_recovering:
            self.fail(f"did not tell its clients that view {record.new_view.message.view} has begun")

    @when(Moment.EFFECT, fx.Accepted)
    def check_proposal(self, record: fx.Accepted) -> None:
        """The primary proposes at the next free sequence number, under a backup's conditions for a vote."""
        known = self.known
        seq = record.header.message.seq
        if not known.is_primary or seq in known.reproposed:
            return
        if known.is_recovering or any(doubtful > known.stable for doubtful in known.in_doubt):
            self.fail(f"proposed batch {seq}, although it may have lost an earlier proposal")
        if seq != max((known.stable, *known.voted)) + 1 or seq <= known.executed:
            self.fail(f"proposed batch {seq}, which is not its next sequence number")
        if known.is_epoch_over:
            self.fail(f"proposed batch {seq} after the end of the epoch")
        if objection := self._objection(seq, record.proposal.batch):
            self.fail(f"proposed batch {seq}, although {objection}")

    def _batch_of(self, record: fx.Accepted | fx.AcceptedAgain) -> Batch:
        seq = record.header.message.seq
        return self.known.batch_of(record) or self.fail(f"accepted batch {seq} without recording it")

    def _objection(self, seq: Seq, batch: Batch) -> str:
        """Return why the replica cannot vouch for a fresh batch by itself, or "" if it can."""
        known = self.known
        if not known.has_state or known.host.is_unapproved:
            return "it does not have the state"
        if seq > known.executed + known.parameters.pipeline_depth and not self._is_padding(seq, batch):
            return "the batch is beyond the pipeline"
        return self._clock.objection(seq, batch.clock_ns)

    def _is_padding(self, seq: Seq, batch: Batch) -> bool:
        """Return whether a batch and all those in flight before it have no work to do."""
        known = self.known
        executor = known.host.executor
        if not batch.is_empty or seq > known.executed + known.parameters.thresholds.padding_depth:
            return False
        earlier = map(known.accepted.get, range(known.executed + 1, seq))
        if not all(each is not None and each.batch.is_empty for each in earlier):
            return False
        if executor.last_executed != known.executed:  # the state has moved on in this step
            return True
        due_ns = executor.due_ns_at(batch.time_ns - batch.clock_ns)
        return executor.pads_ahead and (due_ns is None or due_ns > batch.clock_ns)

    @when(Moment.RECEIVED, Proposal)
    def check_timely_proposal_is_accepted(self, sender: ReplicaId, proposal: Proposal) -> None:
        """A backup refuses a correct primary's batch only for its time or its version of execution."""
        known = self.known
        if sender in self.facts.faulty:
            return
        self._waiting = None if known.effects or known.parameters.held_proposals_max == 1 else proposal
        self._is_reconsidered = False
        if self._is_acceptable(proposal) and not known.has_effect(fx.Persist):
            self.fail(f"did not accept batch {proposal.header.message.seq} from a correct primary")

    @when(Moment.ROUND)
    def check_kept_proposal_is_accepted(self) -> None:
        """A proposal that was kept for later is accepted once its view, its watermarks and its time have come."""
        proposal = self._waiting
        if proposal is not None and self._is_reconsidered and self._is_acceptable(proposal):
            self.fail(f"kept batch {proposal.header.message.seq} for later, but never accepted it")
        self._is_reconsidered = False

    def _is_acceptable(self, proposal: Proposal) -> bool:
        """Return whether a correct primary's proposal is for now, and certainly has an acceptable time and version."""
        known = self.known
        header = proposal.header.message
        is_current = known.is_active and header.view == known.view and known.stable < header.seq <= known.high_watermark
        if not is_current or header.seq in known.accepted or known.primary in known.guilty or known.host.old_code:
            return False
        is_near = abs(proposal.batch.time_ns - known.host.clock.wall_at(known.now_ns)) < known.parameters.clock_bound_ns
        return is_near and self._clock.has_counted(proposal.batch.clock_ns)

    @when(Moment.EFFECT, fx.EnteredView, fx.Stable)
    @when(Moment.SENT, Status)
    def _note_occasion(self, *cause: object) -> None:
        if self._waiting is not None and (self.known.is_tick or type(cause[-1]) is not Status):
            self._is_reconsidered = self._clock.has_counted(self._waiting.batch.clock_ns)

    @when(Moment.EFFECT, fx.Rejected, fx.Executed)
    def _forget_waiting(self, effect: fx.Rejected | fx.Executed) -> None:
        if isinstance(effect, fx.Executed):  # the clock may have been set back
            self._is_reconsidered = False
        elif effect.message_type == Proposal.__name__:
            self._waiting = None

    # --- late votes

    @when(Moment.EFFECT, fx.Persist)
    def check_late_record(self, persist: fx.Persist) -> None:
        """A first-phase vote is late exactly if it follows the replica's COMMIT and no checkpoint lies in between."""
        known = self.known
        record = persist.record
        self._recorded += 1
        is_late = type(record) is fx.Committed
        if type(record) is fx.Accepted or type(record) is fx.AcceptedAgain:
            seq = record.header.message.seq
            is_late = seq - 1 in known.commit_sent and not known.is_checkpoint(seq - 1)
            if is_late:
                self._late.add((known.view, seq))
        if persist.is_late != is_late:
            conduct = "did not wait" if persist.is_late else "needlessly waited"
            self.fail(f"{conduct} for the disk after writing a record of type {type(record).__name__}")

    @when(Moment.EVENT, Tick)
    def check_late_records_are_written(self, _: Tick) -> None:
        """A late record is written with the next urgent one, and by the second tick if none follows."""
        self._recorded_at_ticks.append(self._recorded)
        if self.known.host.disk.appended < self._recorded_at_ticks[0]:
            self.fail("has not written a late record after two ticks")

    @when(Moment.DURABLE, fx.Prepared)
    def _note_durable_commit(self, record: fx.Prepared) -> None:
        self._durable_commits.add((record.commit.message.view, record.commit.message.seq))

    @when(Moment.FLUSHED, Proposal, Prepare)
    def check_doubt_is_on_disk(self, vote: Proposal | Prepare) -> None:
        """A late vote leaves only after the record that would put it in doubt is on disk."""
        header: PrePrepare = vote.header.message
        if (header.view, header.seq) in self._late and (header.view, header.seq - 1) not in self._durable_commits:
            self.fail(f"sent a late vote at seq {header.seq} before its previous COMMIT was on disk")

    # --- the second phase

    @when(Moment.EFFECT, fx.Prepared)
    def check_commit(self, record: fx.Prepared) -> None:
        """A replica sends one COMMIT per view, for the batch that it has accepted and holds a certificate for."""
        known = self.known
        commit = record.commit.message
        certificate = record.certificate
        accepted = known.accepted.get(commit.seq)
        if accepted is None or (commit.view, commit.digest) != (known.view, accepted.batch.digest):
            self.fail(f"sent a COMMIT at seq {commit.seq} for a batch that it has not accepted in its view")
        if (certificate.view, certificate.seq, certificate.digest) != (commit.view, commit.seq, commit.digest):
            self.fail(f"sent a COMMIT at seq {commit.seq} with the certificate of another batch")
        if commit.seq in known.commit_sent:
            self.fail(f"prepared batch {commit.seq} twice in one view")

    @when(Moment.EFFECT, fx.Committed)
    def _note_committed(self, record: fx.Committed) -> None:
        self._committed.add(record.commits[0].message.seq)

    @when(Moment.EFFECT, fx.Accepted, fx.AcceptedAgain, fx.Prepared, fx.CheckpointTaken, fx.LeftView, fx.Proven)
    def check_statement_is_broadcast(self, record: fx.Record) -> None:
        """A vote or a proof is sent to all peers in the step that records it, and not only when it is retransmitted."""
        known = self.known
        message: object = None
        match record:
            case fx.Accepted(proposal, None) if known.is_primary and record.header.message.seq not in known.reproposed:
                message = proposal
            case fx.Accepted(_, vote) | fx.AcceptedAgain(_, vote) | fx.Prepared(_, vote):
                message = vote
            case fx.CheckpointTaken(statement) | fx.LeftView(statement) | fx.Proven(statement):
                message = statement
        if message and not any(type(each) is fx.Broadcast and each.message is message for each in known.effects):
            self.fail(f"wrote a record of type {type(record).__name__}, but did not tell its peers")

    @when(Moment.ROUND)
    def check_due_votes(self) -> None:
        """By the end of a round, a replica has cast every vote and noticed every commit that its messages justify."""
        known = self.known
        if known.is_recovering or known.primary in known.guilty:
            return
        for seq, accepted in known.accepted.items():
            if seq in self._committed and seq in known.commit_sent:
                continue
            place = known.view, seq, accepted.batch.digest
            prepares = 1 + len(self._kept[Prepare, *place]) + (seq in known.voted and not known.is_primary)
            commits = len(self._kept[Commit, *place]) + (seq in known.commit_sent)
            if prepares >= known.quorum and seq not in known.commit_sent:
                self.fail(f"has a quorum of first-phase votes for batch {seq}, but sent no COMMIT")
            if commits >= known.quorum and seq not in self._committed:
                self.fail(f"has a quorum of COMMITs for batch {seq}, but did not commit it")
            if seq not in known.voted and self._owes_prepare(seq, accepted.batch, prepares):
                self.fail(f"withholds its PREPARE for batch {seq} without a reason")

    def _owes_prepare(self, seq: Seq, batch: Batch, prepares: int) -> bool:
        known = self.known
        if seq in known.in_doubt or seq in self._committed:
            return False
        if seq in known.reproposed:
            return seq > self._abstains_until
        is_ahead = seq > known.executed + known.parameters.pipeline_depth
        if is_ahead and known.host.executor.due_ns_at(0) is not None:  # it may regard that work as due
            return False
        if not (known.has_state and known.may_execute):
            return prepares > known.f
        is_safe = not self._objection(seq, batch) and not self._clock.objection(seq, batch.clock_ns + MS)
        return known.must_execute and is_safe and self._clock.has_counted(batch.clock_ns)

    # --- early replies

    @when(Moment.EFFECT, fx.SendReply)
    def check_early_reply(self, effect: fx.SendReply) -> None:
        """An early reply is for the next batch to execute, which the replica has prepared in the view that it names."""
        known = self.known
        reply = effect.reply
        if type(reply) is not EarlyReply:
            return
        seq = known.executed + 1
        if seq not in known.commit_sent or reply.view != known.view or reply.outcome.seq > seq:
            self.fail(f"sent an early reply, although it has not prepared batch {seq} in view {reply.view}")
        if known.is_recovering or known.is_repairing or known.is_epoch_over:
            self.fail(f"sent an early reply for batch {seq} while it could not vouch for the result")
        self._predicted = known.view, seq
        self._is_compared = False

    @when(Moment.ROUND)
    def check_due_early_replies(self) -> None:
        """A replica that has prepared a small next batch makes a dry run, and sends the outcomes that it yields."""
        known = self.known
        seq = known.executed + 1
        if seq not in known.commit_sent or not known.has_state or known.is_recovering or known.is_epoch_over:
            return
        batch = known.accepted[seq].batch
        operations = sum([len(request.message.operations) for request in batch.requests])
        if self._predicted == (known.view, seq) or not 0 < operations <= _EARLY_OPERATIONS or batch.size > _EARLY_BYTES:
            return
        if known.host.executor.fruitless_dry_run != batch.digest:
            self.fail(f"has prepared the small batch {seq}, but sent no early reply")

    @when(Moment.EFFECT, fx.Executed)
    def check_dry_run_is_compared(self, executed: fx.Executed) -> None:
        """A replica reports a service whose results differ from those of the dry run."""
        known = self.known
        was_wrong = (
            self._predicted == (known.view, executed.seq) and known.host.executor.wrong_dry_run == executed.batch.digest
        )
        if was_wrong and not (self._is_compared or known.has_effect(fx.DryRunDiffered)):
            self.fail(f"did not report that batch {executed.seq} had other results in its dry run")
        self._is_compared = True

    @when(Moment.FLUSHED, EarlyReply)
    def check_early_reply_is_on_disk(self, reply: EarlyReply) -> None:
        """An early reply leaves only after the prepared certificate is on disk."""
        if (reply.view, reply.outcome.seq) not in self._durable_commits:
            self.fail(f"sent an early reply for batch {reply.outcome.seq} before its certificate was on disk")
