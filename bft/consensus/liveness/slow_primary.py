"""Judges the primary by the time that it costs, so that a delay far below the timeout ends its view too.

A backup measures two things.  The *turn-around* of a small request is the time from its relay to its proposal.  The
*commit time* of a batch is the time from its proposal to the end of its execution.  A relay may reach a correct
primary just after it has proposed a batch, for which it then waits.  That takes three message delays and a commit time,
which is what a backup tolerates.  It adds up by how much the turn-arounds exceed or fall short of that (CUSUM, Page
1954), and complains when this *lost time* reaches one request timeout (see `complaints`).

A primary that keeps f backups from voting is needed in every quorum, and can then delay its COMMIT instead of its
proposal.  Those backups complain or leave the view.  While any peer does, a long idle wait for votes therefore counts
towards the turn-around and not towards the commit time.

Clients send a sample of their requests to all replicas, so that there is something to measure (see
``bft.client.protocol.primary_probe``).  "A slow primary" in docs/consensus.md has the argument and the limits.

Deviation (§4.4): in the paper, only the timeout makes a backup suspect the primary.  The turn-around comes from Prime
(Amir et al. 2011), which compares it with pings alone and so cannot tell a busy cluster from a slow primary.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import takewhile
from statistics import median_low
from typing import Final, NamedTuple

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.events import Received
from bft.consensus.liveness.pending_requests import PendingRequests
from bft.consensus.liveness.request_timers import RequestTimer
from bft.consensus.message_log import MessageLog
from bft.consensus.ports import BatchOutcomes
from bft.consensus.scheduling.cost import Tenant
from bft.protocol.messages import ReplicaId, ReplyStatus, Seq
from bft.protocol.parameters import SECOND

_COMMIT_ROUND_TRIPS: Final = 3  # the network explains this much of a commit time, even if a proposal had to be fetched
_SLOWER: Final = 3  # the rest is work, for which the primary may need this many times as long
_VOTE_ROUND_TRIPS: Final = 2  # under a disputed primary, a longer wait for votes is its fault
_ROUNDS_REMEMBERED: Final = 256
_RELAXED_MAX: Final = 6
REPORTED: Final = 32  # the status shows the mean of this many turn-arounds
_REPORTED_FOR_NS: Final = 60 * SECOND
FORGIVEN_PART: Final = 100  # lost time shrinks by this part of the time that passes
_BYTE_NS: Final = 80  # on a link of 100 Mbit/s
_SLOWEST_BYTE_NS: Final = 2000  # on the slowest link that the request timers allow for by default
_UNQUEUED_BYTES: Final = 16 << 10  # more than this ahead of a relay may be waiting for a saturated link

# These are relative to the request timeout.
TOLERATED_MIN_PART: Final = 250
_ONE_DELAY_MAX_PART: Final = 2  # a single pause of the primary must not end its view
VERDICT_TIMEOUTS: Final = 5  # how long a verdict stands, so that the other backups can reach theirs


class TurnAround(NamedTuple):
    """What a backup has recently measured of its primary, in nanoseconds."""

    requests: int  # at most `REPORTED`, and only those of the last minute
    mean_ns: int
    tolerated_ns: int
    lost_ns: int  # the highest sum, of all tenants together or of a single one
    lost_max_ns: int  # the sum at which the backup complains


class Round(NamedTuple):
    """When the process was reading input: first the peers', and then the tenants'."""

    began_ns: int
    tenants_began_ns: int
    ended_ns: int


class _Stretch:
    """The latest unbroken stretch of time that has been counted."""

    def __init__(self) -> None:
        self._began_ns = 0
        self._ended_ns = 0

    def count(self, length_ns: int, now_ns: int) -> int:
        """Count the last ``length_ns``, and return how much of that was not counted before."""
        began_ns = now_ns - length_ns
        counted_ns = _overlap_ns(self._began_ns, self._ended_ns, began_ns, now_ns)
        self._began_ns = min(self._began_ns, began_ns) if counted_ns else began_ns
        self._ended_ns = now_ns
        return length_ns - counted_ns


def _overlap_ns(began_ns: int, ended_ns: int, from_ns: int, until_ns: int) -> int:
    return max(0, min(ended_ns, until_ns) - max(began_ns, from_ns))


def _load_bytes(seq: Seq, executed: BatchOutcomes) -> int:
    sizes = {
        request.digest: len(request.payload)
        for request, outcome in zip(executed.requests, executed.outcomes, strict=True)
        if outcome.seq == seq and outcome.status is ReplyStatus.EXECUTED
    }
    return sum(sizes.values())


class LostTime:
    """The sum of some turn-arounds minus their tolerances.  It is never negative, and it shrinks as time passes."""

    def __init__(self) -> None:
        self._lost_ns = 0
        self._updated_ns = 0
        self._late = _Stretch()
        self._prompt = _Stretch()

    def at(self, now_ns: int) -> int:
        return max(0, self._lost_ns - (now_ns - self._updated_ns) // FORGIVEN_PART)

    def add(self, excess_ns: int, *, now_ns: int, timeout_ns: int) -> int:
        """Add by how much a turn-around exceeded its tolerance, which may be negative, and return the sum.

        A stretch of time counts once, however many requests were late or prompt during it.
        """
        if excess_ns > 0:
            excess_ns = self._late.count(min(excess_ns, timeout_ns // _ONE_DELAY_MAX_PART), now_ns)
        else:
            excess_ns = -self._prompt.count(-excess_ns, now_ns)
        self._lost_ns = max(0, min(self.at(now_ns) + excess_ns, timeout_ns))
        self._updated_ns = now_ns
        return self._lost_ns


class _Arrival(NamedTuple):
    queued_ns: int = 0  # how long a proposal waited inside this replica
    receiving_ns: int = 0  # the time between its first and last byte


class _ExecutedBatch(NamedTuple):
    proposed_ns: int  # when it and all earlier batches had arrived, and were fit for a vote
    voted_ns: int  # when this backup had voted for all of them
    transfer_ns: int
    load_bytes: int  # without replays and requests under made-up keys
    timers: list[RequestTimer]  # of its small requests


class _CommitTime(NamedTuple):
    ended_ns: int
    took_ns: int
    transfer_ns: int  # the part of that for crossing a link
    load_bytes: int


class _Measurement(NamedTuple):
    judged_ns: int
    took_ns: int
    tolerated_ns: int


class SlowPrimaryDetector:
    """A backup's measurements of the primary's speed.  All times are in nanoseconds on the monotonic clock."""

    def __init__(
        self, context: ReplicaContext, current: CurrentView, pending: PendingRequests, log: MessageLog
    ) -> None:
        self._context = context
        self._current = current
        self._pending = pending
        self._log = log
        self._thresholds = context.parameters.thresholds
        self.round_trip_ns = 0  # see `Tick.round_trip_ns`
        self.rounds: deque[Round] = deque(maxlen=_ROUNDS_REMEMBERED)
        self._arrivals: dict[Seq, _Arrival] = {}  # of the accepted batches that are not executed yet
        self._latest = _ExecutedBatch(0, 0, 0, 0, [])
        self._unjudged: list[_ExecutedBatch] = []  # executed in this round
        self._commits: deque[_CommitTime] = deque(maxlen=self._thresholds.commits_measured)
        self._from_ns = 0  # a request that was relayed before this time is not judged
        self._recent: deque[_Measurement] = deque(maxlen=REPORTED)
        self._lost_by_primary = [LostTime() for _ in range(context.quorums.n)]  # a liar gains nothing by leading again
        self._lost_by_tenant: dict[Tenant | None, LostTime] = {}  # least recently used first
        self._slow_until_ns = 0
        self._found_slow: set[ReplicaId] = set()  # the primaries, since one was last prompt
        self._relaxed = 0  # how often the tolerance is doubled
        self._spare_ns: list[int] = []  # by how much each recent turn-around was below half of its tolerance

    @property
    def is_slow(self) -> bool:
        """Whether the primary has cost so much time that the backup should complain."""
        return self._context.now_ns < self._slow_until_ns

    @property
    def transfer_ns(self) -> int:
        """How long the recent batches may have needed to cross a link, on average."""
        return sum([commit.transfer_ns for commit in self._commits]) // max(1, len(self._commits))

    def turn_around(self, now_ns: int) -> TurnAround | None:
        """Return the recent measurements of this view, or None if there are none."""
        recent = [each for each in self._recent if each.judged_ns > now_ns - _REPORTED_FOR_NS]
        if not recent:
            return None
        return TurnAround(
            requests=len(recent),
            mean_ns=sum([each.took_ns for each in recent]) // len(recent),
            tolerated_ns=sum([each.tolerated_ns for each in recent]) // len(recent),
            lost_ns=max([lost.at(now_ns) for lost in (self._lost, *self._lost_by_tenant.values())]),
            lost_max_ns=self._lost_max_ns,
        )

    @property
    def _primary(self) -> ReplicaId:
        return self._context.quorums.primary(self._current.view)

    @property
    def _lost(self) -> LostTime:
        return self._lost_by_primary[self._primary]

    @property
    def _timeout_ns(self) -> int:
        parameters = self._context.parameters
        return max(parameters.request_timeout_ns, parameters.timeout_min_ns)

    @property
    def _lost_max_ns(self) -> int:
        return self._timeout_ns * self._thresholds.lost_time_percent // 100

    # --- measuring

    def restart(self) -> None:
        """Do not judge the requests that are waiting now, because their delay is not the primary's."""
        self._from_ns = self._context.now_ns

    def on_proposal(self, seq: Seq, received: Received) -> None:
        """Note how long a proposal took to get from the connection to the core, if it has just been accepted."""
        now_ns = self._context.now_ns
        slot = self._log.get(seq)
        if slot is not None and slot.accepted_ns == now_ns and received.arrived_ns is not None:
            self._arrivals[seq] = _Arrival(max(0, now_ns - received.arrived_ns), received.receiving_ns)

    def on_executed(self, seq: Seq, executed: BatchOutcomes) -> None:
        """Note an executed batch for `judge`.  Call this while the timers of its requests are still running."""
        arrival = self._arrivals.pop(seq, _Arrival())
        slot = self._log.get(seq)
        if slot is None or slot.batch is None or not slot.accepted_ns or self._context.id not in slot.prepares:
            return  # this replica is the primary, or it has only followed the others
        running = self._pending.timers.running
        if len(running) > self._context.parameters.batch_requests_max:
            self.restart()  # no primary could put them all into one batch
        timers = [running.get(request.message.id) for request in executed.requests] if running else []
        size = slot.batch.size
        # The primary decides how long a batch waits for an earlier one, so that wait is no part of the commit time.
        self._latest = _ExecutedBatch(
            proposed_ns=max(self._latest.proposed_ns, slot.accepted_ns - arrival.queued_ns),
            voted_ns=max(self._latest.voted_ns, slot.accepted_ns),
            transfer_ns=max(size * _BYTE_NS, min(arrival.receiving_ns, size * _SLOWEST_BYTE_NS)),
            load_bytes=_load_bytes(seq, executed),
            timers=[timer for timer in timers if timer is not None and self._pending.is_owed_promptly(timer)],
        )
        self._unjudged.append(self._latest)

    def forget_until(self, seq: Seq) -> None:
        """Forget the batches up to a stable checkpoint, which a state transfer may have skipped."""
        self._arrivals = {later: arrival for later, arrival in self._arrivals.items() if later > seq}

    # --- judging

    def judge(self, is_disputed: Callable[[], bool]) -> None:
        """Judge the requests of the executed batches.  Only the end of a round shows how long their execution took."""
        if not self._unjudged:
            return
        now_ns = self._context.now_ns
        for batch in self._unjudged:
            withheld_ns = self._withheld_ns(batch) if is_disputed() else 0
            took_ns = now_ns - batch.voted_ns - withheld_ns + batch.transfer_ns
            self._commits.append(_CommitTime(now_ns, took_ns, batch.transfer_ns, batch.load_bytes))
            for timer in batch.timers:
                if timer.started_ns >= self._from_ns:
                    self._judge_request(timer, max(0, self._waited_ns(timer, batch) + withheld_ns))
        self._unjudged.clear()

    def _rounds_since(self, since_ns: int) -> Iterator[Round]:
        return takewhile(lambda each: each.ended_ns > since_ns, reversed(self.rounds))

    def _waited_ns(self, timer: RequestTimer, batch: _ExecutedBatch) -> int:
        """Return the time from relay to proposal, without the tenants' turns, during which no proposal is noticed."""
        turns_ns = [
            _overlap_ns(each.tenants_began_ns, each.ended_ns, timer.started_ns, batch.proposed_ns)
            for each in self._rounds_since(timer.started_ns)
        ]
        return batch.proposed_ns - timer.started_ns - sum(turns_ns)

    def _withheld_ns(self, batch: _ExecutedBatch) -> int:
        """Return how much longer this backup has idly waited for a batch's votes than the network explains."""
        if not self.round_trip_ns:
            return 0
        busy_ns = sum(
            [each.ended_ns - max(each.began_ns, batch.voted_ns) for each in self._rounds_since(batch.voted_ns)]
        )
        idle_ns = self._context.now_ns - batch.voted_ns - busy_ns
        return max(0, idle_ns - _VOTE_ROUND_TRIPS * self.round_trip_ns - batch.transfer_ns)

    def _judge_request(self, timer: RequestTimer, took_ns: int) -> None:
        now_ns = self._context.now_ns
        tolerated_ns = self._tolerated_ns(timer.started_ns)
        self._recent.append(_Measurement(now_ns, took_ns, tolerated_ns))
        # Each tenant has a sum of its own, so that prompt service for an accomplice cannot make up for its delays.
        for lost in (self._lost, self._lost_of(timer.estimate.tenant)):
            lost_ns = lost.add(took_ns - tolerated_ns, now_ns=now_ns, timeout_ns=self._timeout_ns)
            if took_ns > tolerated_ns and lost_ns >= self._lost_max_ns:
                self._slow_until_ns = now_ns + VERDICT_TIMEOUTS * self._timeout_ns
        self._tighten_if_prompt(tolerated_ns // 2 - took_ns)

    def _tolerated_ns(self, relayed_ns: int) -> int:
        """Return the turn-around that a correct primary may need for a request that was relayed at that time.

        A client can put an expensive batch just ahead of its request, and the primary may execute more slowly than this
        backup.  So the longest batch counts that could still have kept the primary busy, if it exceeds the usual one.

        On a saturated link, the proposal also queues behind earlier ones and behind their copies for the other backups.
        Only tenants' fresh requests count for that, so a faulty primary cannot raise the allowance on its own.
        """
        usual_ns = median_low([commit.took_ns for commit in self._commits])
        ahead_ns = [commit.took_ns for commit in self._commits if commit.ended_ns + commit.took_ns >= relayed_ns]
        commit_ns = max([usual_ns, *ahead_ns])
        least_ns = self._timeout_ns // TOLERATED_MIN_PART
        network_ns = min(commit_ns, least_ns + _COMMIT_ROUND_TRIPS * self.round_trip_ns)
        needed_ns = 3 * self.round_trip_ns // 2 + network_ns + _SLOWER * (commit_ns - network_ns)
        *earlier, _ = self._commits
        sizes = [commit.load_bytes for commit in earlier if commit.ended_ns >= relayed_ns]
        queued_bytes = sum(sizes[: self._context.parameters.pipeline_depth])  # no more can have been in flight
        queued_ns = _SLOWER * _SLOWEST_BYTE_NS * (queued_bytes - _UNQUEUED_BYTES)
        return max(needed_ns, least_ns, queued_ns) << self._relaxed

    def _lost_of(self, tenant: Tenant | None) -> LostTime:
        """Return a tenant's sum, and drop the oldest ones that have shrunk to nothing."""
        sums = self._lost_by_tenant
        lost = sums.pop(tenant, None) or LostTime()
        while sums and not sums[oldest := next(iter(sums))].at(self._context.now_ns):
            del sums[oldest]
        sums[tenant] = lost
        return lost

    # --- a cluster in which no primary is fast enough

    def leave_view(self) -> None:
        """End the measurements of this view.  Call this before the view number changes.

        The tolerance doubles once f + 1 primaries have been found slow, because one of them is correct.  If fewer were
        enough, a faulty primary could get itself replaced in order to let the next one delay twice as long.
        """
        if self.is_slow:
            self._found_slow.add(self._primary)
        if len(self._found_slow) >= self._context.quorums.weak:
            self._relaxed = min(self._relaxed + 1, _RELAXED_MAX)
            self._found_slow.clear()
        self._slow_until_ns = 0
        for record in (self._lost_by_tenant, self._arrivals, self._unjudged, self._recent, self._spare_ns):
            record.clear()

    def _tighten_if_prompt(self, spare_ns: int) -> None:
        """Undo one doubling after a series of requests for which half of the tolerance would have been enough."""
        self._spare_ns.append(spare_ns)
        if len(self._spare_ns) < self._thresholds.prompt_requests:
            return
        if sum(self._spare_ns) > 0:
            self._relaxed = max(0, self._relaxed - 1)
            self._found_slow.clear()
        self._spare_ns.clear()
