"""Search for the faulty replicas that cost the most throughput and are not replaced within a minute.

For each kind of attack, the search draws settings of the behaviour `strategy`, and bisects for the longest delay at
which the faulty primary keeps its place.  It knows nothing about the backups' tolerance.  Short runs guide the search,
and a longer one measures the worst strategy of each kind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final, NamedTuple

from bft.protocol.messages import ReplicaId
from bft.sim.scheduler import MS
from bft.sim.search.screening import (
    Attack,
    Liars,
    Network,
    Screened,
    measure,
    measure_unless_replaced,
    usual_latency_ms,
)

_DRAWS: Final = 2  # for each kind
_BISECTIONS: Final = 5
_SEARCH_CALLS: Final = 60
_CONFIRMING_CALLS: Final = 360
_STEADY_NS: Final = 700 * MS  # longer than a liar needs to provoke the next view change on a LAN
_WEAKER: Final = 0.85  # the next delay to try if the longer run ends in a view change
_IN_LATENCIES: Final = ("ms", "unseen_ms", "period_ms")  # these settings are drawn as multiples of the usual latency


@dataclass(frozen=True, slots=True)
class Kind:
    """A family of strategies.  `choices` lists the possible values of each setting."""

    name: str
    choices: Mapping[str, Sequence[float]] = field(default_factory=dict)
    replicas: int = 4
    liars: tuple[ReplicaId, ...] = (0,)
    accomplices: Liars = ()
    also: str = ""  # another behaviour of the liars
    delay_max: int = 8  # in usual latencies; 0 if the liars do not try to stay in the lead

    def draw(self, chance: Random, latency_ms: float) -> dict[str, int]:
        drawn = {name: chance.choice(values) for name, values in self.choices.items()}
        return {name: round(value * latency_ms if name in _IN_LATENCIES else value) for name, value in drawn.items()}

    def attack(self, settings: Mapping[str, int], delay_ms: int) -> Attack:
        listed = ",".join(f"{name}={value}" for name, value in {"ms": delay_ms, **settings}.items() if value)
        text = f"strategy({listed})" if listed else "strategy"
        if self.also:
            text += f"+{self.also}"
        return Attack(self.replicas, tuple((liar, text) for liar in self.liars), self.accomplices)


_UNSEEN: Final = (0.5, 1, 2)
# A backup that is always starved complains in the end.  The others then judge more strictly, which no short run shows.
_STARVING: Final = {"mute": (1,), "rotate": (1, 4, 16)}

KINDS: Final = (
    Kind("steady delay"),
    Kind("duty cycle", {"duty": (10, 25, 50, 75), "period_ms": (4, 8, 16)}, delay_max=32),
    Kind("victims", {"spared": (1, 2)}),
    Kind("small batches", {"batch": (1, 2)}),
    Kind("replayed padding", also="replayed_requests(count=255)"),
    Kind("prompt only if seen", {"unseen_ms": _UNSEEN}),
    Kind("serves only relays", {"unseen_ms": (100,)}),
    Kind("inflated commit time", {"starved": (1,), **_STARVING}),
    Kind("inflated and prompt only if seen", {"unseen_ms": _UNSEEN, "starved": (1,), **_STARVING}),
    Kind("leading again", {"ms": (8,)}, replicas=7, liars=(1,), accomplices=((6, "strategy(usurp=1)"),), delay_max=0),
    Kind("faulty backup", {"complain": (1,), "mute": (1,)}, liars=(3,), delay_max=0),
    Kind("two faulty backups", {"complain": (1,), "mute": (1,)}, replicas=7, liars=(5, 6), delay_max=0),
    Kind("two liars in turn", replicas=7, liars=(1,), accomplices=((0, "slow_primary(percent=40)"),)),
    Kind("two liars together", {"starved": (2,), "mute": (1,), "rotate": (1,)}, replicas=7, liars=(0, 1)),
)


def search(network: Network, on_progress: Callable[[str], None], *, seed: int = 1) -> list[Screened]:
    """Return the worst strategy that was found of each kind.  Raises `Violation` if a run breaks an invariant."""
    rows = []
    for number, kind in enumerate(KINDS, 1):
        on_progress(f"{network} search {number}/{len(KINDS)}: {kind.name}")
        rows.append(worst_of(kind, network, Random(f"{seed} {kind.name}")))
    return rows


def worst_of(kind: Kind, network: Network, chance: Random) -> Screened:
    """Return the worst of a few strategies of one kind, each with the longest delay that goes unpunished."""
    latency_ms = usual_latency_ms(kind.replicas, network)
    drawn: list[dict[str, int]] = []
    for _ in range(10 * _DRAWS):
        settings = kind.draw(chance, latency_ms)
        if settings not in drawn and len(drawn) < _DRAWS:
            drawn.append(settings)
    if not kind.delay_max:
        rows = [measure(kind.attack(settings, 0), network, steady_ns=_STEADY_NS) for settings in drawn]
        return replace(min(rows, key=lambda row: row.share), kind=kind.name)
    found = [_bisect(kind, settings, network, latency_ms) for settings in drawn]
    return replace(_confirm(kind, min(found, key=lambda each: each.share), network), kind=kind.name)


class _Candidate(NamedTuple):
    settings: Mapping[str, int]
    delay_ms: int
    share: float


def _bisect(kind: Kind, settings: Mapping[str, int], network: Network, latency_ms: float) -> _Candidate:
    """Find the longest delay at which short runs leave the liar in the lead."""
    found = _Candidate(settings, 0, 1.0)
    tolerated_ms = latency_ms / 2
    punished_ms = kind.delay_max * latency_ms
    for _ in range(_BISECTIONS):
        delay_ms = round((tolerated_ms * punished_ms) ** 0.5)
        if delay_ms in (tolerated_ms, punished_ms):
            break
        if row := measure_unless_replaced(kind.attack(settings, delay_ms), network, calls=_SEARCH_CALLS):
            found = _Candidate(settings, delay_ms, row.share)
            tolerated_ms = delay_ms
        else:
            punished_ms = delay_ms
    return found


def _confirm(kind: Kind, found: _Candidate, network: Network) -> Screened:
    """Measure a strategy in a longer run, with a shorter delay if that run shows that the liar would not last."""
    delay_ms = found.delay_ms
    while delay_ms:
        if row := measure_unless_replaced(kind.attack(found.settings, delay_ms), network, calls=_CONFIRMING_CALLS):
            return row
        delay_ms = int(_WEAKER * delay_ms)
    return measure(kind.attack(found.settings, 0), network)
