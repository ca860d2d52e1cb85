"""Which replicas the verdict counts on, and therefore which may stop."""

from typing import Any

import pytest

from bft.ops.status.finding import Kind
from bft.ops.status.health import Verdict, judge
from bft.protocol.parameters import Parameters
from bft.protocol.voting import Obstacle
from tests.unit.ops.reports import PARAMETERS, down, up

NOW = 1e9


def with_last(**status: Any) -> Verdict:
    return judge([*[up(replica, time=NOW) for replica in range(3)], up(3, **status)], PARAMETERS)


@pytest.mark.parametrize("obstacle", [*Obstacle, "from a later release"])
def test_a_replica_with_any_obstacle_is_the_only_one_that_may_stop(obstacle):
    verdict = with_last(obstacle=obstacle)
    assert (verdict.progress, verdict.tolerates, verdict.may_stop) == (True, 0, {3})
    assert "3 of 4 replicas work" in verdict.summary


def test_a_replica_of_0_2_that_is_not_ready_is_not_counted():
    verdict = with_last(not_ready="it is rejecting the primary's proposals")
    assert verdict.tolerates == 0
    assert verdict.found(Kind.NOT_READY, 3)


def test_a_wrong_clock_is_found_at_an_idle_replica_of_0_2():
    verdict = with_last(time=NOW - 300)
    assert verdict.participation.voting == {0, 1, 2}
    assert verdict.found(Kind.CLOCK, 3)


@pytest.mark.parametrize("link", [{"connected": False}, {"connected": True, "silent_ms": 4000}], ids=str)
def test_one_broken_link_makes_the_other_two_replicas_indispensable(link):
    verdict = with_last(peers=[{"id": 2, "error": "", **link}])
    assert verdict.tolerates == 0
    assert {0, 1}.isdisjoint(verdict.may_stop)


def test_a_liar_that_denies_all_its_links_counts_as_one_fault():
    liar = up(6, peers=[{"id": peer, "connected": False, "error": ""} for peer in range(7)])
    assert judge([*map(up, range(6)), liar], Parameters(n=7)).tolerates == 1


def test_no_replica_may_stop_while_the_quorum_depends_on_a_lagging_one():
    verdict = judge([up(0), up(1), up(2, obstacle="state_transfer"), down(3)], PARAMETERS)
    assert verdict.progress
    assert not verdict.may_stop
