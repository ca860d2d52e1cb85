"""A replica is ready when it votes, has caught up, and hears a quorum that votes."""

from typing import Any

import pytest

from bft.core import effects as fx
from bft.core.events import Instant, Start
from bft.protocol.messages import GENESIS, Status
from bft.protocol.parameters import SECOND
from tests.unit.core.restarted import Restarted


@pytest.fixture
def stage():
    return Restarted(n=4, me=1)


def hear(stage: Restarted, *peers: int, **changes: Any) -> None:
    fields = {"view": 0, "active": True, "last_executed": 0, "stable": 0, "oldest_batch": 1, "clock_ns": 1}
    for peer in peers:
        stage.receive(peer, Status(**fields | changes))


def why_not(stage: Restarted, later_ns: int = 0) -> str:
    return stage.replica.why_not_ready(stage.now.monotonic_ns + later_ns, range(4))


def test_a_replica_is_ready_once_it_hears_a_quorum(stage):
    hear(stage, 0)
    assert "hears 2 voting replicas" in why_not(stage)
    hear(stage, 2)
    assert why_not(stage) == ""


def test_peers_that_have_fallen_silent_no_longer_count(stage):
    hear(stage, 0, 2, 3)
    assert "hears 1 voting" in why_not(stage, 4 * SECOND)


@pytest.mark.parametrize("change", [{"clock_ns": 0}, {"active": False}, {"view": 1}], ids=str)
def test_a_peer_that_does_not_vote_in_this_view_does_not_count(stage, change):
    hear(stage, 0)
    hear(stage, 2, **change)
    assert "hears 2 voting" in why_not(stage)


def test_an_amnesiac_is_not_ready_and_counts_only_the_others(stage):
    stage.again(records=[], amnesiac=True)
    hear(stage, 0, 2, 3)
    assert why_not(stage).startswith("lost its disk")
    assert stage.replica.count_voters(stage.now.monotonic_ns, range(4)) == 3


def test_a_replica_that_lags_behind_a_correct_peer_is_not_ready(stage):
    hear(stage, 0, 2, 3, last_executed=7)
    assert "catching up" in why_not(stage)


def test_a_replica_that_cannot_send_to_its_peers_is_not_ready(stage):
    hear(stage, 0, 2, 3)
    assert "hears 2 voting" in stage.replica.why_not_ready(stage.now.monotonic_ns, [0])


def test_a_replica_whose_clock_makes_it_refuse_proposals_is_not_ready(stage):
    hear(stage, 0, 2, 3)
    proposal = stage.proposal(seq=1, batch=stage.batch())
    stage.now = Instant(stage.now.monotonic_ns, stage.now.wall_ns + 60 * SECOND)
    stage.receive(0, proposal)
    assert "clock differs" in why_not(stage)
    assert "clock differs" not in why_not(stage, 11 * SECOND)


def test_one_liar_cannot_make_a_replica_unready(stage):
    hear(stage, 0, 2)
    hear(stage, 3, last_executed=1000, view=9, active=False)
    assert why_not(stage) == ""


def test_a_replica_without_the_first_state_executes_nothing_not_even_from_its_wal(stage):
    stage.commit_batch(1)
    assert stage.replica.last_executed == 1
    records, stage.replica = stage.records, stage._new_replica()
    stage.replica.recover(records, GENESIS, is_lost=True)
    new = stage.step(Start(7, amnesiac=True)) + stage.wait(SECOND)
    assert stage.replica.last_executed == 0
    assert not any(isinstance(effect, fx.CannotRepair) for effect in new)
