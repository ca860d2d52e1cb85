"""Edge cases of leadership transfer. `tests/consensus/datadriven/leadership_transfer.txt` covers the normal case."""

import pytest

from bft.consensus.events import TransferLeadership
from bft.protocol.parameters import SECOND
from tests.unit.consensus.cluster import CoreCluster


def views(cluster: CoreCluster) -> set[int]:
    return {stage.replica.view for stage in cluster.alive.values()}


def test_a_primary_transfers_leadership_even_if_its_batches_never_commit():
    cluster = CoreCluster(4, dead=(1, 2, 3))
    cluster.order(1)
    cluster.tell(0, TransferLeadership())
    cluster.pass_time(5 * SECOND)
    assert views(cluster) == {0}
    cluster.pass_time(2 * SECOND)
    assert views(cluster) == {1}


def test_ordering_continues_without_a_timeout_after_a_leadership_transfer():
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.tell(0, TransferLeadership())
    cluster.dead.add(0)
    cluster.order(2)
    assert views(cluster) == {1}
    assert cluster.executed[1:] == [2, 2, 2]


def test_a_chain_of_leadership_transfers_stops_at_the_first_correct_primary():
    cluster = CoreCluster(7)
    cluster.tell(1, TransferLeadership())
    cluster.tell(0, TransferLeadership())
    assert views(cluster) == {2}
    for number in range(1, 4):
        cluster.pass_time(20 * SECOND)
        cluster.order(number)
    assert views(cluster) == {2}
    assert set(cluster.executed) == {3}


@pytest.mark.parametrize("n", [1, 2])
def test_a_cluster_of_one_or_two_replicas_does_not_transfer_leadership(n):
    """A lone replica is the primary of every view, so it would change views endlessly."""
    cluster = CoreCluster(n)
    cluster.tell(0, TransferLeadership())
    cluster.order(1)
    assert views(cluster) == {0}
    assert not cluster.alive[0].replica.blocks_shutdown
