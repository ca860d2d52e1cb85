"""A replica leaves the view of a slow primary only after a quorum has complained."""

import pytest

from bft.core.events import Connected, Received
from bft.protocol.messages import Complaint
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from tests.paper.stage import Stage, left, rejections, sent
from tests.unit.core.cluster import CoreCluster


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
