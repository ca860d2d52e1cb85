"""A whole cluster helps with several lost disks in a row, and in the long run a liar gains nothing from that."""

import re
from itertools import combinations

import pytest

from bft.consensus.events import Received
from bft.protocol.messages import QueryStable
from bft.protocol.parameters import MS, SECOND, Thresholds
from tests.unit.consensus.cluster import CoreCluster
from tests.unit.consensus.false_amnesiac import FalseAmnesiac, Strategy

L = 8
SAVED = Thresholds().rejoin_grants_max


def seconds_to_rejoin(cluster: CoreCluster) -> int:
    for seconds in range(1, 1000):
        cluster.pass_time(SECOND)
        if not cluster.silent:
            cluster.save_states()
            return seconds
    pytest.fail(f"replicas {cluster.silent} do not rejoin")


def lose_and_rejoin(cluster: CoreCluster, replica: int) -> int:
    cluster.lose_disk(replica)
    return seconds_to_rejoin(cluster)


@pytest.mark.parametrize(("n", "replica"), [(4, 3), (4, 0), (7, 1)])
def test_the_fifth_loss_in_a_row_takes_about_as_long_as_the_first(n: int, replica: int) -> None:
    cluster = CoreCluster(n)
    first, *later = [lose_and_rejoin(cluster, replica) for _ in range(5)]
    assert max(later) <= 2 * first


def test_each_primary_in_turn_can_lose_its_disk() -> None:
    cluster = CoreCluster(4)
    first, *later = [lose_and_rejoin(cluster, cluster.stages[0].replica.primary) for _ in range(8)]
    assert max(later) <= 2 * first


@pytest.mark.parametrize("replica", [0, 3])
@pytest.mark.parametrize("after_ms", [200, 400, 600])
def test_a_loss_in_the_middle_of_a_rejoin_needs_no_wait(replica: int, after_ms: int) -> None:
    cluster = CoreCluster(4)
    cluster.lose_disk(replica)
    cluster.pass_time(after_ms * MS)
    assert cluster.silent == [replica]
    assert lose_and_rejoin(cluster, replica) <= 2 * lose_and_rejoin(CoreCluster(4), replica)


@pytest.mark.parametrize(("n", "refusing"), [(7, [0]), (7, [2]), (10, [0, 1])])
def test_primaries_that_refuse_help_are_replaced_after_each_loss(n: int, refusing: list[int], monkeypatch) -> None:
    cluster = CoreCluster(n, straggler_wait_ns=3 * SECOND)
    for replica in refusing:
        monkeypatch.setattr(cluster.stages[replica].replica._amnesiac_helper, "on_query", lambda *_, **__: None)
    took_s = sum(lose_and_rejoin(cluster, n - 1) for _ in range(3))
    assert took_s * SECOND < cluster.stages[0].parameters.rejoin_interval_ns


def test_a_replica_without_a_grant_waits_as_long_as_its_peers_report_and_no_longer_than_it_says() -> None:
    cluster = CoreCluster(4, rejoin_interval_ns=30 * SECOND)
    usual_s = max(lose_and_rejoin(cluster, 3) for _ in range(SAVED))
    cluster.lose_disk(3)
    cluster.pass_time(5 * SECOND)
    peer = cluster.stages[1]
    reported_s = peer.replica.rejoin_wait_ns(3, peer.now.monotonic_ns) // SECOND
    (own_s,) = re.findall(r"within (\d+) s", cluster.stages[3].replica.recovery_state)
    assert 0 < reported_s <= int(own_s)
    assert reported_s <= seconds_to_rejoin(cluster) <= reported_s + 1 + usual_s
    assert peer.replica.rejoin_wait_ns(3, peer.now.monotonic_ns) == 0


# --- liars


@pytest.mark.parametrize(
    ("liar", "told"),
    [(0, (4,)), (0, (4, 5)), (0, (3, 4, 5)), *[(6, told) for k in (1, 2, 3) for told in combinations((0, 1, 4, 5), k)]],
)
def test_a_false_claim_never_leaves_a_correct_replica_outside_the_view(liar: int, told: tuple[int, ...]) -> None:
    cluster = CoreCluster(7, dead=(liar,), straggler_wait_ns=2 * SECOND)
    for _ in range(8):
        for replica in told:
            cluster.tell(replica, Received(liar, QueryStable(0, 2 * L, 4)))
        cluster.pass_time(SECOND)
        assert all(stage.replica.active for stage in cluster.alive.values())


@pytest.mark.parametrize("n", [4, 7])
def test_backups_accept_all_the_batches_that_f_liars_can_get_from_the_primary(n: int) -> None:
    liars = tuple(range(n - (n - 1) // 3, n))
    cluster = CoreCluster(n, dead=liars)
    primary = cluster.stages[0].replica
    for liar in liars * (SAVED + 1):
        cluster.tell(0, Received(liar, QueryStable(0, primary.stable.seq + 2 * L, 99)))
        cluster.pass_time(SECOND)
    assert (primary.view, primary.last_executed) == (0, len(liars) * SAVED * 2 * L)


@pytest.mark.parametrize(
    ("n", "strategy"),
    [
        (4, Strategy("primary", "view", wants_batches=True)),
        (4, Strategy("all", "second", wants_batches=False)),
        (7, Strategy("primary and one backup", "view", wants_batches=False)),
    ],
)
def test_after_its_savings_a_liar_gets_one_grant_per_replica_and_interval(n: int, strategy: Strategy) -> None:
    """With one grant, a replica ends one view as the primary and 2 (f - 1) as a backup, as it did without savings."""
    f = (n - 1) // 3
    liar = FalseAmnesiac(n, strategy)
    liar.lie(intervals=3)
    views, batches = liar.lie(intervals=3)
    grants = 3 * (n - f)
    assert 0 < views <= grants * (1 + 2 * (f - 1))
    assert batches <= grants * 2 * L


def test_a_liar_cannot_use_its_savings_to_double_the_timeouts_again_and_again() -> None:
    """Its VIEW-CHANGE draws the backups into its own view, which it lets fail."""
    timeout_ns = 2 * SECOND
    liar = FalseAmnesiac(4, Strategy("primary", "view", wants_batches=False), timeout_ns=timeout_ns)
    liar.lie(intervals=1)
    assert liar.longest_timeout_ns == 2 * timeout_ns
