"""A Byzantine replica reports what it really did."""

import pytest

from bft.common.config.status import LieCounts, LieSubject
from bft.sim.behaviours.replica import ByzantineReplica
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND
from bft.sim.simulation import Simulation

pytestmark = pytest.mark.sim


def lies_of(replica: int, text: str) -> dict[LieSubject, LieCounts]:
    simulation = Simulation(SimOptions(seed=1, requests=4, fault_phase_ns=SECOND, byzantine=((replica, text),)))
    core = simulation.hosts[replica].core
    assert isinstance(core, ByzantineReplica)
    simulation.watch(0)
    return core.misbehaviour()


@pytest.mark.parametrize(
    ("replica", "text", "expected"),
    [
        (2, "equivocate_split", set()),
        (2, "leadership_transfer", set()),
        (0, "drop_to(targets=0)", set()),
        (0, "equivocate_split", {"proposals altered"}),
        (0, "duplicate_requests", {"proposals altered"}),
        (0, "slow_primary", {"proposals delayed"}),
        (0, "censor", {"other dropped"}),
        (0, "favour", {"other delayed"}),
        (0, "leadership_transfer", {"other invented"}),
        (2, "early_commits", {"votes invented"}),
        (2, "no_replies+delay(ms=100)", {"replies dropped", "votes delayed", "other delayed"}),
        (0, "equivocate", {"proposals altered", "votes altered", "replies altered"}),
    ],
)
def test_only_what_a_behaviour_did_is_counted(replica, text, expected):
    kinds = ("altered", "delayed", "dropped", "invented")
    lies = lies_of(replica, text)
    assert {f"{subject} {kind}" for subject in lies for kind in kinds if getattr(lies[subject], kind)} == expected


def test_a_broadcast_counts_once_for_each_receiver_that_was_lied_to():
    assert lies_of(3, "drop_to(targets=3)")["votes"].dropped % 3 == 0


def test_the_equivocator_keeps_lying_after_it_is_replaced():
    lies = lies_of(0, "equivocate")
    assert min(lies["votes"].last_time, lies["replies"].last_time) > 2 * lies["proposals"].last_time
