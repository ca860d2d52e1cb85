"""A replica leaves the view of a slow or dead primary only while a quorum complains."""

import pytest

from bft.consensus.effects import Complained, ViewChangeCause, ViewChangeStarted
from bft.consensus.events import Connected, Received, Unreachable
from bft.protocol.messages import Complaint
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from tests.helpers.consensus.stage import Stage, left, rejections, sent
from tests.unit.consensus.cluster import CoreCluster


def with_reason(n: int = 7) -> Stage:
    """Return replica 1 after it has detected that the primary is holding the clock back."""
    stage = Stage(n=n, me=1)
    stage.replica._clock.is_held_back = True
    stage.wait(SECOND)
    return stage


def hear(stage: Stage, *senders: int, view: int = 0) -> None:
    for sender in senders:
        stage.receive(sender, Complaint(view))


def test_f_complaints_do_not_make_a_replica_complain() -> None:
    stage = Stage(n=7, me=1)
    hear(stage, 2, 3, 2, 3)
    assert sent(stage.effects, Complaint) == []


@pytest.mark.parametrize("me", [0, 1], ids=["primary", "backup"])
def test_f_plus_1_complaints_make_a_replica_complain_without_leaving_the_view(me: int) -> None:
    stage = Stage(n=7, me=me)
    hear(stage, 2, 3, 4)
    assert set(sent(stage.effects, Complaint)) == {Complaint(0)}
    assert left(stage.effects) == []


def test_a_replica_leaves_the_view_once_a_quorum_has_complained() -> None:
    stage = with_reason()
    hear(stage, 2, 3, 4)
    assert left(stage.effects) == []
    hear(stage, 5)
    assert left(stage.effects) == [1]


def test_a_view_change_message_counts_as_a_complaint() -> None:
    """The sender no longer repeats its COMPLAINT, which may have been lost."""
    stage = with_reason()
    hear(stage, 2, 3, 4)
    assert left(stage.receive(5, stage.view_change(5, view=1))) == [1]


def test_complaints_about_an_earlier_view_do_not_count() -> None:
    stage = with_reason(4)
    hear(stage, 2, 3)
    stage.receive(2, stage.new_view(2, [stage.view_change(peer, view=2) for peer in (0, 2, 3)]))
    assert rejections(stage.receive(0, Complaint(0))) == [Rejection.STALE]
    assert sent(stage.wait(2 * SECOND), Complaint) == []


def test_a_complaint_is_repeated_with_each_status() -> None:
    assert sent(with_reason().wait(SECOND), Complaint)


def test_all_replicas_change_views_even_if_liars_complain_to_only_one() -> None:
    cluster = CoreCluster(7, dead=(5, 6))
    for replica in (1, 2):
        cluster.stages[replica].replica._clock.is_held_back = True
    cluster.pass_time(SECOND)
    assert {stage.replica.view for stage in cluster.alive.values()} == {0}
    for liar in (5, 6):
        cluster.tell(3, Received(liar, Complaint(0)))
    assert {(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()} == {(1, True)}


def test_a_connected_peer_counts_towards_the_quorum_only_if_it_complains() -> None:
    stage = with_reason(4)
    stage.step(Connected(3))
    assert left(stage.receive(2, Complaint(0))) == []
    assert left(stage.receive(3, Complaint(0))) == [1]


def causes(stage: Stage, kind: type[Complained | ViewChangeStarted]) -> list[ViewChangeCause]:
    return [effect.cause for effect in stage.effects if isinstance(effect, kind)]


def test_a_clock_that_is_held_back_is_named_as_the_cause() -> None:
    stage = with_reason(4)
    hear(stage, 2, 3)
    assert causes(stage, Complained) == causes(stage, ViewChangeStarted) == [ViewChangeCause.CLOCK_HELD_BACK]


# --- a dead primary


def test_a_dead_primary_is_replaced_without_any_time_passing() -> None:
    cluster = CoreCluster(4, dead=(0,))
    for replica in (1, 2):
        cluster.tell(replica, Unreachable(0))
    assert {(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()} == {(1, True)}
    assert causes(cluster.stages[1], ViewChangeStarted) == [ViewChangeCause.UNREACHABLE_PRIMARY]
    assert causes(cluster.stages[3], ViewChangeStarted) == [ViewChangeCause.OTHERS_COMPLAINED]


def test_a_dead_backup_causes_no_complaint() -> None:
    assert sent(Stage(n=4, me=1).step(Unreachable(2)), Complaint) == []


def test_a_backup_complains_about_a_primary_that_died_just_after_its_new_view() -> None:
    stage = Stage(n=4, me=1)
    stage.step(Unreachable(2))
    stage.receive(3, stage.new_view(2, [stage.view_change(peer, view=2) for peer in (0, 2, 3)]))
    assert set(sent(stage.effects, Complaint)) == {Complaint(2)}


def test_a_dead_next_primary_costs_only_the_wait_for_its_new_view() -> None:
    cluster = CoreCluster(7, dead=(0, 1))
    for replica in cluster.alive:
        cluster.tell(replica, Unreachable(1))
        cluster.tell(replica, Unreachable(0))
    cluster.pass_time(3 * SECOND)
    assert {(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()} == {(2, True)}


# --- complaints lapse

LAPSED_NS = 4 * SECOND


def short_outage(cluster: CoreCluster, replica: int) -> None:
    cluster.tell(replica, Unreachable(0))
    cluster.tell(replica, Connected(0))
    cluster.pass_time(LAPSED_NS)


def test_separate_short_outages_do_not_add_up() -> None:
    cluster = CoreCluster(4)
    for replica in (1, 2, 3, 1):
        short_outage(cluster, replica)
    assert {stage.replica.view for stage in cluster.stages} == {0}
    assert causes(cluster.stages[1], Complained) == 2 * [ViewChangeCause.UNREACHABLE_PRIMARY]


def test_a_complaint_does_not_lapse_while_its_reason_lasts() -> None:
    cluster = CoreCluster(4)
    cluster.tell(1, Unreachable(0))
    for _ in range(2):
        cluster.pass_time(LAPSED_NS)
    cluster.tell(2, Unreachable(0))
    assert {stage.replica.view for stage in cluster.stages} == {1}
    assert len(causes(cluster.stages[1], Complained)) == 1


def test_f_liars_do_not_keep_a_replica_complaining() -> None:
    stage = Stage(n=7, me=1)
    hear(stage, 2, 5, 6)
    for _ in range(4):
        stage.wait(SECOND)
        hear(stage, 5, 6)
    assert sent(stage.wait(SECOND), Complaint) == []


def test_replicas_that_joined_a_complaint_do_not_keep_each_other_complaining() -> None:
    cluster = CoreCluster(10, dead=(7, 8, 9))
    cluster.tell(1, Unreachable(0))
    for replica in (2, 3):
        for liar in cluster.dead:
            cluster.tell(replica, Received(liar, Complaint(0)))
        assert cluster.stages[replica].replica.complaint is ViewChangeCause.OTHERS_COMPLAINED
    cluster.tell(1, Connected(0))
    cluster.pass_time(LAPSED_NS)
    assert {(stage.replica.view, stage.replica.complaint) for stage in cluster.alive.values()} == {(0, None)}


def test_a_replica_repeats_its_lapsed_complaint_once_a_peer_has_left() -> None:
    stage = Stage(n=7, me=1)
    stage.step(Unreachable(0))
    stage.step(Connected(0))
    assert sent(stage.wait(LAPSED_NS), Complaint) == []
    stage.receive(2, stage.view_change(2, view=1))
    assert sent(stage.wait(SECOND), Complaint)


def test_all_follow_a_replica_that_leaves_because_of_a_complaint_that_has_lapsed_elsewhere() -> None:
    """Replica 2 gets the complaint late, after it has lapsed elsewhere.  The liar tells only replica 2."""
    cluster = CoreCluster(4, dead=(3,))
    short_outage(cluster, 1)
    for sender in (1, 3):
        cluster.tell(2, Received(sender, Complaint(0)))
    assert {(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()} == {(1, True)}


def test_a_lapsed_complaint_does_not_disturb_a_leadership_transfer() -> None:
    stage = Stage(n=4, me=3)
    hear(stage, 1)
    stage.wait(LAPSED_NS)
    assert left(stage.receive(0, stage.view_change(0, view=2))) == [2]
    assert causes(stage, ViewChangeStarted) == [ViewChangeCause.PRIMARY_LEFT]


@pytest.mark.parametrize("departed", [(0,), (2, 3)], ids=["the primary", "two backups"])
def test_a_complaint_stays_the_cause_if_peers_have_seen_its_quorum_first(departed: tuple[int, ...]) -> None:
    stage = with_reason(4)
    for sender in (0, 2):
        stage.replica.absorb(Received(sender, Complaint(0)), stage.now)
    for sender in departed:
        stage.replica.absorb(Received(sender, stage.view_change(sender, view=1)), stage.now)
    stage.effects += stage.replica.settle(stage.now)
    assert causes(stage, ViewChangeStarted) == [ViewChangeCause.CLOCK_HELD_BACK]
