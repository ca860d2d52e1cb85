"""Choose the replicas of a simulated cluster's next epoch."""

from __future__ import annotations

import random
from dataclasses import replace

from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import Beginning
from bft.sim.options import SimOptions

_REPLICAS_MIN = 4
_REPLICAS_MAX = 10

Previous = tuple[ReplicaId | None, ...]  # see `Beginning.previous`


def draw_previous(n: int, faulty: set[ReplicaId], chance: random.Random) -> Previous:
    """Draw a change that adds, replaces or removes one replica.  The last replica takes over a number that is freed.

    The next epoch is always large enough to tolerate the `faulty` replicas that remain.
    """
    leaves = chance.randrange(n)
    sizes = [n, n]
    if n < _REPLICAS_MAX:
        sizes.append(n + 1)
    if n > _REPLICAS_MIN and len(faulty - {leaves}) <= (n - 2) // 3:
        sizes.append(n - 1)
    size = chance.choice(sizes)
    if size > n:
        return (*range(n), None)
    successor = None if size == n else n - 1
    return tuple([successor if replica == leaves else replica for replica in range(size)])


def following(options: SimOptions, begins: Beginning, chance: random.Random) -> SimOptions:
    """Return the options of the next epoch.  Faulty replicas stay faulty, and their replacements may be faulty too."""
    numbers = {old: new for new, old in enumerate(begins.previous) if old is not None}
    if len(begins.previous) == options.n and None in begins.previous and chance.random() < 0.5:
        newcomer = begins.previous.index(None)
        numbers[newcomer] = newcomer
    return replace(
        options,
        n=len(begins.previous),
        changes=options.changes - 1,
        byzantine=tuple(sorted((numbers[old], text) for old, text in options.byzantine if old in numbers)),
        liars=tuple(sorted(numbers[old] for old in options.liars if old in numbers)),
        crash_stop=(),
        latecomers=(),
        limits=(*[limit for limit in options.limits if limit[0] != "begins"], ("begins", begins)),
    )
