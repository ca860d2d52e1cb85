"""Rank the catalogue's behaviours by the throughput that they leave, in the simulator at production settings.

Every run is simulated to its end, because a primary's term makes no stretch of it typical.  A behaviour that
needs a view change or a lagging peer runs among seven replicas.  That peer fetches only batches, never a whole
state, and the callers make no fast reads, so a row without lies says nothing about its behaviour.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from statistics import fmean
from typing import Final, Literal

from bft.client.protocol.collector import AcceptedOutcome
from bft.protocol.messages import ReplicaId, Request
from bft.protocol.parameters import Parameters
from bft.protocol.quorum import Quorums
from bft.sim.attacks import RequestStream
from bft.sim.behaviours.catalogue import CATALOGUE, MeasuredRole
from bft.sim.clients.correct import SimulatedClient
from bft.sim.options import LONG_TERMS, SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation

type Network = Literal["lan", "wan"]
type Liars = tuple[tuple[ReplicaId, str], ...]  # each with its behaviour
type HostileTenants = Literal["", "look slow", "slow down"]

CALLERS: Final = 3  # each has its own key, and waits for a reply before its next call
LINK_DELAYS_NS: Final[dict[Network, int]] = {"lan": MS // 4, "wan": 20 * MS}  # the mean, one way
SCREENED_S: Final = 30  # covers the shortest term of a faulty primary

_WARM_UP_NS: Final = 3 * SECOND  # the replicas start, and the callers open their sessions
_STEP_NS: Final = 10 * MS  # the resolution of the reported times
_MEASURED_CALLS: Final = 600  # enough for a mean latency, and for the backups' sample
# A LAN carries 500 calls a second, which would take hours to simulate.  While a correct primary leads it undisturbed,
# the callers therefore call for only a part of each period, and the remainder counts at the latency of that part.
_PERIOD_NS: Final = 400 * MS
_CALLING_NS: Final = 30 * MS
_UNDISTURBED_NS: Final = SECOND  # since the last view change

_STRIKE_NS: Final = 250 * MS
_PROMPT: Final = RequestStream(to="all")
_HIDDEN: Final = RequestStream(to="backups", count=2, size=50_000)  # relays are paced, so these wait long
_EXPENSIVE: Final = RequestStream(to="primary", work=12 << 20)

# The settings to try instead of the defaults.  Backups tolerate a clock that
# is behind by 30 s.  For the longest delay that they tolerate, see `bft.sim.search.strategy_search`.
_STRENGTHS: Final = {
    "slow_primary": ("percent=20",),
    "clock_ahead": ("s=3600", "s=1"),
    "clock_behind": ("s=3600", "s=29"),
    "drop_to": ("targets=2", "targets=1"),
    "replayed_requests": ("count=4", "count=255"),
    "replay": ("chance=1",),
    "flood": ("ms=50,times=4", "ms=50,times=12"),
    "show_and_hide": ("ms=1", "ms=60000"),
    "view_change_spam": ("ms=10", "ms=100,jump=1000"),
    "view_max": ("ms=10",),
    "huge_certificates": ("ms=50",),
    "withhold_view_change": ("others=0", "others=2"),
}
_ALSO_AS_BACKUP: Final = ("equivocate", "silent", "delay")


@dataclass(frozen=True, slots=True)
class Screened:
    """The effect of an attack during one run.  Times count from the start of the attack."""

    faults: tuple[str, ...]  # each as `--behaviour` accepts it
    replicas: int
    lies: int  # without those of an accomplice; 0 if the behaviour had no chance to act
    convicted_s: float | None  # until correct replicas had evidence against every liar
    replaced_s: float | None  # until all correct replicas followed a correct primary in a later view
    share: float  # of the throughput without a fault
    p99_ms: float
    kind: str = ""  # of a strategy that the search has found


@dataclass(frozen=True, slots=True)
class Attack:
    """The faulty replicas of one run."""

    replicas: int
    liars: Liars = ()
    accomplices: Liars = ()  # they only cause the view change or the lag that the liars need
    #: While a correct primary leads, two tenants take turns to wait long, or they have it execute expensive requests.
    tenants: HostileTenants = ""
    #: The terms are as long as in an old cluster, and the run begins when the correct primaries have handed over.
    is_settled: bool = False
    #: The attack begins after the trials, in which no delay is tolerated.  The replica that leads then has number 0.
    after_trials: bool = False

    @property
    def faults(self) -> tuple[str, ...]:
        return tuple(f"{replica}={text}" for replica, text in self.accomplices + self.liars)

    @property
    def first_view(self) -> int:
        return Quorums.of(self.replicas).f if self.after_trials else 0

    def placed(self, liars: Liars) -> Liars:
        """Return the liars with their replicas' real numbers."""
        return tuple(((replica + self.first_view) % self.replicas, text) for replica, text in liars)


def screen(network: Network, on_progress: Callable[[str], None]) -> list[Screened]:
    """Return a row for each behaviour and role at its worst strength, worst first.

    `on_progress` receives a line before each row is measured.  Raises `Violation` if a run breaks an invariant.
    """
    groups = list(attacks())
    rows = []
    for number, strengths in enumerate(groups, 1):
        on_progress(f"{network} {number}/{len(groups)}: {' '.join(strengths[0].faults)}")
        rows.append(min([measure(attack, network) for attack in strengths], key=lambda row: row.share))
    return sorted(rows, key=lambda row: row.share)


def attacks() -> Iterator[list[Attack]]:
    """Yield the attacks of different strengths for each behaviour and role."""
    yield [Attack(7, ((0, "equivocate"), (1, "equivocate")))]
    for entry in CATALOGUE:
        if entry.name == "strategy":  # it has a search of its own
            continue
        texts = [f"{entry.name}({settings})" for settings in _STRENGTHS.get(entry.name, ())] or [entry.name]
        yield [_in_role(entry.role, text) for text in texts]
        if entry.name in _ALSO_AS_BACKUP:
            yield [_in_role(MeasuredRole.BACKUP, entry.name)]


def _in_role(role: MeasuredRole, text: str) -> Attack:
    match role:
        case MeasuredRole.PRIMARY:
            return Attack(4, ((0, text),), after_trials=True)
        case MeasuredRole.BACKUP:
            return Attack(4, ((3, text),))
        case MeasuredRole.NEW_PRIMARY:
            return Attack(7, ((1, text),), accomplices=((0, "silent"),))
        case MeasuredRole.NEW_BACKUP:
            return Attack(7, ((2, text),), accomplices=((0, "silent"),))
        case MeasuredRole.SOURCE:
            return Attack(7, ((1, text),), accomplices=((0, "drop_to"),))


def measure(attack: Attack, network: Network, *, seconds: int = SCREENED_S) -> Screened:
    """Simulate one attack, and compare it with a cluster of the same size without a fault."""
    attempt = _Attempt(attack, network)
    attempt.start()
    attempt.run_for(seconds * SECOND)
    return Screened(
        faults=attack.faults,
        replicas=attack.replicas,
        lies=attempt.lies,
        convicted_s=attempt.convicted_s,
        replaced_s=attempt.replaced_s,
        share=attempt.calls * usual_latency_ms(attack.replicas, network) / (CALLERS * seconds * 1000),
        p99_ms=(attempt.p99_ns or seconds * SECOND) / MS,
    )


def tolerated_latency_ms(attack: Attack, network: Network) -> float | None:
    """Return the mean latency under a liar in a short run, or None if the backups find that it loses time.

    This only guides the search.  No published figure comes from it.
    """
    attempt = _Attempt(attack, network)
    attempt.start()
    attempt.run_calls(_MEASURED_CALLS // 2)
    return attempt.mean_ms if attempt.is_tolerated else None


@cache
def usual_latency_ms(replicas: int, network: Network) -> float:
    """Return the mean latency without a fault."""
    attempt = _Attempt(Attack(replicas), network)
    attempt.start()
    attempt.run_calls(_MEASURED_CALLS)
    return attempt.mean_ms


class _Attempt(Simulation):
    """A simulation in which the attack and a closed loop of callers start together."""

    def __init__(self, attack: Attack, network: Network) -> None:
        faulty = attack.placed(attack.accomplices + attack.liars)
        super().__init__(
            SimOptions(
                seed=1,
                n=attack.replicas,
                timely=True,
                request_timeout_ns=Parameters(n=attack.replicas).request_timeout_ns,
                limits=LONG_TERMS if attack.is_settled else (),
                clients=CALLERS,
                requests=0,
                operations=1,
                in_flight=1,
                delay_ns=LINK_DELAYS_NS[network],
                measured_costs=True,
                execution_ns_per_byte=5 if attack.tenants == "slow down" else 0,
                round_events_max=128,
                fault_phase_ns=_WARM_UP_NS,
                byzantine=tuple((replica, f"{text}@signal") for replica, text in faulty),
                tenants=((RequestStream(every_ms=10**9),),) * 2 if attack.tenants else (),
            )
        )
        self.convicted_s: float | None = None
        self.replaced_s: float | None = None
        self._attack = attack
        self._may_rest = network == "lan" and not attack.tenants
        self._began_ns = self._changed_ns = _WARM_UP_NS
        self._views: list[tuple[int, bool]] = []
        self._latencies: list[tuple[int, float]] = []  # each with the number of calls that it stands for
        self._resting: dict[SimulatedClient, int] = {}  # since when
        self._liars = {replica for replica, _ in attack.placed(attack.liars)}

    # --- running

    def start(self) -> None:
        self.watch(0)
        for client in self.clients:
            client.request_once_more()
        while not all(core.active and core.view >= self._attack.first_view for core in self._cores):
            self.run_for(_STEP_NS)
        self._begin_misbehaving()
        if self._attack.tenants:
            self._strike()
        while self._attack.is_settled and self._leader not in self._liars:
            self.run_calls(_MEASURED_CALLS)
            leader = self._leader
            self.hosts[leader].transfer_leadership()
            while self._leader == leader:
                self.run_for(_STEP_NS)
        self._began_ns = self.scheduler.now_ns
        self._latencies.clear()
        self.replaced_s = None

    def run_calls(self, calls: int) -> None:
        """Run until so many more calls have really been made."""
        until = sum(client.accepted for client in self.clients) + calls
        while sum(client.accepted for client in self.clients) < until:
            self.run_for(_STEP_NS)

    def run_for(self, duration_ns: int) -> None:
        for _ in range(duration_ns // _STEP_NS):
            self.scheduler.run_until(self.scheduler.now_ns + _STEP_NS)
            self._note_defences()
            if not self._is_resting_time:
                self._wake_callers()

    def _strike(self) -> None:
        """Send the hostile tenants' next requests.  Each looks slow in every other view, so that it has a low par."""
        view = max(core.view for core in self._cores)
        for number, key in enumerate(self._adversary.keys):
            stream = _PROMPT
            if self.hosts[self._leader].correct and number == view % 2:
                stream = _HIDDEN if self._attack.tenants == "look slow" else _EXPENSIVE
            for addressed in self._adversary.burst(stream, key):
                self._from_tenant(key, *addressed)
        self.scheduler.after(_STRIKE_NS, self._strike)

    # --- the callers

    def _on_accepted(self, client: SimulatedClient, request: Request, accepted: AcceptedOutcome) -> None:
        super()._on_accepted(client, request, accepted)
        if self.scheduler.now_ns > _WARM_UP_NS:
            self.scheduler.after(1, self._call_again, client)

    def _call_again(self, client: SimulatedClient) -> None:
        self._latencies += [(latency_ns, 1) for latency_ns in client.latencies_ns]
        client.latencies_ns.clear()
        if self._is_resting_time:
            self._resting[client] = self.scheduler.now_ns
        else:
            client.request_once_more()

    @property
    def _is_resting_time(self) -> bool:
        now_ns = self.scheduler.now_ns
        is_undisturbed = now_ns > self._changed_ns + _UNDISTURBED_NS and self.hosts[self._leader].correct
        return self._may_rest and is_undisturbed and now_ns % _PERIOD_NS > _CALLING_NS

    def _wake_callers(self) -> None:
        if not self._resting:
            return
        recent_ns = [latency_ns for latency_ns, _ in self._latencies[-4 * CALLERS :]]
        rested_ns = sum(self.scheduler.now_ns - since_ns for since_ns in self._resting.values())
        self._latencies += [(latency_ns, rested_ns / sum(recent_ns)) for latency_ns in recent_ns]
        for client in self._resting:
            client.request_once_more()
        self._resting.clear()

    # --- the results

    @property
    def _elapsed_s(self) -> float:
        return (self.scheduler.now_ns - self._began_ns) / SECOND

    @property
    def _leader(self) -> ReplicaId:
        return max(core.view for core in self._cores) % self.options.n

    def _note_defences(self) -> None:
        cores = self._cores
        views = [(core.view, core.active) for core in cores]
        if views != self._views:
            self._views = views
            self._changed_ns = self.scheduler.now_ns
        if self.convicted_s is None and self._liars <= {proof.accused for core in cores for proof in core.evidence}:
            self.convicted_s = self._elapsed_s
        if self.replaced_s is None and cores[0].view > self._attack.first_view and self._has_correct_primary:
            self.replaced_s = self._elapsed_s

    @property
    def is_tolerated(self) -> bool:
        """Whether a liar has led since the start, and at most f correct backups find that it loses time."""
        measured = [core.turn_around() for core in self._cores]
        losing = sum(each.mean_ns > each.tolerated_ns for each in measured if each)
        return self.replaced_s is None and losing < self._cores[0].quorums.weak

    @property
    def lies(self) -> int:
        return sum(self.hosts[liar].lies.total for liar in self._liars)

    @property
    def calls(self) -> float:
        return sum(weight for _, weight in self._latencies)

    @property
    def mean_ms(self) -> float:
        return fmean(*zip(*self._latencies, strict=True)) / MS

    @property
    def p99_ns(self) -> int | None:
        """The 99th percentile of the latencies, or None if no call has finished."""
        above = self.calls / 100
        for latency_ns, weight in sorted(self._latencies, reverse=True):
            above -= weight
            if above < 0:
                return latency_ns
        return None
