"""The rules for judging the primary by the time that it costs, and for fetching the proposals that it withholds."""

from __future__ import annotations

from collections import Counter, deque

from bft.consensus import effects as fx
from bft.consensus.events import Received, Tick
from bft.protocol.messages import (
    Complaint,
    Digest,
    FetchBodies,
    Prepare,
    Proposal,
    ReplicaId,
    Request,
    RequestId,
    Seq,
    ViewChange,
)
from bft.protocol.rejections import Rejection
from bft.sim.checkers.rules.base import ClusterFacts, Moment, Rules, when
from bft.sim.checkers.rules.knowledge import Knowledge
from bft.sim.checkers.rules.requests import RequestRules
from bft.sim.scheduler import MS

_BYTE_NS = 80  # simulated frames arrive whole, so a backup assumes 100 Mbit/s


class TurnAroundRules(Rules):
    """Checks "A slow primary" in docs/consensus.md, with an upper and a lower bound on the lost time."""

    def __init__(self, known: Knowledge, facts: ClusterFacts, requests: RequestRules) -> None:
        super().__init__(known, facts)
        self._requests = requests
        self._thresholds = known.parameters.thresholds
        self._round_trip_ns = 0
        self._disputed_until = -1  # the highest view that a peer has complained about or left
        self._views_left = 0  # whose primary may have been slow
        self._lost_max_ns: Counter[ReplicaId] = Counter()  # by primary
        self._longest_commits_ns: deque[int] = deque(maxlen=self._thresholds.commits_measured)
        self._begin_view()

    def _begin_view(self) -> None:
        self._known_ns: dict[RequestId, int] = {}  # when a request was first relayed or proposed
        self._voted_ns: dict[Seq, int] = {}
        self._latest_vote_ns = 0  # for an executed batch
        self._unexcused_ns: dict[RequestId, int] = {}  # the relays since the last batch or excuse
        self._waited_ns: dict[RequestId, int] = {}  # how long those have waited for their proposal
        self._executed: list[tuple[int, int]] = []  # in this round: when its commit began at most, and such a wait
        self._has_complained = False
        self._judged: list[tuple[int, int]] = []  # in this round: when a request became known, and got the vote
        self._verdict_until_ns = 0
        self._has_refused = False  # a proposal, for its time or its content
        self.may_have_refused_committed = False  # and has executed a batch since

    @property
    def may_be_slow(self) -> bool:
        """Whether the primary may have cost enough time, and recently enough, to justify a complaint."""
        just_lost_ns = self._just_lost_ns()
        if not just_lost_ns and self.known.now_ns > self._verdict_until_ns:
            return False
        lost_ns = self._lost_max_ns[self.known.primary] + just_lost_ns
        return 100 * lost_ns >= self._thresholds.lost_time_percent * self._requests.request_timeout_ns

    @when(Moment.EFFECT, fx.LeftView, fx.EnteredView)
    def _note_view(self, _: object) -> None:
        self._views_left += self.may_be_slow
        self._note_lost_time()
        self._begin_view()

    @when(Moment.RECEIVED, Complaint, ViewChange)
    def _note_dispute(self, _: ReplicaId, message: Complaint | ViewChange) -> None:
        view = message.view if isinstance(message, Complaint) else message.view - 1
        self._disputed_until = max(self._disputed_until, view)

    @when(Moment.EFFECT, fx.Rejected)
    def _note_refusal(self, rejected: fx.Rejected) -> None:
        self._has_refused |= rejected.reason in (Rejection.CLOCK, Rejection.BAD_BATCH)

    @when(Moment.EVENT, Tick)
    def _note_tick(self, tick: Tick) -> None:
        known = self.known
        self._round_trip_ns = tick.round_trip_ns
        if known.executed < known.executed_by_correct_peer:
            self._note_excuse(tick)

    @when(Moment.EFFECT, fx.Stable, fx.CatchingUp, fx.SigningResumed, fx.Diverged)
    def _note_excuse(self, _: object) -> None:
        self._unexcused_ns.clear()
        self._waited_ns.clear()
        self._executed = [(began_ns, 0) for began_ns, _ in self._executed]

    @when(Moment.SENT, Request)
    def _note_relay(self, _: ReplicaId | None, request: Request) -> None:
        if request.id not in self._known_ns:
            self._known_ns[request.id] = self._unexcused_ns[request.id] = self.known.now_ns

    @when(Moment.SENT, Complaint)
    def _note_complaint(self, _: ReplicaId | None, __: Complaint) -> None:
        self._has_complained = True

    @when(Moment.EFFECT, fx.Accepted, fx.AcceptedAgain)
    def _note_proposal(self, record: fx.Accepted | fx.AcceptedAgain) -> None:
        known = self.known
        header = record.header.message
        batch = record.proposal.batch if type(record) is fx.Accepted else known.bodies[header.digest]
        if record.prepare is not None:
            self._voted_ns[header.seq] = known.now_ns
        arrived_ns = known.now_ns
        if isinstance(known.event, Received) and known.received(Proposal):
            arrived_ns = min(arrived_ns, known.event.arrived_ns or arrived_ns)
        for request_id in [request.message.id for request in batch.requests]:
            self._known_ns.setdefault(request_id, known.now_ns)
            if request_id in self._unexcused_ns:
                self._waited_ns.setdefault(request_id, arrived_ns - self._unexcused_ns[request_id])

    @when(Moment.EFFECT, fx.Executed)
    def _note_execution(self, executed: fx.Executed) -> None:
        known = self.known
        self.may_have_refused_committed = self._has_refused
        voted_ns = self._voted_ns.pop(executed.seq, None)
        ids = [request.message.id for request in executed.batch.requests]
        if voted_ns is not None and executed.seq > known.stable:
            self._latest_vote_ns = max(self._latest_vote_ns, voted_ns)
            # The batch may have been fetched from a later view, and differ from the one that got the vote.
            self._judged += [(self._known_ns[each], self._latest_vote_ns) for each in ids if each in self._known_ns]
            self._executed.append((voted_ns - _BYTE_NS * executed.batch.size, self._certain_wait_ns(ids)))
        self._unexcused_ns.clear()
        self._waited_ns.clear()

    def _just_lost_ns(self) -> int:
        """Return the most that this round can have added: its longest delay beyond the least tolerance."""
        known = self.known
        may_count_votes = self._round_trip_ns and self._disputed_until >= known.view
        waits_ns = [(known.now_ns if may_count_votes else voted_ns) - since_ns for since_ns, voted_ns in self._judged]
        return max(0, max(waits_ns, default=0) - self._requests.request_timeout_ns // 250)

    @when(Moment.ROUND)
    def _note_lost_time(self) -> None:
        known = self.known
        if not self._judged:
            return
        if lost_ns := self._just_lost_ns():
            self._lost_max_ns[known.primary] += lost_ns
            self._verdict_until_ns = max(self._verdict_until_ns, known.now_ns + 5 * self._requests.timeout_max_ns)
        self._judged.clear()

    def _certain_wait_ns(self, ids: list[RequestId]) -> int:
        """Return the turn-around of a batch's only request, or 0 if the replica may have a reason not to judge it."""
        known = self.known
        if len(ids) != 1 or ids[0] not in self._waited_ns or known.delayed_ns >= self._unexcused_ns[ids[0]]:
            return 0
        if known.host.thread_time_ns() or known.host.was_interrupted:
            return 0  # the tenants' turns may have taken time
        if known.host.core is None or known.host.core.sizes["pending"] >= known.parameters.batch_requests_max:
            return 0
        return self._waited_ns[ids[0]] if self.facts.has_only_small_requests else 0

    @when(Moment.ROUND)
    def check_slow_primary_is_noticed(self) -> None:
        """A backup complains if one request has cost the permitted time, beyond the most that it may tolerate."""
        known = self.known
        for began_ns, waited_ns in self._executed:
            self._longest_commits_ns.append(known.now_ns - began_ns)
            if not waited_ns or self._has_complained or len(self._executed) > 1:
                continue
            timeout_ns = known.host.executor.parameters.request_timeout_ns
            needed_ns = timeout_ns // 250 + 2 * self._round_trip_ns + 3 * max(self._longest_commits_ns)
            lost_ns = min(waited_ns - (needed_ns << self._views_left // (known.f + 1)), timeout_ns // 2)
            if 100 * lost_ns > self._thresholds.lost_time_percent * timeout_ns:
                self.fail(f"does not complain, although a request has waited {waited_ns // MS} ms for its proposal")
        self._executed.clear()


class MissingProposalRules(Rules):
    """Checks when a backup asks its peers for a proposal, and whom."""

    def __init__(self, known: Knowledge, facts: ClusterFacts) -> None:
        super().__init__(known, facts)
        self._votes: Counter[tuple[ReplicaId, Digest]] = Counter()  # the PREPAREs that no query has followed yet
        self._missing: dict[Seq, tuple[Digest, int]] = {}  # in this view, each with the time of its first PREPARE
        self._asked: set[Digest] = set()
        self._moved_ns = 0  # when the replica last got a batch, a state or a checkpoint
        self._largest_bytes = 0

    @when(Moment.RECEIVED, Prepare)
    def _note_vote(self, sender: ReplicaId, vote: Prepare) -> None:
        known = self.known
        if vote.view == known.view and (vote.seq in known.accepted or vote.seq in known.reproposed):
            return
        self._votes[sender, vote.digest] += 1
        if known.has_effect(fx.Useful) and not known.is_primary:
            self._missing.setdefault(vote.seq, (vote.digest, known.now_ns))

    @when(Moment.EFFECT, fx.LeftView, fx.EnteredView)
    def _note_view(self, _: object) -> None:
        self._missing.clear()
        self._asked.clear()

    @when(Moment.EFFECT, fx.Executed, fx.CatchingUp, fx.Stable)
    def _note_progress(self, effect: object) -> None:
        self._moved_ns = self.known.now_ns
        if isinstance(effect, fx.Executed):
            self._largest_bytes = max(self._largest_bytes, effect.batch.size)

    @when(Moment.SENT, FetchBodies)
    def check_only_voters_are_asked(self, receiver: ReplicaId | None, query: FetchBodies) -> None:
        """A backup asks a single peer only for a batch that the peer has voted for, and once for each vote."""
        if receiver is None:
            return
        self._asked.update(query.digests)
        for digest in query.digests:
            self._votes[receiver, digest] -= 1
            if self._votes[receiver, digest] < 0:
                self.fail(f"asked replica {receiver} for a batch twice, or without its vote")

    @when(Moment.ROUND)
    def check_missing_proposal_is_fetched(self) -> None:
        """A backup asks for its next batch once a peer has voted for it and the primary's copy is overdue."""
        known = self.known
        seq = known.executed + 1
        if seq not in self._missing or seq in known.accepted or seq <= known.stable or not known.f:
            return
        digest, since_ns = self._missing[seq]
        waited_ns = known.now_ns - max(since_ns, self._moved_ns, known.delayed_ns) - _BYTE_NS * self._largest_bytes
        if digest not in self._asked and waited_ns > known.parameters.status_interval_ns:
            self.fail(f"has not asked for batch {seq} {waited_ns // MS} ms after a peer's vote for it")
