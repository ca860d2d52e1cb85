"""The SDK over real TLS, against replicas that lie, keep silent, garble, have a wrong identity, or are down."""

import asyncio
import logging

import pytest

import bft
from bft.client import ClientSettings, RetryPolicy
from bft.common.codec import ProofAnswer, Replies, encode_frame
from bft.errors import EnvironmentFailure
from bft.protocol.messages import Outcome
from tests.helpers.nodes.cluster import assert_no_quorum, give_new_key, make_cluster, make_member, replica_identity
from tests.helpers.nodes.fake_replicas import (
    SESSION,
    Answer,
    FakeReplicas,
    garbling,
    honest,
    lying,
    refusing,
    reply_of,
    session_denying,
    silent,
    until,
)
from tests.helpers.nodes.rude_server import rude_server

LATE_RETRY = RetryPolicy(first_s=20, ceiling_s=20)  # longer than any stall of the machine


@pytest.fixture
def cluster(tmp_path):
    return make_cluster(tmp_path)


def client_of(directory, *, timeout: float = 30, **settings) -> bft.Client:
    return bft.connect(directory, identity="test", timeout=timeout, settings=ClientSettings(**settings))


def only_this_task_is_left() -> bool:
    return asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize("faulty", range(4))
@pytest.mark.parametrize("behaviour", [lying, silent, session_denying, garbling, refusing])
async def test_one_faulty_replica_changes_no_result(tmp_path, cluster, behaviour, faulty):
    answers = [behaviour(replica) if replica == faulty else honest(replica) for replica in range(4)]
    async with FakeReplicas(tmp_path, cluster, answers), client_of(tmp_path) as client:
        results = await asyncio.gather(*(client.call(b"%d" % i) for i in range(50)))
        assert [result.value for result in results] == [b"%d" % i for i in range(50)]
        assert client.status().session == SESSION


async def test_a_proof_that_the_client_never_asked_for_is_dropped(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await until(lambda: all(replicas.connections[replica] for replica in range(4)))
        connections = [replicas.connections[replica][0] for replica in range(4)]
        for connection in connections:
            connection.send(encode_frame(ProofAnswer(1, b"forged")))
        assert (await client.call(b"a")).value == b"a"
        assert [replicas.connections[replica][0] for replica in range(4)] == connections


async def test_a_client_that_opens_promptly_logs_nothing(tmp_path, cluster, caplog):
    caplog.set_level(logging.INFO, "bft.client")
    async with FakeReplicas(tmp_path, cluster), client_of(tmp_path):
        assert not caplog.messages


async def test_a_client_that_cannot_open_a_session_logs_its_attempt_once(tmp_path, cluster, caplog, monkeypatch):
    monkeypatch.setattr("bft.client._cluster_connection._SLOW_OPEN_S", 0)
    caplog.set_level(logging.INFO, "bft.client")
    async with FakeReplicas(tmp_path, cluster, [silent(replica) for replica in range(4)]):
        with pytest.raises((bft.Timeout, bft.NoQuorum)):
            await client_of(tmp_path, timeout=1).__aenter__()
    (line,) = caplog.messages
    assert all(str(replica.client) in line for replica in cluster.replicas)


async def test_a_client_bypasses_a_primary_that_ignores_requests(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        replicas.deaf = {0}
        assert (await client.call(b"a")).value == b"a"


async def test_concurrent_calls_are_bundled_and_a_single_call_is_sent_alone(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await client.call(b"lone")
        await asyncio.gather(*(client.call(b"%d" % i) for i in range(200)))
        assert [len(bundle.operations) for bundle in replicas.bundles] == [1, 200]


async def test_a_request_normally_goes_to_the_primary_without_being_resent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, retry=LATE_RETRY) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        before = list(replicas.received)
        await client.call(b"a")
        primary, *backups = (now - then for now, then in zip(replicas.received, before, strict=True))
        assert primary == 1
        assert backups in ([0, 0, 0], [1, 1, 1])  # a few requests go to all replicas, to monitor the primary


@pytest.mark.parametrize("behaviour", [lying, silent, session_denying, refusing])
async def test_a_client_does_not_wait_for_a_faulty_backup(tmp_path, cluster, behaviour, monkeypatch):
    """Nothing is resent, because the client accepts f+1 correct replies before it times out on the faulty replica."""
    monkeypatch.setattr("bft.client.protocol.primary_probe._HEDGE", 10**9)  # a stall of the machine would cause one
    answers = [behaviour(replica) if replica == 3 else honest(replica) for replica in range(4)]
    async with FakeReplicas(tmp_path, cluster, answers) as replicas, client_of(tmp_path, retry=LATE_RETRY) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        before = list(replicas.received)
        for number in range(20):
            await client.call(b"%d" % number)
        primary, *backups = (now - then for now, then in zip(replicas.received, before, strict=True))
        assert primary == 20
        assert len(set(backups)) == 1  # a few requests go straight to all replicas, to monitor the primary
        assert backups[0] < 20


async def test_a_slowly_arriving_reply_does_not_cause_repeated_resends(tmp_path, cluster, monkeypatch):
    monkeypatch.setattr(
        "bft.common.net.connection.TICK_S", 3600
    )  # these replicas would put a HEARTBEAT between the halves
    unsaid: dict[int, bytes] = {}

    def slow(replica: int) -> Answer:
        def begin(outcome: Outcome) -> bytes | None:
            if replica in unsaid:
                return None
            frame = encode_frame(Replies((reply_of(replica, outcome),)))
            unsaid[replica] = frame[100:]
            return frame[:100]

        return begin

    retry = RetryPolicy(first_s=0.05)
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, retry=retry) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        before = list(replicas.received)
        replicas.answers = [slow(replica) for replica in range(4)]
        call = asyncio.create_task(client.call(b"a"))
        await asyncio.sleep(1)
        assert max(now - then for now, then in zip(replicas.received, before, strict=True)) <= 2
        for replica, rest in unsaid.items():
            (connection,) = replicas.connections[replica]
            connection._enqueue(rest)  # `send` takes only whole frames
            connection.flush()
        assert (await call).value == b"a"


async def test_a_replica_without_the_pinned_key_is_not_trusted(tmp_path, cluster):
    give_new_key(tmp_path, 3)
    async with FakeReplicas(tmp_path, cluster), client_of(tmp_path) as client:
        assert (await client.call(b"a")).value == b"a"
        await until(lambda: "pinned" in client.status().replicas[3].last_error)
        assert not client.status().replicas[3].connected


async def test_a_replica_at_another_replicas_address_is_not_trusted(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster, homes=(0, 1, 2, 2)), client_of(tmp_path) as client:
        await until(lambda: cluster.replica_keys[2].hex()[:8] in client.status().replicas[3].last_error)
        assert not client.status().replicas[3].connected


async def test_a_client_started_before_the_replicas_waits_for_them(tmp_path, cluster):
    async def open_and_call() -> bytes:
        async with client_of(tmp_path) as client:
            return (await client.call(b"a")).value

    early = asyncio.create_task(open_and_call())
    await asyncio.sleep(0.2)
    async with FakeReplicas(tmp_path, cluster):
        assert await early == b"a"


async def test_a_client_that_cannot_connect_reports_each_replica_and_the_reason(tmp_path, cluster):
    await assert_no_quorum(tmp_path, r"0 of 4 .*needs 2.*replicas 0, 1, 2, 3: ")
    assert only_this_task_is_left()


async def test_opening_a_client_times_out_if_all_replicas_are_silent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster, [silent(replica) for replica in range(4)]):
        with pytest.raises(bft.Timeout):
            await client_of(tmp_path, timeout=2).__aenter__()


async def test_broken_connections_are_reestablished(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await client.call(b"a")
        for connections in replicas.connections:
            for connection in list(connections):
                connection.close()
        assert (await client.call(b"b")).value == b"b"


async def test_calls_fail_as_not_executed_during_an_outage_and_succeed_afterwards(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await client.call(b"before")
        await replicas.stop()
        await until(lambda: not any(replica.connected for replica in client.status().replicas))
        with pytest.raises(bft.Timeout) as caught:
            await client.call(b"lost", timeout=0.2)
        assert not caught.value.ambiguous
        await replicas.start()
        assert (await client.call(b"after")).value == b"after"
        assert [bundle.operations for bundle in replicas.bundles] == [(b"before",), (b"after",)]


async def test_callers_over_the_concurrency_limit_wait_their_turn(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, calls_max=3) as client:
        results = await asyncio.gather(*(client.call(b"%d" % i) for i in range(30)))
        assert [result.value for result in results] == [b"%d" % i for i in range(30)]
        assert max(len(bundle.operations) for bundle in replicas.bundles) <= 3


async def test_a_call_that_times_out_in_the_queue_is_reported_as_unsent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, calls_max=1) as client:
        replicas.answers = [silent(replica) for replica in range(4)]
        first = asyncio.create_task(client.call(b"first", timeout=60))
        await until(lambda: replicas.bundles)
        with pytest.raises(bft.Timeout) as caught:
            await client.call(b"second", timeout=0.1)
        assert not caught.value.ambiguous
        first.cancel()


async def test_closing_fails_pending_calls_and_leaks_no_task(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas:
        client = client_of(tmp_path)
        async with client:
            replicas.answers = [silent(replica) for replica in range(4)]
            call = asyncio.create_task(client.call(b"a"))
            await until(lambda: replicas.bundles)
        with pytest.raises(bft.ClientClosed) as caught:
            await call
        assert caught.value.ambiguous
        with pytest.raises(bft.ClientClosed):
            await client.call(b"b")
        assert only_this_task_is_left()


async def test_an_invalid_call_is_rejected_before_anything_is_sent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        with pytest.raises(TypeError, match="bytes"):
            await client.call("text")  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="at most"):
            await client.call(bytes(2 << 20))
        with pytest.raises(ValueError, match="timeout"):
            await client.call(b"a", timeout=0)
        assert replicas.bundles == []


async def test_a_call_from_another_event_loop_is_refused_before_anything_is_sent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        for ask in (lambda: client.call(b"x"), lambda: anext(client.watch(since=1))):
            with pytest.raises(RuntimeError, match="the event loop that opened it"):
                await asyncio.to_thread(asyncio.run, _awaited(ask))
        await client.call(b"y")
        assert [bundle.operations for bundle in replicas.bundles] == [(b"y",)]


async def _awaited(ask):
    return await ask()


def test_a_missing_identity_is_named_in_the_error(tmp_path, cluster):
    with pytest.raises(EnvironmentFailure, match=r"clients/nobody/client\.crt"):
        bft.connect(tmp_path, identity="nobody")


async def test_a_client_from_an_unknown_ca_reports_the_likely_cause_of_failure(tmp_path, cluster):
    make_member(tmp_path, "west")
    async with FakeReplicas(tmp_path, cluster) as replicas:
        identity = tmp_path / "west" / "clients" / "test"
        await assert_no_quorum(tmp_path, "certificate of west/test .* any known CA of member west", identity)
        assert replicas.received == [0] * 4


async def test_a_client_survives_a_replica_that_resets_every_connection(tmp_path, cluster):
    context = replica_identity(tmp_path, 3).server_context()
    async with FakeReplicas(tmp_path, cluster) as replicas:
        replicas.close_port(3)
        with rude_server(cluster.replicas[3].client, context) as server:
            async with client_of(tmp_path) as client:
                await until(lambda: server.connections >= 8)
                assert (await client.call(b"a")).value == b"a"


async def test_a_client_backs_off_from_a_replica_that_keeps_hanging_up(tmp_path, cluster):
    """Each reconnection costs the client a handshake, and all pending requests are resent."""
    hung_up: set[object] = set()
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        end = asyncio.get_running_loop().time() + 2
        while asyncio.get_running_loop().time() < end or len(hung_up) < 2:
            for connection in tuple(replicas.connections[3]):
                connection.close()
                hung_up.add(connection)
            await asyncio.sleep(0.005)
        assert (await client.call(b"a")).value == b"a"
    assert len(hung_up) <= 8
