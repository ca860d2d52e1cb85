"""Which replicas the verdict counts on, and therefore which may stop."""

from typing import Any

import pytest

from bft.ops.status.finding import Kind
from bft.ops.status.health import Verdict, judge
from bft.ops.status.replica_status import read_status
from bft.protocol.parameters import Parameters
from bft.protocol.voting import Obstacle
from tests.helpers.status.reports import PARAMETERS, document, down, up

NOW = 1e9


def with_last(**status: Any) -> Verdict:
    return judge([*[up(replica, time=NOW) for replica in range(3)], up(3, **status)], PARAMETERS)


@pytest.mark.parametrize("obstacle", [*Obstacle, "from a later release"])
def test_only_the_impaired_replica_may_be_stopped(obstacle):
    verdict = with_last(obstacle=obstacle)
    assert (verdict.progress, verdict.tolerates, verdict.may_stop) == (True, 0, {3})
    assert "3 of 4 replicas work" in verdict.summary


def test_a_status_that_does_not_say_whether_the_replica_votes_is_rejected():
    status = document(0)
    del status["obstacle"]
    with pytest.raises(ValueError, match="one minor release at a time"):
        read_status(status, n=4)


def test_the_status_of_release_0_3_is_rejected():
    status = document(0)
    del status["settings"]
    with pytest.raises(ValueError, match=r"the field settings is missing.*different version of bft"):
        read_status(status, n=4)


@pytest.mark.parametrize("flaw", [{"state_root": "bb"}, {"disk": {"space_low": 1}}], ids=str)
def test_a_diverged_or_full_replica_cannot_stand_in_for_another(flaw):
    verdict = with_last(**flaw)
    assert (verdict.tolerates, verdict.may_stop) == (0, {3})


def test_replicas_whose_disks_are_all_full_can_still_be_restarted():
    assert judge([up(replica, disk={"space_low": 1}) for replica in range(4)], PARAMETERS).tolerates == 1


def test_two_clocks_skewed_in_opposite_directions_count_as_a_fault():
    seen = [up(replica, time=NOW + skew_s) for replica, skew_s in enumerate((25, 0, 0, -25))]
    assert judge(seen, PARAMETERS).tolerates == 0


def test_a_replica_with_a_wrong_clock_is_reported_and_not_counted():
    verdict = with_last(time=NOW - 300, obstacle="clock")
    assert verdict.participation.voting == {0, 1, 2}
    assert verdict.found(Kind.CLOCK, 3)


@pytest.mark.parametrize("link", [{"connected": False}, {"connected": True, "silent_ms": 4000}], ids=str)
def test_none_of_four_replicas_may_stop_while_a_link_is_broken(link):
    verdict = with_last(peers=[{"id": 2, "error": "", **link}])
    assert verdict.tolerates == 0
    assert not verdict.may_stop


def test_a_liar_that_denies_all_its_links_counts_as_one_fault():
    liar = up(6, peers=[{"id": peer, "connected": False, "error": ""} for peer in range(7)])
    assert judge([*map(up, range(6)), liar], Parameters(n=7)).tolerates == 1


def test_no_replica_may_stop_while_the_quorum_depends_on_a_lagging_one():
    verdict = judge([up(0), up(1), up(2, obstacle="state_transfer"), down(3)], PARAMETERS)
    assert verdict.progress
    assert not verdict.may_stop
