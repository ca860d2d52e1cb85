"""When disk space is low, replicas reject new data and free space with checkpoints, but keep a correct primary."""

from typing import Any

import pytest

from bft import kv
from bft.consensus.events import ClientRequest, DiskMeasured
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.protocol.messages import NO_OP, Authenticated, Batch, DiskRoom, Prepare, Request, Status
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from bft.sim.signatures.symbolic import symbolic_name
from tests.helpers.consensus.requests import operation, outcomes, register
from tests.helpers.consensus.stage import CLIENT, Stage, left, sent
from tests.unit.consensus.cluster import CoreCluster
from tests.unit.consensus.refusals import refusals
from tests.unit.consensus.tenants import ask, commit, proposed

LOW, TIGHT = DiskUse(5 << 20, 0, 0, 0), DiskUse(5 << 20, 1 << 30, 0, 0)
FILL = kv.encode_txn([], [kv.Put(b"large", bytes(400_000)), kv.Put(b"flag", b"")])
KEEP = kv.encode_txn([], [kv.Put(b"large", b"", keep_value=True)])
INTERVAL = 16


# --- four replicas


def cluster_with(low: tuple[int, ...]) -> CoreCluster:
    cluster = CoreCluster(4)
    cluster.order(1)
    send(cluster, operation(1, FILL))
    cluster.pass_time(SECOND)
    for replica in low:
        cluster.tell(replica, DiskMeasured(LOW))
    return cluster


def send(cluster: CoreCluster, request: Authenticated[Request], to: tuple[int, ...] = (0, 1, 2, 3)) -> None:
    for replica in to:
        cluster.tell(replica, ClientRequest(request, symbolic_name(CLIENT)))


def has_executed(cluster: CoreCluster, request: Authenticated[Request]) -> bool:
    return request.digest in [outcome.request_digest for outcome in outcomes(cluster.stages[1].effects)]


@pytest.mark.parametrize("low", [(0, 1, 2, 3), (1, 2, 3), (2, 3), (0, 1), (0,), (3,)])
def test_a_large_write_is_rejected_only_when_no_quorum_has_disk_space(low):
    cluster = cluster_with(low)
    send(cluster, write := operation(2, KEEP))
    send(cluster, delete := operation(3, kv.encode_delete(b"flag")))
    cluster.pass_time(6 * SECOND)
    assert (has_executed(cluster, write), has_executed(cluster, delete)) == (len(low) == 1, True)
    assert [refusals(stage.effects) for stage in cluster.stages] == [[Rejection.DISK_FULL] * (len(low) > 1)] * 4
    assert [stage.replica.view for stage in cluster.stages] == [0] * 4


def test_a_retransmitted_write_returns_its_cached_result_despite_low_disk_space():
    cluster = cluster_with((0, 1, 2, 3))
    assert len(outcomes(ask(cluster.stages[2], operation(1, FILL)))) == 1


@pytest.mark.parametrize(("low", "stable"), [((), 0), ((3,), 4), ((0, 1, 2, 3), 4)])
def test_an_idle_cluster_creates_a_checkpoint_when_any_disk_is_nearly_full(low, stable):
    cluster = cluster_with(())
    send(cluster, operation(2, kv.encode_put(b"more", bytes(900_000))))
    for replica in low:
        cluster.tell(replica, DiskMeasured(LOW))
    cluster.pass_time(5 * SECOND)
    assert [stage.replica.stable.seq for stage in cluster.stages] == [stable] * 4
    assert cluster.executed == [stable or 3] * 4


# --- one replica


def replica(me: int, **overrides: Any) -> Stage:
    stage = Stage(n=4, me=me, checkpoint_interval=INTERVAL, **overrides)
    for seq, request in enumerate((register(), operation(1, FILL)), start=1):
        if me:
            stage.order(seq, request)
        else:
            commit(stage, ask(stage, request))
    return stage


def finish(primary: Stage, happened: list[Any]) -> list[Authenticated[Request]]:
    """Commit batches until no more are proposed, and return their requests."""
    requests = []
    while happened:
        requests += proposed(happened)
        happened = commit(primary, happened)
    return requests


def test_the_primary_accepts_a_relayed_request_despite_low_disk_space():
    primary = replica(0)
    primary.step(DiskMeasured(LOW))
    request = operation(2, KEEP)
    assert refusals(ask(primary, request)) == [Rejection.DISK_FULL]
    assert proposed(primary.receive(1, request)) == [request]


@pytest.mark.parametrize("told_by", ["disk", "peer"])
def test_requests_queued_before_disk_space_ran_low_are_not_proposed(told_by):
    primary = replica(0, batch_requests_max=1, pipeline_depth=1)
    in_flight = ask(primary, *[operation(number, KEEP) for number in range(2, 50)])
    if told_by == "disk":
        primary.step(DiskMeasured(LOW))
    else:
        primary.receive(1, Status(0, True, 2, 0, 1, disk=DiskRoom.LOW))
    assert len(finish(primary, in_flight)) == 1


def test_queued_small_writes_stop_when_the_disk_allowance_is_used_up():
    primary = replica(0, batch_requests_max=10)
    primary.step(DiskMeasured(LOW))
    writes = [operation(number, kv.encode_put(b"%d" % number, bytes(6000))) for number in range(2, 120)]
    assert 20 < len(finish(primary, ask(primary, *writes))) < 60


def test_requests_that_fool_the_dry_run_are_stopped_after_one_batch():
    primary = replica(0, batch_requests_max=2)
    primary.step(DiskMeasured(LOW))
    sly = kv.encode_txn([kv.Compare.absent(b"flag")], [kv.Put(b"large", b"", keep_value=True)])
    requests = [operation(2, kv.encode_delete(b"flag")), *[operation(number, sly) for number in range(3, 50)]]
    assert len(finish(primary, ask(primary, *requests))) == 2


def test_a_request_cannot_skip_the_dry_run_by_using_a_future_session():
    primary = replica(0)
    primary.step(DiskMeasured(LOW))
    happened = ask(primary, opening := register(2), operation(1, KEEP, session=3 << 16))
    assert (refusals(happened), finish(primary, happened)) == ([Rejection.NO_SESSION], [opening])


@pytest.mark.parametrize("session", [1 << 16, 9 << 16], ids=["open", "evicted"])
def test_a_no_op_is_admitted_after_the_disk_allowance_is_used_up(session):
    primary = replica(0)
    primary.step(DiskMeasured(LOW))
    finish(primary, ask(primary, operation(3, kv.encode_range(b"flag", b"large"), *[kv.encode_get(b"flag")] * 60)))
    primary.replica.disk.added[symbolic_name(CLIENT)] = 1 << 30
    nothing = operation(2, *NO_OP[1], kind=NO_OP[0], session=session)
    assert finish(primary, ask(primary, nothing)) == [nothing]


def test_a_low_disk_report_from_the_primary_does_not_stop_request_timers():
    backup = replica(1)
    ask(backup, operation(2, KEEP))
    backup.receive(0, Status(0, True, 2, 0, 1, disk=DiskRoom.LOW))
    assert backup.replica.disk.is_low
    assert left(backup.wait(3 * SECOND)) == [1]


def test_low_wal_space_limits_large_writes_to_one_per_checkpoint():
    primary = replica(0)
    primary.step(DiskMeasured(TIGHT))
    writes = [operation(number, kv.encode_put(b"k", bytes(1_200_000))) for number in (2, 3)]
    assert finish(primary, ask(primary, *writes)) == writes
    assert [outcome.seq for outcome in outcomes(primary.effects)[-2:]] == [3, INTERVAL + 1]


@pytest.mark.parametrize(("size", "accepted"), [(1_000_000, INTERVAL - 3), (10, 0)])
def test_a_backup_accepts_empty_batches_up_to_a_checkpoint_that_frees_space(size, accepted, monkeypatch):
    backup = replica(1)
    monkeypatch.setattr(backup.replica._amnesiac_helper, "tolerates_batch", lambda _: False)
    backup.order(3, operation(2, kv.encode_put(b"k", bytes(size))))
    votes = []
    for seq in range(4, INTERVAL + 3):
        batch = Batch(backup.now.wall_ns, ())
        votes += sent(backup.receive(0, backup.proposal(seq=seq, batch=batch)), Prepare)
        backup._vote(seq, batch.digest, 0)
    assert len(votes) == accepted
