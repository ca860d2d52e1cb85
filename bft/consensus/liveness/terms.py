"""Ends a primary's term after a while of work, and early if it serves a tenant worse than its predecessors did.

A backup does not ask why a primary is slow.  A needless view change is cheap, and a *ration* bounds how many there are,
whatever faulty replicas and hostile tenants do to the measurements.  T is the request timeout.

1. A backup measures how long each small request waits, from its arrival here to its execution.  Clients send a sample
   of their requests to all replicas (see ``bft.client.protocol.primary_probe``).  Registrations are not measured.
2. A tenant's *par* is its lowest mean wait under the last f + 1 other primaries.  If the current primary is faulty,
   two of those were correct.  All tenants together count as one more tenant.
3. What a tenant waits beyond 1.5 times its par is *lost time*.  Shorter waits make up for it, and save up to T.
4. The primary is *slow* if a tenant has lost T / 4, or if a relayed request is already T / 4 late.
5. The term is *over* after twice as much work as the second shortest of the last f + 1 terms, but between 10 T and
   320 T.  A healthy cluster therefore changes its view rarely, and a par from short terms does not hold for long.
6. A next primary is *absent* if it has not joined the view change T / 8 after a quorum.
7. In these three cases a replica complains (see `complaints`), but only within the ration: one view change in 2.5 T,
   of which 2 f + 2 can be saved up.  Every view change counts, but only views that never began can spend the last f,
   which are kept for absent primaries.  A view that has begun lasts at least T.

Until a replica has measured f other primaries, it has no par, and the term is a *trial*.  Every wait is then lost time,
and the term is over after T / 4 of it: the slower the primary, the sooner.  A trial is short and its mean is noisy, so
it sets a par only until f regular terms can.

Example: replica 0 is faulty, and a put takes 10 ms under replica 3.  If replica 0 takes 14 ms, it leads until its term
is over.  If it takes 300 ms, it is replaced after T.  If a hostile tenant also makes replicas 1 to 3 look slow, the
ration runs out, and every replica leads for 2.5 T.

Deviation (§4.4): in the paper, only the timeout makes a backup suspect the primary.  Regular view changes and the
comparison with earlier primaries come from Aardvark (Clement et al. 2009).
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.effects import ViewChangeCause
from bft.consensus.liveness.pending_requests import PendingRequests
from bft.consensus.liveness.suspicion import Suspicion
from bft.consensus.ports import BatchOutcomes
from bft.consensus.scheduling.admission import TENANTS
from bft.consensus.view_change import ViewChanges
from bft.protocol.cost import Tenant, declared
from bft.protocol.messages import ReplicaId, RequestId, RequestKind
from bft.protocol.ration import Ration
from bft.protocol.rules.prices import SMALL

_EVERYONE: Final = None  # all tenants together
_TENANTS_MEASURED: Final = 1024  # in one term; further tenants count only towards `_EVERYONE`
_CREDIBLE_WAITS: Final = 4  # fewer cannot show that a tenant is faster than everyone
_TOLERATED: Final = 1.5  # times the par
_LONGEST_TERM: Final = 32  # times the shortest
_TRIAL: Final = 1 / 40  # of the shortest term, in lost time

# These are relative to the request timeout.
_PATIENCE: Final = 1 / 4
_ABSENCE: Final = 1 / 8
_RATION: Final = 2.5  # more than both timeouts together, so that they still double on a network that is too slow
_VERDICT: Final = 5  # a cluster that has executed no request for this long is idle
_EXCUSES: Final = 2  # between two excuses


class TurnAround(NamedTuple):
    """What a backup has measured in this term for the tenant that has lost most, in nanoseconds.

    A trial cannot show that the primary is slow, so it reports neither a tolerated wait nor lost time.
    """

    requests: int
    mean_ns: int
    tolerated_ns: int
    lost_ns: int
    lost_max_ns: int  # the lost time at which the backup complains


@dataclass(slots=True)
class _Waits:
    """One tenant's waits in one term.  Requests that wait at the same time share the weight of one."""

    weight: float = 0.0
    total_ns: float = 0.0
    lost_ns: float = 0.0  # negative if time has been saved
    served_ns: int = 0  # when the latest one ended

    @property
    def mean_ns(self) -> float:
        return self.total_ns / self.weight


class _Record(NamedTuple):
    """The mean waits in a primary's latest term."""

    means_ns: dict[Tenant | None, float]
    was_trial: bool


class Terms:
    """A replica's record of the current and the recent primaries.  All times are monotonic and in nanoseconds."""

    def __init__(
        self,
        context: ReplicaContext,
        current: CurrentView,
        *,
        pending: PendingRequests,
        suspicion: Suspicion,
        view_changes: ViewChanges,
    ) -> None:
        self._context = context
        self._current = current
        self._pending = pending
        self._suspicion = suspicion
        self._view_changes = view_changes
        self._records: dict[ReplicaId, _Record] = {}  # by primary, the latest last
        self._predecessors: list[_Record] = []  # the records that set this term's pars
        self._lengths_ns = deque([0.0] * context.quorums.weak, maxlen=context.quorums.weak)  # of the last terms
        self._length_ns = 0.0  # the work that the last terms justify for this one
        self._left_ns: int | None = None  # since when the replica has waited for a quorum to leave the view too
        self._ration = Ration(saved_ns=0)  # `_charge_ration` sets the savings, which double with the timeouts
        self._backlog_ns = 0  # see `Tick.backlog_ns`
        self._leader: ReplicaId | None = None  # of the term; None during a view change
        self._since_ns: int | None = None  # when the term began, or when a quorum began to wait for it
        self._excused_ns = 0  # no waiting before this time is held against the primary
        self._next_excuse_ns = 0
        self._worked_ns = 0.0
        self._executed_ns = 0
        self._waits: dict[Tenant | None, _Waits] = {}
        self._losers: set[Tenant | None] = set()  # the tenants that have lost too much time
        self._is_over = False
        self._is_late = False  # as of the latest tick: a request or the next primary is overdue

    # --- from one term to the next

    def begin(self) -> None:
        """Begin a term, because the replica has entered a view or has started in one."""
        self._resume_ration()
        self._leader = self._context.quorums.primary(self._current.view)
        self._since_ns = self._excused_ns = self._context.now_ns
        self._is_late = False
        self._predecessors = self._choose_predecessors()

    def _choose_predecessors(self) -> list[_Record]:
        """Return the records to compare the leader with, or none if all of them may be those of its accomplices."""
        quorums = self._context.quorums
        others = [record for primary, record in self._records.items() if primary != self._leader][-quorums.weak :]
        regular = [record for record in others if not record.was_trial]
        if len(regular) >= quorums.f:
            return regular
        return others if len(others) >= quorums.f else []

    @property
    def _is_trial(self) -> bool:
        return not self._predecessors

    @property
    def _is_leader(self) -> bool:
        return self._leader == self._context.id

    def end(self) -> None:
        """Close the record of the view that the replica leaves, for whatever reason, and charge the ration."""
        if self._leader is not None:
            self._lengths_ns.append(self._worked_ns)
            self._length_ns = 2 * max(sorted(self._lengths_ns)[:2])
            self._remember(self._leader)
        self._resume_ration()
        self._charge_ration()
        self._left_ns = self._context.now_ns
        self._leader = self._since_ns = None
        self._worked_ns = 0.0
        self._waits.clear()
        self._losers.clear()
        self._is_over = self._is_late = False

    def _charge_ration(self) -> None:
        """Charge a view change.  It leaves no debt beyond its own price, because timeouts ignore the ration.

        Leaving a view that has begun also leaves the reserve for absent primaries intact.  Otherwise a faulty replica
        that forces view changes could protect a slow primary for f + 1 prices instead of one.
        """
        now_ns = self._context.now_ns
        self._ration.saved_ns = (2 * self._context.quorums.f + 1) * self._price_ns
        self._ration.allow_from(now_ns if self._leader is None else now_ns - self._reserve_ns)
        self._ration.spend(self._price_ns, now_ns)

    def _resume_ration(self) -> None:
        """Earn nothing for the wait for a quorum.  No timer bounds it, so it could pay for every view change."""
        if self._left_ns is not None:
            self._ration.allowed_from_ns += self._context.now_ns - self._left_ns
        self._left_ns = None

    def _remember(self, leader: ReplicaId) -> None:
        if _EVERYONE not in self._waits:
            return
        means_ns = {tenant: self._credible_mean_ns(waits) for tenant, waits in self._waits.items()}
        self._records.pop(leader, None)
        self._records[leader] = _Record(means_ns, was_trial=self._is_trial)
        if len(self._records) > self._context.quorums.weak + 1:  # one more, in case its primary leads again
            del self._records[next(iter(self._records))]

    def _credible_mean_ns(self, waits: _Waits) -> float:
        """Return a tenant's mean.  One lucky wait must not set a par that ends the next f + 1 terms early."""
        if waits.weight >= _CREDIBLE_WAITS:
            return waits.mean_ns
        return max(waits.mean_ns, self._waits[_EVERYONE].mean_ns)

    def expect_primary(self) -> None:
        """Start the wait for the next primary's own VIEW-CHANGE, once a quorum has sent theirs."""
        if self._since_ns is None:
            self._since_ns = self._context.now_ns
            self._resume_ration()

    # --- measuring

    def excuse(self) -> None:
        """Do not hold the waiting so far against the primary, because this replica was paused or behind.

        This is rare, because a faulty primary can pause a backup with expensive batches.
        """
        if self._context.now_ns >= self._next_excuse_ns:
            self._excused_ns = self._context.now_ns
            self._next_excuse_ns = self._context.now_ns + _EXCUSES * self._timeout_ns

    def on_executed(self, executed: BatchOutcomes, longest_wait_ns: int) -> None:
        """Measure a batch.  Call this while its requests are still in the pool.

        A primary measures its own trial, so that it has a par as early as its backups and expects the term to end.
        """
        if self._leader is None or not executed.requests:
            return
        now_ns = self._context.now_ns
        gap_ns = now_ns - max(self._executed_ns, self._since_ns or 0)
        self._worked_ns += min(gap_ns, max(self._patience_ns, longest_wait_ns))  # the rest may have been idle
        self._executed_ns = now_ns
        if self._worked_ns >= 1.5 * self._term_ns:  # no checkpoint has come
            self._is_over = True
        if longest_wait_ns and (self._is_trial or not self._is_leader):
            for tenant, arrived_ns in self._samples(executed).items():
                self._measure(tenant, now_ns - max(arrived_ns, self._excused_ns))

    def _samples(self, executed: BatchOutcomes) -> dict[Tenant | None, int]:
        """Return when each tenant's oldest small request in a batch arrived, unless it has overtaken a relayed one.

        A wait counts only from the end of the previous one, so a prompt request could otherwise hide all older ones.
        """
        done = dict.fromkeys([request.message.id for request in executed.requests if declared(request) <= SMALL])
        timers = self._pending.timers.running
        overtaken_ns = self._arrivals([key for key in timers if key not in done and timers[key].estimate.is_small])
        arrivals_ns = self._arrivals(done)
        return {tenant: ns for tenant, ns in arrivals_ns.items() if ns <= overtaken_ns.get(tenant, ns)}

    def _arrivals(self, request_ids: Iterable[RequestId]) -> dict[Tenant | None, int]:
        """Return the earliest arrival among those of the requests that are pending and measured, by tenant."""
        arrivals_ns: dict[Tenant | None, int] = {}
        for pending in filter(None, map(self._pending.pool.get, request_ids)):
            # Clients register before their load begins, so these waits would set the par of an idle cluster.
            if pending.request.message.kind is RequestKind.REGISTER:
                continue
            for tenant in (_EVERYONE, pending.tenant):
                arrivals_ns[tenant] = min(pending.arrived_ns, arrivals_ns.get(tenant, pending.arrived_ns))
        return arrivals_ns

    def _measure(self, tenant: Tenant | None, waited_ns: int) -> None:
        if waited_ns <= 0 or (tenant not in self._waits and len(self._waits) >= _TENANTS_MEASURED):
            return
        now_ns = self._context.now_ns
        waits = self._waits.setdefault(tenant, _Waits(served_ns=now_ns - waited_ns))
        weight = min(1.0, (now_ns - waits.served_ns) / waited_ns)
        waits.served_ns = now_ns
        waits.weight += weight
        waits.total_ns += weight * waited_ns
        waits.lost_ns = max(-self._timeout_ns, waits.lost_ns + weight * (waited_ns - self._tolerated_ns(tenant)))
        if waits.lost_ns >= self._lost_max_ns and not self._is_leader:
            self._losers.add(tenant)
        else:
            self._losers.discard(tenant)

    def _tolerated_ns(self, tenant: Tenant | None) -> float:
        """Return the longest wait that loses no time.  A tenant that a primary did not serve has everyone's mean."""
        means_ns = [each.means_ns.get(tenant, each.means_ns[_EVERYONE]) for each in self._predecessors]
        return _TOLERATED * min(means_ns, default=0)

    def on_stable(self) -> None:
        """End a full term just after a checkpoint, where a view change costs least."""
        if self._worked_ns >= self._term_ns:
            self._is_over = True

    # --- judging

    @property
    def reason_to_complain(self) -> ViewChangeCause | None:
        """Why the view should end now, or None if it should not or may not yet."""
        now_ns = self._context.now_ns
        if not (self._is_late or self._has_verdict) or not self._context.quorums.f or now_ns < self._allowed_from_ns:
            return None
        if self._leader is None:
            return None if self._view_changes.has_primary_joined else ViewChangeCause.ABSENT_PRIMARY
        if self._is_late or (self._losers and not self._is_trial):
            return ViewChangeCause.SLOW_PRIMARY
        return ViewChangeCause.TERM_OVER

    @property
    def _has_verdict(self) -> bool:
        """Whether the executed batches are a reason to end the term.  They are none once the cluster is idle."""
        if not (self._losers or self._is_over):
            return False
        return self._context.now_ns < self._executed_ns + _VERDICT * self._timeout_ns

    @property
    def _allowed_from_ns(self) -> int:
        """When the ration allows a complaint.  The bound on delay also needs each primary to get a fair start."""
        if self._leader is None or self._since_ns is None:
            return self._ration.allowed_from_ns
        tenants = max(TENANTS, len(self._pending.pool.bytes_of))
        started_ns = self._since_ns + self._timeout_ns * tenants // TENANTS
        return max(started_ns, self._ration.allowed_from_ns + self._reserve_ns)

    def on_tick(self, backlog_ns: int) -> None:
        """Check whether a wait that is still going on is too long, once everything received by then has been read."""
        self._backlog_ns = backlog_ns
        late_ns = self._late_ns()
        self._is_late = late_ns is not None and late_ns <= self._context.now_ns

    def due_ns(self) -> int | None:
        """Return when a tick could give a reason to complain.  Call this at the end of every step."""
        now_ns = self._context.now_ns
        late_ns = self._late_ns()
        if late_ns is None or late_ns > now_ns:
            self._is_late = False
        if self._is_late or self._has_verdict:
            allowed_ns = self._allowed_from_ns
            return allowed_ns if allowed_ns > now_ns else None
        return late_ns

    def _late_ns(self) -> int | None:
        """Return when the next primary is absent, or the first of the relayed requests is too late."""
        if self._since_ns is None or self._context.recovering:
            return None
        if self._leader is None:
            return self._since_ns + int(_ABSENCE * self._timeout_ns) + self._backlog_ns
        timers = self._pending.timers.running
        if not timers:
            return None
        started_ns = {timer.payer: timer.started_ns for timer in reversed(timers.values()) if timer.estimate.is_small}
        due_ns = [max(ns, self._excused_ns) + self._tolerated_ns(tenant) for tenant, ns in started_ns.items()]
        return int(min(due_ns) + self._patience_ns) + self._backlog_ns if due_ns else None

    @property
    def has_served(self) -> bool:
        """Whether the primary has served most of its term.  Replicas count slightly different amounts of work."""
        if self._is_trial and any(waits.lost_ns >= self._lost_max_ns / 2 for waits in self._waits.values()):
            return True
        return self._worked_ns >= self._term_ns / 2

    @property
    def _term_ns(self) -> float:
        return min(max(self._shortest_ns, self._length_ns), _LONGEST_TERM * self._shortest_ns)

    @property
    def _shortest_ns(self) -> int:
        return self._context.parameters.thresholds.term_timeouts * self._timeout_ns

    @property
    def _lost_max_ns(self) -> float:
        return _TRIAL * self._shortest_ns if self._is_trial else self._patience_ns

    @property
    def _timeout_ns(self) -> int:
        parameters = self._context.parameters
        return max(parameters.request_timeout_ns, parameters.timeout_min_ns)

    @property
    def _price_ns(self) -> int:
        """How long the ration needs to earn one view change.  Unlike the other times, it doubles with the timeouts."""
        return int(_RATION * max(self._suspicion.request_timeout_ns, self._suspicion.view_change_timeout_ns))

    @property
    def _reserve_ns(self) -> int:
        return self._context.quorums.f * self._price_ns

    @property
    def _patience_ns(self) -> float:
        return _PATIENCE * self._timeout_ns

    def turn_around(self) -> TurnAround | None:
        """Return the measurements of this term, or None on the primary and if there are none."""
        if self._is_leader or _EVERYONE not in self._waits:
            return None
        tenant, worst = max(self._waits.items(), key=lambda each: each[1].lost_ns)
        return TurnAround(
            requests=round(worst.weight),
            mean_ns=int(worst.mean_ns),
            tolerated_ns=int(self._tolerated_ns(tenant)),
            lost_ns=0 if self._is_trial else max(0, int(worst.lost_ns)),
            lost_max_ns=int(self._patience_ns),
        )
