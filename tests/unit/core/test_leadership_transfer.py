"""Edge cases of leadership transfer. `tests/datadriven/leadership_transfer.txt` covers the normal case."""

import pytest

from bft.core.events import TransferLeadership
from bft.protocol.parameters import SECOND
from tests.unit.core.cluster import Cluster


def views(cluster: Cluster) -> set[int]:
    return {stage.replica.view for stage in cluster.alive.values()}


def test_a_primary_whose_batches_do_not_commit_transfers_leadership_all_the_same():
    cluster = Cluster(4, dead=(1, 2, 3))
    cluster.order(1)
    cluster.tell(0, TransferLeadership())
    cluster.pass_time(5 * SECOND)
    assert views(cluster) == {0}
    cluster.pass_time(2 * SECOND)
    assert views(cluster) == {1}


def test_the_others_go_on_without_a_timeout_when_the_primary_transfers_leadership():
    cluster = Cluster(4)
    cluster.order(1)
    cluster.tell(0, TransferLeadership())
    cluster.dead.add(0)
    cluster.order(2)
    assert views(cluster) == {1}
    assert cluster.executed[1:] == [2, 2, 2]


def test_endless_leadership_transfers_by_liars_move_a_cluster_only_to_the_next_correct_primary():
    cluster = Cluster(7)
    cluster.tell(1, TransferLeadership())
    cluster.tell(0, TransferLeadership())
    assert views(cluster) == {2}
    for number in range(1, 4):
        cluster.pass_time(20 * SECOND)
        cluster.order(number)
    assert views(cluster) == {2}
    assert set(cluster.executed) == {3}


@pytest.mark.parametrize("n", [1, 2])
def test_a_replica_without_which_the_others_can_do_nothing_stays_where_it_is(n):
    """A lone replica is the primary of every view, so it would change views endlessly."""
    cluster = Cluster(n)
    cluster.tell(0, TransferLeadership())
    cluster.order(1)
    assert views(cluster) == {0}
    assert not cluster.alive[0].replica.blocks_shutdown
