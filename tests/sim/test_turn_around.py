"""At production settings, a primary that wastes time is replaced, and a correct one in a hard place loses no time."""

from collections.abc import Collection
from itertools import permutations

import pytest

from bft.common.codec import MessageType
from bft.consensus.effects import ViewChangeCause
from bft.sim.attacks import RequestStream
from bft.sim.machine.network import Hold
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.search.screening import Attack, measure, measure_unless_replaced, usual_latency_ms
from bft.sim.simulation import Simulation

pytestmark = pytest.mark.sim


class Cluster(Simulation):
    """Four replicas on a LAN, with three callers that wait for each reply."""

    def __init__(self, **options) -> None:
        usual = {"delay_ns": MS // 4, "request_timeout_ns": 2 * SECOND, "fault_phase_ns": MS, "round_events_max": 128}
        super().__init__(SimOptions(seed=1, timely=True, requests=0, operations=1, in_flight=1, **usual | options))
        self.watch(0)

    def move_away(self, replicas: Collection[int], delay_ms: int) -> None:
        links = [(a, b) for a, b in permutations(range(4), 2) if (a in replicas) != (b in replicas)]
        self.network.hold(Hold(frozenset(links), frozenset(MessageType), drops=False, delay_ns=delay_ms * MS))

    def wait(self, milliseconds: int) -> None:
        self.scheduler.run_until(self.scheduler.now_ns + milliseconds * MS)

    def call_for(self, milliseconds: int, *, every_ms: int = 1) -> None:
        for _ in range(milliseconds // every_ms):
            for client in self.clients:
                client.request_once_more()
            self.wait(every_ms)

    def call(self, times: int) -> None:
        self.wait(2000)  # the replicas measure their round trips
        while sum(client.accepted for client in self.clients) < times:
            self.call_for(1)

    def require_no_drift(self) -> None:
        """Every backup tolerates more than the primary takes, so the lost time would not grow in a longer run."""
        for host in self.hosts[1:]:
            assert host.core is not None
            measured = host.core.turn_around(host.monotonic_ns())
            assert measured is not None
            assert measured.mean_ns < measured.tolerated_ns
            assert measured.lost_ns < measured.lost_max_ns // 4


# --- correct primaries


@pytest.mark.slow
@pytest.mark.parametrize(
    "syncs_ms", [(30, 30, 30, 30), (1, 1, 1, 30), (1, 1, 30, 30), (30, 30, 1, 1), (6, 2, 2, 2)], ids=str
)
def test_slow_or_uneven_disks_are_not_blamed_on_the_primary(syncs_ms):
    cluster = Cluster()
    for host, sync_ms in zip(cluster.hosts, syncs_ms, strict=True):
        host.sync_ns = sync_ms * MS
    cluster.call(150)
    cluster.require_no_drift()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("distant", "usual_ms"), [((3,), 1), ((2, 3), 1), ((0,), 20)], ids=["a backup", "two sites", "the primary"]
)
def test_distance_is_not_blamed_on_the_primary(distant, usual_ms):
    """A tenant that sends only to the backups makes every measured request travel both ways."""
    cluster = Cluster(delay_ns=usual_ms * MS, tenants=((RequestStream(to="backups", every_ms=97),),))
    cluster.move_away(distant, 20)
    cluster.call(75)
    cluster.require_no_drift()


@pytest.mark.slow
@pytest.mark.parametrize(
    "load",
    [RequestStream(to="primary", every_ms=300, size=1 << 20), RequestStream(to="primary", every_ms=300, work=12 << 20)],
    ids=["large values", "a slow service"],
)
def test_a_tenant_cannot_depose_the_primary_by_timing_its_requests_behind_heavy_ones(load):
    timed = RequestStream(to="backups", every_ms=300, offset_ms=88 if load.size else 4)
    cluster = Cluster(tenants=((load,), (timed,)), link_mbit_per_s=100, execution_ns_per_byte=5)
    cluster.wait(8000)
    cluster.require_no_drift()


@pytest.mark.slow
def test_a_saturated_uplink_is_not_blamed_on_the_primary():
    load = RequestStream(to="primary", every_ms=140, size=60_000)
    timed = RequestStream(to="backups", every_ms=300)
    cluster = Cluster(tenants=((load,), (timed,)), link_mbit_per_s=10, shared_uplink=True)
    cluster.wait(20_000)
    cluster.require_no_drift()


@pytest.mark.slow
def test_pauses_of_the_primary_do_not_add_up():
    cluster = Cluster()
    for _ in range(6):
        cluster.hosts[0].pause()
        cluster.call_for(300, every_ms=100)
        cluster.hosts[0].resume()
        cluster.call_for(4000, every_ms=100)
    cluster.require_no_drift()


@pytest.mark.slow
def test_a_correct_primary_that_is_far_from_a_whole_quorum_is_replaced_once():
    """No backup can tell it from a faulty one, so the run may not count it as correct."""
    cluster = Cluster(byzantine=((0, "strategy"),))
    cluster.move_away((0,), 100)
    cluster.call(300)
    assert cluster.checker.causes[ViewChangeCause.SLOW_PRIMARY]
    assert {host.core.view for host in cluster.hosts if host.core} == {1}


# --- faulty primaries


@pytest.mark.parametrize(
    "behaviour",
    [
        "slow_primary(percent=20)",
        pytest.param("strategy(ms=100,batch=1)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=300,duty=50,period_ms=20)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=100,unseen_ms=900)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=100,starved=1,rotate=1,mute=1)", marks=pytest.mark.slow),
    ],
)
def test_a_primary_that_wastes_most_of_the_time_is_soon_replaced(behaviour):
    row = measure(Attack(4, ((0, behaviour),)), "lan")
    assert row.replaced_s is not None
    assert row.share > 0.7


@pytest.mark.slow
@pytest.mark.parametrize("f", [1, 2])
def test_starving_the_backups_whose_votes_are_needed_costs_only_a_fetch(f):
    liars = tuple((liar, f"strategy(starved={f},mute=1)") for liar in range(f))
    row = measure_unless_replaced(Attack(3 * f + 1, liars), "wan", calls=60)
    assert row is not None
    assert row.share > 0.4


@pytest.mark.slow
def test_a_primary_that_hides_its_delay_behind_one_starved_backup_is_replaced():
    cluster = Cluster(delay_ns=20 * MS, byzantine=((0, "strategy(ms=180,starved=1,mute=1)"),))
    cluster.call(300)
    assert {host.core.view for host in cluster.hosts if host.core} == {1}


@pytest.mark.slow
def test_padding_with_made_up_requests_costs_what_the_manual_says():
    """This is a known limit, because a hostile tenant can make a correct primary propose large batches too."""
    cluster = Cluster(byzantine=((0, "strategy(ms=280,padding=250)"),), measured_costs=True)
    cluster.call(15)
    cluster.require_no_drift()
    share = usual_latency_ms(4, "lan") * MS / cluster.clients[0].latencies_ns[-1]
    assert 0.01 < share < 0.025
