"""The beginning of a simulated cluster's next epoch: the new replicas, and the state that each replica inherits."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq
from bft.protocol.parameters import Beginning
from bft.sim.byzantine import draw
from bft.sim.disk import SavedState
from bft.sim.hosts import Host
from bft.sim.options import SimOptions

_N = (4, 7)  # replicas, between which a cluster grows and shrinks


def draw_changed(options: SimOptions, chance: random.Random) -> tuple[ReplicaId, int]:
    """The replica that changes, and the new cluster size.  A faulty replica, if any, is preferred for replacement."""
    n = options.n
    if options.byzantine and chance.random() < 0.5:
        return options.byzantine[0][0], n
    sizes = [size for size in (n - 1, n, n + 1) if _N[0] <= size <= _N[1]]
    size = chance.choice(sizes)
    return (chance.randrange(n) if size == n else min(n, size)), size


def following(options: SimOptions, changed: ReplicaId, n: int, begins: Beginning, chance: random.Random) -> SimOptions:
    """The options of the next epoch: as many replicas may be faulty as before, but not always the same replicas."""
    byzantine = [(replica, text) for replica, text in options.byzantine if replica != changed and replica < n]
    byzantine = byzantine[: (n - 1) // 3]
    others = [replica for replica in range(n) if replica not in dict(byzantine)]
    if options.byzantine and len(byzantine) < (n - 1) // 3:
        byzantine.append((chance.choice(others), draw(chance)))
    return replace(
        options,
        n=n,
        changes=options.changes - 1,
        byzantine=tuple(sorted(byzantine)),
        crash_stop=(),
        limits=(*[limit for limit in options.limits if limit[0] != "begins"], ("begins", begins)),
    )


def inherited(
    hosts: Sequence[Host], changed: ReplicaId, n: int, last_seq: Seq, chance: random.Random
) -> list[dict[Seq, SavedState]]:
    """The saved states of each replica of the next epoch.

    A new replica has no state, and neither has a replica that was faulty.  Some replicas may have been away when the
    epoch ended, but not so many that the last checkpoint could not have been certified.
    """
    quorums = Quorums.of(len(hosts))
    away = chance.randint(0, quorums.n - quorums.quorum)
    states: list[dict[Seq, SavedState]] = []
    for replica in range(n):
        if replica == changed or replica >= len(hosts) or not hosts[replica].correct:
            states.append({})
        elif away:
            away -= 1
            states.append({seq: saved for seq, saved in hosts[replica].disk.snapshots.items() if seq < last_seq})
        else:
            last = hosts[replica].state.saved_at(last_seq)
            states.append({} if last is None else {last_seq: last})
    return states
