"""Rank the catalogue's behaviours by the throughput that they leave, in the simulator at production settings.

Every figure describes the first minute of an attack, so a single view change costs a few percent, and a lasting attack
shows in full.  Simulating each minute to its end would take hours.  A run therefore stops once it is steady, and its
steady stretch stands for the rest of the minute.  See docs/reference/behaviours.md for what that can miss.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from statistics import fmean, median
from typing import Final, Literal, NamedTuple, TypeAlias

from bft.client.protocol.collector import AcceptedOutcome
from bft.protocol.messages import ReplicaId, Request
from bft.protocol.parameters import Parameters
from bft.sim.behaviours.catalogue import CATALOGUE, MeasuredRole
from bft.sim.behaviours.combinators import pull_trigger
from bft.sim.behaviours.replica import ByzantineReplica
from bft.sim.clients.correct import SimulatedClient
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation, gc_disabled

Network: TypeAlias = Literal["lan", "wan"]
Liars: TypeAlias = tuple[tuple[ReplicaId, str], ...]  # each with its behaviour

CALLERS: Final = 3  # each has its own key, and waits for a reply before its next call
LINK_DELAYS_NS: Final[dict[Network, int]] = {"lan": MS // 4, "wan": 20 * MS}  # the mean, one way
ATTACK_NS: Final = 60 * SECOND

_WARM_UP_NS: Final = 3 * SECOND  # the replicas start and measure their round trips, and the callers open their sessions
_TAKEOVER_NS: Final = 15 * SECOND  # for a liar that begins as a backup to become the primary
_STEP_NS: Final = 2 * MS  # the resolution of the reported times, or 1% of the time if that is more
_SETTLING_CALLS: Final = 2  # per caller, between a view change and the steady stretch
_STEADY_CALLS: Final = 48  # the usual length of the steady stretch
_PATIENT_CALLS: Final = 240  # its length after a stall, or if nobody has lied yet
_SUSPECT_CALLS: Final = 150  # its length under a faulty primary that is slow, and so may yet be replaced
_STALL: Final = 3  # times the caller's median latency
_SLOW: Final = 2  # times the usual latency

# The settings to try instead of the defaults, strongest first if a defence has a limit.  Backups tolerate a clock that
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
    """The estimated effect of an attack during its first minute.  Times count from the start of the attack."""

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

    @property
    def faults(self) -> tuple[str, ...]:
        return tuple(f"{replica}={text}" for replica, text in self.accomplices + self.liars)


def screen(network: Network, on_progress: Callable[[str], None]) -> list[Screened]:
    """Return a row for each behaviour and role at its worst strength, worst first.

    `on_progress` receives a line before each row is measured.  Raises `Violation` if a run breaks an invariant.
    """
    groups = list(attacks())
    rows = []
    for number, strengths in enumerate(groups, 1):
        on_progress(f"{network} {number}/{len(groups)}: {' '.join(strengths[0].faults)}")
        rows.append(_worst(strengths, network))
    return sorted(rows, key=lambda row: row.share)


def _worst(strengths: Sequence[Attack], network: Network) -> Screened:
    rows = []
    for attack in strengths:
        rows.append(measure(attack, network))
        if rows[0].replaced_s is not None and rows[-1].replaced_s is None:
            break  # this strength is just below the limit, so weaker ones do less harm
    return min(rows, key=lambda row: row.share)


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
            return Attack(4, ((0, text),))
        case MeasuredRole.BACKUP:
            return Attack(4, ((3, text),))
        case MeasuredRole.NEW_PRIMARY:
            return Attack(7, ((1, text),), accomplices=((0, "silent"),))
        case MeasuredRole.NEW_BACKUP:
            return Attack(7, ((2, text),), accomplices=((0, "silent"),))
        case MeasuredRole.SOURCE:
            return Attack(7, ((1, text),), accomplices=((0, "drop_to"),))


def measure(attack: Attack, network: Network, *, steady_ns: int = 0) -> Screened:
    """Simulate one attack, and compare it with a cluster of the same size without a fault.

    The run does not stop before it has been steady for `steady_ns`.
    """
    with gc_disabled():
        trial = _Trial(attack, network)
        minute = trial.estimate(slow_ns=_SLOW * usual_latency_ms(attack.replicas, network) * MS, steady_ns=steady_ns)
    return _row(attack, network, trial, minute)


def measure_unless_replaced(attack: Attack, network: Network, *, calls: int) -> Screened | None:
    """Simulate `calls` calls under a lying primary, or return None if it will not last for a minute."""
    with gc_disabled():
        trial = _Trial(attack, network)
        minute = trial.estimate_while_leading(calls)
    return None if minute is None else _row(attack, network, trial, minute)


def usual_latency_ms(replicas: int, network: Network) -> float:
    """Return the mean latency without a fault."""
    return CALLERS * ATTACK_NS / _usual_calls(replicas, network) / MS


def _row(attack: Attack, network: Network, trial: _Trial, minute: _Minute) -> Screened:
    return Screened(
        faults=attack.faults,
        replicas=attack.replicas,
        lies=minute.lies,
        convicted_s=trial.convicted_s,
        replaced_s=trial.replaced_s,
        share=minute.calls / _usual_calls(attack.replicas, network),
        p99_ms=minute.p99_ns / MS,
    )


@cache
def _usual_calls(replicas: int, network: Network) -> float:
    with gc_disabled():
        return _Trial(Attack(replicas), network).estimate(slow_ns=ATTACK_NS).calls


class _Minute(NamedTuple):
    calls: float
    lies: int
    p99_ns: int


class _Mark(NamedTuple):
    """A trial's totals at one moment."""

    elapsed_ns: int
    calls: list[int]  # by caller
    lies: int
    lost: float  # see `_Trial._lost`


class _Trial(Simulation):
    """A simulation in which the attack and a closed loop of callers start together."""

    def __init__(self, attack: Attack, network: Network) -> None:
        super().__init__(
            SimOptions(
                seed=1,
                n=attack.replicas,
                timely=True,
                request_timeout_ns=Parameters(n=attack.replicas).request_timeout_ns,
                clients=CALLERS,
                requests=0,
                operations=1,
                in_flight=1,
                delay_ns=LINK_DELAYS_NS[network],
                measured_costs=True,
                round_events_max=128,
                fault_phase_ns=_WARM_UP_NS,
                byzantine=tuple((replica, f"{text}@signal") for replica, text in attack.accomplices + attack.liars),
            )
        )
        self.convicted_s: float | None = None
        self.replaced_s: float | None = None
        self._has_stalled = False
        self._liars = {replica for replica, _ in attack.liars}
        self._counters = [
            host.core.count_lies(lambda: self._elapsed_ns / SECOND)
            for host in self.hosts
            if host.id in self._liars and isinstance(host.core, ByzantineReplica)
        ]

    def estimate(self, *, slow_ns: float, steady_ns: int = 0) -> _Minute:
        """Run until the attack is steady or the minute is over.  A mean latency above `slow_ns` counts as slow."""
        self._start_attack()
        views = self._views
        changed = self._mark()
        steady: _Mark | None = None
        while self._elapsed_ns < ATTACK_NS:
            self._step()
            if self._views != views:
                views = self._views
                changed = self._mark()
                steady = None
            elif steady is None:
                if min(map(len, self._latencies_since(changed))) >= _SETTLING_CALLS:
                    steady = self._mark()
            elif self._elapsed_ns - steady.elapsed_ns >= steady_ns and self._is_long_enough(steady, slow_ns):
                if self._has_stalled or not self._contains_stall(steady):
                    return self._extrapolate(steady)
                self._has_stalled = True  # a new and longer stretch shows whether the stall recurs
                steady = self._mark()
        latencies = self._observed()
        return _Minute(len(latencies), self._lies, _p99_ns(latencies))

    def estimate_while_leading(self, calls: int) -> _Minute | None:
        """Wait until a liar leads, and run for `calls` calls.  Return None if it is replaced, or is going to be."""
        self._start_attack()
        while not self._is_led_by_liar and self._elapsed_ns < _TAKEOVER_NS:
            self._step()
        self._run_while_leading(self._mark(), calls // 5)  # the callers adapt to the attack
        steady = self._mark()
        self._run_while_leading(steady, calls)
        if not self._is_led_by_liar or self._will_be_replaced(steady):
            return None
        self.replaced_s = None
        return self._extrapolate(steady)

    def _run_while_leading(self, since: _Mark, calls: int) -> None:
        while self._is_led_by_liar:
            by_caller = self._latencies_since(since)
            if all(by_caller) and (sum(map(len, by_caller)) >= calls or self._elapsed_ns >= ATTACK_NS):
                return
            self._step()

    def _step(self) -> None:
        self.scheduler.run_until(self.scheduler.now_ns + max(_STEP_NS, self._elapsed_ns // 100))
        self._note_defences()

    @property
    def _is_led_by_liar(self) -> bool:
        return all(core.active and core.primary in self._liars for core in self._cores)

    @property
    def _lost(self) -> float:
        """How close f + 1 correct backups are to a complaint about lost time, from 0 to 1."""
        measured = [host.core.turn_around(host.monotonic_ns()) for host in self.correct if host.core is not None]
        lost = sorted([each.lost_ns / each.lost_max_ns if each else 0 for each in measured])
        return lost[-self._cores[0].quorums.weak]

    def _will_be_replaced(self, steady: _Mark) -> bool:
        """Return whether the lost time, growing as it has since `steady`, ends the view within the minute."""
        growth = (self._lost - steady.lost) / (self._elapsed_ns - steady.elapsed_ns)
        return self._lost + growth * (ATTACK_NS - self._elapsed_ns) >= 1

    def _start_attack(self) -> None:
        self.watch(0)
        for host in self.hosts:
            if host.behaviour is not None:
                pull_trigger(host.behaviour)
        for client in self.clients:
            client.request_once_more()

    def _on_accepted(self, client: SimulatedClient, request: Request, accepted: AcceptedOutcome) -> None:
        super()._on_accepted(client, request, accepted)
        if self._elapsed_ns > 0:
            self.scheduler.after(1, client.request_once_more)

    @property
    def _elapsed_ns(self) -> int:
        return self.scheduler.now_ns - _WARM_UP_NS

    @property
    def _views(self) -> list[tuple[int, bool]]:
        return [(core.view, core.active) for core in self._cores]

    @property
    def _lies(self) -> int:
        return sum(counter.total for counter in self._counters)

    def _mark(self) -> _Mark:
        return _Mark(self._elapsed_ns, [client.accepted for client in self.clients], self._lies, self._lost)

    def _latencies_since(self, mark: _Mark) -> list[list[int]]:
        return [client.latencies_ns[calls:] for client, calls in zip(self.clients, mark.calls, strict=True)]

    def _note_defences(self) -> None:
        cores = self._cores
        if self.convicted_s is None and self._liars <= {proof.accused for core in cores for proof in core.evidence}:
            self.convicted_s = self._elapsed_ns / SECOND
        if self.replaced_s is None and cores[0].view and self._has_correct_primary:
            self.replaced_s = self._elapsed_ns / SECOND

    def _is_long_enough(self, steady: _Mark, slow_ns: float) -> bool:
        """Return whether the stretch since `steady` can stand for the rest of the minute."""
        by_caller = self._latencies_since(steady)
        calls = sum(map(len, by_caller))
        if calls < _STEADY_CALLS or not all(by_caller):
            return False
        if not self._has_correct_primary and max(map(fmean, by_caller)) > slow_ns:
            return calls >= _SUSPECT_CALLS and not self._will_be_replaced(steady)
        if self._has_stalled or not (self._lies or self._cores[0].view):
            return calls >= _PATIENT_CALLS
        return True

    def _contains_stall(self, steady: _Mark) -> bool:
        return any(max(each) > _STALL * median(each) for each in self._latencies_since(steady))

    def _observed(self) -> list[tuple[int, float]]:
        """Return the latency of every finished call, each with a weight of 1."""
        return [(latency_ns, 1) for client in self.clients for latency_ns in client.latencies_ns]

    def _extrapolate(self, steady: _Mark) -> _Minute:
        """Fill the rest of the minute by repeating each caller's calls since `steady`."""
        left_ns = ATTACK_NS - self._elapsed_ns
        weighted = self._observed()
        for latencies_ns in self._latencies_since(steady):
            repeats = left_ns / sum(latencies_ns)
            weighted += [(latency_ns, repeats) for latency_ns in latencies_ns]
        further_lies = (self._lies - steady.lies) * left_ns // (self._elapsed_ns - steady.elapsed_ns)
        return _Minute(sum(weight for _, weight in weighted), self._lies + further_lies, _p99_ns(weighted))


def _p99_ns(weighted: Sequence[tuple[int, float]]) -> int:
    """Return the 99th percentile of weighted latencies, or the whole minute if no call finished."""
    above = sum(weight for _, weight in weighted) / 100
    for latency_ns, weight in sorted(weighted, reverse=True):
        above -= weight
        if above < 0:
            return latency_ns
    return ATTACK_NS
