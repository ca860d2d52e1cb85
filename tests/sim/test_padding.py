"""Many empty batches are in flight on the way to a checkpoint, but not at the expense of requests."""

import pytest

from bft.common.codec import MessageType
from bft.consensus.liveness.empty_batches import EmptyBatches
from bft.execution.executor import BatchExecutor
from bft.governance.versions import Versions
from bft.kv.encoding import encode_lease_grant
from bft.protocol.messages import WANTS_CHECKPOINT, RequestKind
from bft.protocol.parameters import Thresholds
from bft.sim.clients.sdk import Call
from bft.sim.machine.network import Hold
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND
from tests.sim.calm_runs import first_failure
from tests.sim.idle_clusters import DEFAULTS, IdleCluster

pytestmark = pytest.mark.sim
INTERVAL = 64
SHORT = ("checkpoint_interval", INTERVAL), ("window", 2 * INTERVAL)


def ask(cluster: IdleCluster) -> int:
    return cluster.order(RequestKind.OFFSET, WANTS_CHECKPOINT)


def requests_until(cluster: IdleCluster, seq: int) -> int:
    """Do as `advance_to_checkpoint` does, and return the number of requests."""
    count = 1
    while ask(cluster) < seq:
        count += 1
    return count


@pytest.mark.essential
def test_a_few_requests_reach_a_checkpoint_and_no_batch_follows_it():
    cluster = IdleCluster(limits=SHORT)
    assert requests_until(cluster, INTERVAL) <= 6
    cluster.until(lambda: cluster.core(1).stable.seq == INTERVAL)
    assert cluster.core(0).last_executed == INTERVAL
    assert cluster.deepest == DEFAULTS.thresholds.padding_depth


def test_a_request_waits_only_for_the_padding_that_is_already_in_flight():
    cluster = IdleCluster()
    ask(cluster)
    cluster.until(lambda: cluster.deepest > DEFAULTS.pipeline_depth)
    done: list[Call] = []
    cluster.clients[0]._program.call(RequestKind.NO_OP, [b""], done.append)
    cluster.until(lambda: cluster.core(0).sizes["pending"])
    following = cluster.core(0)._ordering.next_seq
    cluster.until(lambda: done)
    assert done[0].result is not None
    assert done[0].result.seq == following


def test_lost_padding_is_resent_before_a_request_times_out():
    cluster = IdleCluster()
    loss = Hold(frozenset([(0, 1), (0, 2), (0, 3)]), frozenset({MessageType.PROPOSAL}), drops=True)
    ask(cluster)
    cluster.until(lambda: cluster.deepest > DEFAULTS.pipeline_depth)
    cluster.network.hold(loss)
    proposed = cluster.core(0)._ordering.next_seq
    cluster.until(lambda: cluster.core(0)._ordering.next_seq > proposed + 20)
    cluster.network.end_hold(loss)
    assert cluster.latency_ns() < DEFAULTS.request_timeout_ns // 2


def test_a_client_that_keeps_asking_gets_only_its_ration():
    thresholds = Thresholds(padding_grants_max=2, padding_interval_ns=600 * SECOND)
    cluster = IdleCluster(limits=(("checkpoint_interval", 16), ("window", 32), ("thresholds", thresholds)))
    counts = [requests_until(cluster, 16 * number) for number in (1, 2, 3)]
    assert max(counts[:2]) < counts[2] == 16


def test_a_view_change_does_not_refill_the_ration():
    thresholds = Thresholds(padding_grants_max=1, padding_interval_ns=600 * SECOND, handover_ns=0)
    cluster = IdleCluster(limits=(("checkpoint_interval", 16), ("window", 32), ("thresholds", thresholds)))
    requests_until(cluster, 16)
    cluster.hosts[0].transfer_leadership()
    cluster.scheduler.run_until(cluster.scheduler.now_ns + SECOND)
    assert {host.core.view for host in cluster.hosts if host.core} == {1}
    assert requests_until(cluster, 32) == 16


def test_a_client_without_any_right_gets_no_padding(monkeypatch):
    cluster = IdleCluster()
    monkeypatch.setattr(BatchExecutor, "is_entitled", lambda *_: False)
    assert ask(cluster) + 1 == ask(cluster)


def test_only_a_pipeline_of_empty_batches_is_in_flight_while_they_have_work_to_do():
    cluster = IdleCluster(limits=SHORT)
    cluster.order(RequestKind.APPLICATION, *[encode_lease_grant(1 + each, 1 + each * 0.08) for each in range(60)])
    cluster.until(lambda: cluster.core(0)._clock.may_have_due_work)
    requests_until(cluster, INTERVAL)
    assert cluster.deepest == DEFAULTS.pipeline_depth


def test_under_version_4_a_primary_proposes_only_what_a_replica_of_0_4_expects(monkeypatch):
    monkeypatch.setattr(SimOptions, "versions", Versions(4, 1))
    cluster = IdleCluster(limits=SHORT)
    assert ask(cluster) + 1 == ask(cluster)
    cluster.hosts[0].transfer_leadership()
    cluster.until(lambda: cluster.core(1).view == 1)
    assert cluster.deepest == DEFAULTS.pipeline_depth


def test_a_handover_after_padding_passes_over_a_replica_that_is_down():
    """Each peer's last STATUS is many batches old."""
    cluster = IdleCluster(limits=SHORT)
    cluster.hosts[1].stop(loses_machine=True)
    silent_ns = cluster.scheduler.now_ns + DEFAULTS.silence_max_ns
    cluster.until(lambda: cluster.scheduler.now_ns > silent_ns)
    cluster.hosts[0].transfer_leadership()
    cluster.until(lambda: cluster.core(0).view)
    assert cluster.core(0).view == 2


@pytest.mark.parametrize(("method", "symptom"), [("may_be_ahead", "beyond the pipeline"), ("_grant", "ration")])
def test_the_simulator_notices_padding_without_its_limit(method, symptom, monkeypatch):
    monkeypatch.setattr(EmptyBatches, method, lambda *_: True)
    assert (
        symptom in first_failure(checkpoint_requests=30, pipeline_depth=1, checkpoint_interval=6, window=12).signature
    )
