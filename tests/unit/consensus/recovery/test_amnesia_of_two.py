"""Two replicas lose their disks at the same time. With f = 2 both rejoin, but with f = 1 neither ever does."""

from typing import Any

import pytest

from bft.consensus import effects as fx
from bft.protocol.messages import QueryStable
from bft.protocol.parameters import SECOND
from tests.unit.consensus.cluster import CoreCluster


@pytest.fixture(params=[(1, 2), (0, 1), (5, 6)], ids=["two backups", "the primary and the next", "two others"])
def struck(request: Any) -> tuple[CoreCluster, tuple[int, ...]]:
    """Seven replicas, two of which have lost their disks after six requests."""
    cluster = CoreCluster(7)
    for number in range(1, 7):
        cluster.order(number)
    assert set(cluster.executed) == {6}
    cluster.lose_disk(*request.param)
    return cluster, request.param


def test_two_amnesiacs_out_of_seven_rejoin_and_count_towards_the_quorum_again(struck):
    cluster, amnesiacs = struck
    cluster.pass_time(60 * SECOND)
    assert cluster.silent == []
    assert len(set(cluster.executed)) == 1
    before = cluster.executed[0]
    cluster.dead = set([replica for replica in range(7) if replica not in amnesiacs][:2])
    cluster.order(7)
    cluster.pass_time(10 * SECOND)
    assert min(done for replica, done in enumerate(cluster.executed) if replica not in cluster.dead) > before


def test_seven_replicas_make_progress_while_two_of_them_are_recovering(struck):
    cluster, amnesiacs = struck
    cluster.order(7)
    for _ in range(60):
        cluster.pass_time(SECOND)
        for replica in cluster.silent:
            assert cluster.signed[replica] == 0
    cluster.order(8)
    assert min(cluster.executed) > 6
    assert all(cluster.signed[replica] > 0 for replica in amnesiacs)


def test_four_replicas_stop_ordering_when_two_lose_their_disks_together() -> None:
    """More than f replicas are faulty: the amnesiacs cannot bound their old votes, and the rest are not a quorum."""
    cluster = CoreCluster(4)
    for number in range(1, 7):
        cluster.order(number)
    before = cluster.executed
    cluster.lose_disk(1, 2)
    cluster.order(7)
    cluster.pass_time(60 * SECOND)
    assert cluster.silent == [1, 2]
    assert (cluster.signed[1], cluster.signed[2]) == (0, 0)
    assert [cluster.executed[replica] for replica in (0, 3)] == [before[0], before[3]]
    assert max(cluster.executed) == max(before)


def test_two_amnesiacs_do_not_answer_each_other() -> None:
    """Bounding a replica's earlier votes requires answers from a quorum of peers, and an amnesiac cannot answer."""
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.lose_disk(1, 2)
    cluster.pass_time(10 * SECOND)
    for replica, other in ((1, 2), (2, 1)):
        answers = cluster.stages[replica].receive(other, QueryStable(7, 0, 0))
        assert not [e for e in answers if isinstance(e, fx.Send)]
        assert "2 of 3 peers have reported" in cluster.stages[replica].replica.recovery_state


def test_four_replicas_survive_losing_two_disks_one_after_the_other() -> None:
    """Losing one disk at a time stays within f faults, however often it happens."""
    cluster = CoreCluster(4)
    for number in range(1, 7):
        cluster.order(number)
    for replica in (1, 2):
        cluster.lose_disk(replica)
        cluster.pass_time(60 * SECOND)
        assert cluster.silent == []
    cluster.order(7)
    assert len(set(cluster.executed)) == 1
