"""Twins scenarios, in which two correct cores share one replica's key and the network is repeatedly partitioned.

This follows Bano et al., "Twins: BFT Systems Made Robust" (OPODIS 2021).  A twin equivocates, forgets and votes twice
without any faulty code.  In the paper, a scenario also specifies the leader of each round.  Here the leader is the
view's primary, so this module instead enumerates which replica has the twin (and hence in which views the twin leads)
and whether a round outlasts the timeouts (and hence in which view the next round begins).
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

from bft.sim.scheduler import MS, SECOND

type Instance = int  # a replica, or n + i for the second instance of the i-th replica that has a twin
type Groups = tuple[tuple[Instance, ...], ...]
type Round = tuple[int, Groups]  # length in ns, and the partition: instances that share no group cannot communicate

SHORT_NS = 250 * MS  # some batches are ordered, no timer fires
LONG_NS = 2 * SECOND  # a view change, or two


@dataclass(frozen=True, slots=True)
class Scenario:
    """A Twins scenario: the replica that has a twin, and the sequence of partitions."""

    twin: int
    rounds: tuple[Round, ...]


def partitions(instances: int, groups_max: int) -> list[Groups]:
    """Return every way to split the instances into between 1 and `groups_max` groups."""
    found: list[list[list[Instance]]] = [[]]
    for instance in range(instances):
        longer: list[list[list[Instance]]] = []
        for groups in found:
            longer.extend(
                [[*g, instance] if i == index else g for i, g in enumerate(groups)] for index in range(len(groups))
            )
            if len(groups) < groups_max:
                longer.append([*groups, [instance]])
        found = longer
    return [tuple(tuple(group) for group in groups) for groups in found]


def enumerate_scenarios(n: int, *, depth: int, groups_max: int = 2) -> Iterator[Scenario]:
    """Yield every scenario of `depth` rounds with one twin among `n` replicas.

    The two instances of a twin are interchangeable, so mirror images are skipped.
    """
    choices = [(length, groups) for groups in partitions(n + 1, groups_max) for length in (SHORT_NS, LONG_NS)]
    for twin in range(n):
        for rounds in product(choices, repeat=depth):
            if tuple(rounds) <= _mirrored(rounds, twin, n):
                yield Scenario(twin, tuple(rounds))


def sample(n: int, *, depth: int, budget: int) -> list[Scenario]:
    """Return at most `budget` scenarios, spread evenly over the enumeration, or all of them if the budget allows."""
    everything = list(enumerate_scenarios(n, depth=depth))
    if len(everything) <= budget:
        return everything
    return [everything[i * len(everything) // budget] for i in range(budget)]


def _mirrored(rounds: tuple[Round, ...], twin: int, n: int) -> tuple[Round, ...]:
    """Return the same rounds with the twin's two instances swapped, in the form that `partitions` returns."""
    other = {twin: n, n: twin}
    return tuple(
        (length, tuple(sorted(tuple(sorted(other.get(i, i) for i in group)) for group in groups)))
        for length, groups in rounds
    )


def draw_rounds(chance: random.Random, *, instances: int, phase_ns: int) -> tuple[Round, ...]:
    """Draw random rounds that together fill the fault phase."""
    rounds: list[Round] = []
    left = phase_ns
    while left > 0:
        length = min(left, chance.choice((SHORT_NS, SHORT_NS, LONG_NS)))
        count = chance.randint(1, 3)
        groups: list[list[Instance]] = [[] for _ in range(count)]
        for instance in range(instances):
            chance.choice(groups).append(instance)
        rounds.append((length, tuple(tuple(group) for group in groups if group)))
        left -= length
    return tuple(rounds)
