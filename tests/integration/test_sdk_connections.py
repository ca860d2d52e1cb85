"""The SDK over real TLS, against replicas that lie, keep silent, garble, have a wrong identity, or are down."""

import asyncio
import logging

import pytest

import bft
from bft.client import ClientSettings, RetryPolicy
from bft.codec import ProofAnswer, Replies, encode_frame
from bft.errors import EnvironmentFailure
from bft.protocol.messages import Outcome
from tests.integration.fake_replicas import (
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
from tests.integration.harness import assert_no_quorum, give_new_key, make_cluster, make_member, replica_identity
from tests.integration.rude_server import rude_server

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


async def test_a_client_that_gets_no_session_logs_once_what_it_tries(tmp_path, cluster, caplog, monkeypatch):
    monkeypatch.setattr("bft.client._cluster_connection._SLOW_OPEN_S", 0)
    caplog.set_level(logging.INFO, "bft.client")
    async with FakeReplicas(tmp_path, cluster, [silent(replica) for replica in range(4)]):
        with pytest.raises((bft.Timeout, bft.NoQuorum)):
            await client_of(tmp_path, timeout=1).__aenter__()
    (line,) = caplog.messages
    assert all(str(replica.client) in line for replica in cluster.replicas)


async def test_a_primary_that_takes_no_request_is_got_round(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        replicas.deaf = {0}
        assert (await client.call(b"a")).value == b"a"


async def test_concurrent_calls_travel_in_few_bundles_and_a_lone_one_by_itself(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await client.call(b"lone")
        await asyncio.gather(*(client.call(b"%d" % i) for i in range(200)))
        assert [len(bundle.operations) for bundle in replicas.bundles] == [1, 200]


async def test_in_the_normal_case_the_primary_is_sent_the_request_once_and_nobody_twice(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, retry=LATE_RETRY) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        before = list(replicas.received)
        await client.call(b"a")
        primary, *backups = (now - then for now, then in zip(replicas.received, before, strict=True))
        assert primary == 1
        assert backups in ([0, 0, 0], [1, 1, 1])  # a few requests go to all replicas, to monitor the primary


@pytest.mark.parametrize("behaviour", [lying, silent, session_denying, refusing])
async def test_a_faulty_backup_is_not_waited_for(tmp_path, cluster, behaviour):
    """Nothing is resent, because the client accepts f+1 correct replies before it times out on the faulty replica."""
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


async def test_replicas_that_are_long_in_saying_a_result_are_not_asked_for_it_again_and_again(
    tmp_path, cluster, monkeypatch
):
    monkeypatch.setattr("bft.net.connection.TICK_S", 3600)  # these replicas would put a HEARTBEAT between the halves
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


async def test_a_replica_with_another_key_than_the_pinned_one_is_not_believed(tmp_path, cluster):
    give_new_key(tmp_path, 3)
    async with FakeReplicas(tmp_path, cluster), client_of(tmp_path) as client:
        assert (await client.call(b"a")).value == b"a"
        await until(lambda: "pinned" in client.status().replicas[3].last_error)
        assert not client.status().replicas[3].connected


async def test_a_replica_at_the_address_of_another_is_not_believed(tmp_path, cluster):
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


async def test_a_client_that_reaches_nobody_says_whom_and_why(tmp_path, cluster):
    await assert_no_quorum(tmp_path, r"0 of 4 .*needs 2.*replicas 0, 1, 2, 3: ")
    assert only_this_task_is_left()


async def test_a_client_whose_replicas_keep_silent_gives_up_opening(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster, [silent(replica) for replica in range(4)]):
        with pytest.raises(bft.Timeout):
            await client_of(tmp_path, timeout=2).__aenter__()


async def test_connections_that_break_are_made_again(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await client.call(b"a")
        for connections in replicas.connections:
            for connection in list(connections):
                connection.close()
        assert (await client.call(b"b")).value == b"b"


async def test_an_outage_ends_calls_as_not_executed_and_later_calls_work(tmp_path, cluster):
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


async def test_more_callers_than_allowed_wait_their_turn(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, calls_max=3) as client:
        results = await asyncio.gather(*(client.call(b"%d" % i) for i in range(30)))
        assert [result.value for result in results] == [b"%d" % i for i in range(30)]
        assert max(len(bundle.operations) for bundle in replicas.bundles) <= 3


async def test_a_call_that_gets_no_turn_was_not_sent(tmp_path, cluster):
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path, calls_max=1) as client:
        replicas.answers = [silent(replica) for replica in range(4)]
        first = asyncio.create_task(client.call(b"first", timeout=60))
        await until(lambda: replicas.bundles)
        with pytest.raises(bft.Timeout) as caught:
            await client.call(b"second", timeout=0.1)
        assert not caught.value.ambiguous
        first.cancel()


async def test_closing_ends_calls_under_way_and_leaves_no_task(tmp_path, cluster):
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


async def test_a_misused_call_is_refused_before_anything_is_sent(tmp_path, cluster):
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


def test_an_identity_that_does_not_exist_is_named(tmp_path, cluster):
    with pytest.raises(EnvironmentFailure, match=r"clients/nobody/client\.crt"):
        bft.connect(tmp_path, identity="nobody")


async def test_a_client_of_an_unknown_ca_is_told_the_likely_reason_why_it_gets_no_session(tmp_path, cluster):
    make_member(tmp_path, "west")
    async with FakeReplicas(tmp_path, cluster) as replicas:
        identity = tmp_path / "west" / "clients" / "test"
        await assert_no_quorum(tmp_path, "certificate of west/test .* any known CA of member west", identity)
        assert replicas.received == [0] * 4


async def test_a_replica_that_resets_every_connection_after_its_handshake_does_not_end_the_client(tmp_path, cluster):
    context = replica_identity(tmp_path, 3).server_context()
    async with FakeReplicas(tmp_path, cluster) as replicas:
        replicas.close_port(3)
        with rude_server(cluster.replicas[3].client, context) as server:
            async with client_of(tmp_path) as client:
                await until(lambda: server.connections >= 8)
                assert (await client.call(b"a")).value == b"a"


async def test_a_replica_that_hangs_up_as_soon_as_the_connection_is_open_is_dialled_less_and_less(tmp_path, cluster):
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
