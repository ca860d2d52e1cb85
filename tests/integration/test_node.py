"""Four nodes in this process, over real TLS and a real disk."""

import asyncio
import errno
import gc
from contextlib import AsyncExitStack

import pytest

from bft.common.codec import MessageType, Query, QueryAnswer, encode_frame
from bft.consensus import effects as fx
from bft.consensus.effects import Effect
from bft.consensus.events import Instant
from bft.errors import StorageFailure
from bft.kv import decode_get, encode_get, encode_put
from bft.replica.node import Node
from bft.storage.directory import Recovered
from tests.helpers.nodes.cluster import (
    PATIENT,
    RawClient,
    make_cluster,
    replica_config,
    running,
    running_cluster,
)
from tests.helpers.nodes.fake_replicas import until


def value_of(result: bytes) -> bytes | None:
    assert result[:1] == b"\0"
    entry = decode_get(result[1:])
    return None if entry is None else entry.value


def silent(effects: list[Effect], _: Instant) -> list[Effect]:
    return [e for e in effects if not isinstance(e, fx.Send | fx.Broadcast | fx.SendReply)]


async def test_writes_can_be_read_back_and_all_replicas_converge(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8, **PATIENT)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        for number in range(20):
            await client.call(encode_put(b"key", b"%d" % number), encode_put(b"k%d" % number, b""))
        assert value_of((await client.call(encode_get(b"key")))[0]) == b"19"
        await until(lambda: len({(n.core.last_executed, n.core.stable.seq, n.core.state_root) for n in nodes}) == 1)
        await until(lambda: nodes[0].core.stable.seq == 20)
        assert nodes[0].counters.executed_operations == nodes[3].counters.executed_operations == 42


async def test_a_new_session_receives_replies_from_replicas_that_it_connects_to_later(
    tmp_path,
):
    """Two processes have one identity, and the second opened a session before reaching all replicas."""
    cluster = make_cluster(tmp_path, durability="memory", **PATIENT)
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(running_cluster(tmp_path))
        await stack.enter_async_context(RawClient(tmp_path, cluster))
        await until(lambda: all(len(node.rounds.connections.of_clients) == 1 for node in nodes))
        second = RawClient(tmp_path, cluster)
        stack.push_async_exit(second)
        await second.connect([0, 1])
        await second.register()
        await until(lambda: all(node.core.last_executed == 1 for node in nodes))
        await second.connect([2, 3])
        await until(lambda: all(len(node.rounds.connections.of_clients) == 2 for node in nodes))
        connections = [
            len(list(node.rounds.connections.route(second.key.public.raw, second.session))) for node in nodes[2:]
        ]
        assert connections == [2, 2]


async def test_one_silent_backup_does_not_block_progress(tmp_path):
    cluster = make_cluster(tmp_path, **PATIENT)
    async with AsyncExitStack() as stack:
        for i in range(4):
            await stack.enter_async_context(running(replica_config(tmp_path, i), silent if i == 3 else None))
        client = await stack.enter_async_context(RawClient(tmp_path, cluster))
        await client.register()
        await client.call(encode_put(b"a", b"1"))
        assert value_of((await client.call(encode_get(b"a")))[0]) == b"1"


async def test_a_silent_primary_is_replaced(tmp_path):
    cluster = make_cluster(tmp_path, request_timeout_ns=200_000_000, view_change_timeout_ns=200_000_000)
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(running(replica_config(tmp_path, i), silent if i == 0 else None))
            for i in range(4)
        ]
        client = await stack.enter_async_context(RawClient(tmp_path, cluster))
        await client.register()
        await client.call(encode_put(b"a", b"1"))
        assert value_of((await client.call(encode_get(b"a")))[0]) == b"1"
        assert all(node.core.view >= 1 for node in nodes[1:])


@pytest.mark.parametrize("interval", [4, 128], ids=["from a snapshot", "from the log alone"])
async def test_a_restarted_cluster_resumes_where_it_stopped(tmp_path, interval):
    cluster = make_cluster(tmp_path, checkpoint_interval=interval, window=2 * interval, **PATIENT)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        for number in range(10):
            await client.call(encode_put(b"k%d" % number, b"v%d" % number))
        await until(lambda: len({node.core.last_executed for node in nodes}) == 1)
        await until(lambda: interval > 10 or all(node.status()["snapshot_seq"] == 8 for node in nodes))
        executed, session, number = nodes[0].core.last_executed, client.session, client.number
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        assert [node.core.last_executed for node in nodes] == [executed] * 4
        client.session, client.number = session, number
        for index in range(10):
            assert value_of((await client.call(encode_get(b"k%d" % index)))[0]) == b"v%d" % index


async def test_a_primary_that_is_about_to_stop_saves_its_state(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8, pipeline_depth=1, **PATIENT)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        for number in range(5):
            await client.call(encode_put(b"key", b"%d" % number))
        await until(lambda: nodes[0].status()["snapshot_seq"] == 4)
        await nodes[0].transfer_leadership()
        assert nodes[0].status()["snapshot_seq"] == 8


async def test_wal_records_read_at_startup_are_not_kept_in_memory(tmp_path):
    """A window of batches, up to hundreds of megabytes, used to stay in memory until the next restart."""

    def held() -> list[Recovered]:
        return [each for each in gc.get_objects() if type(each) is Recovered]

    make_cluster(tmp_path, **PATIENT)
    of_other_tests = held()  # a start that was refused leaves a traceback
    async with running(replica_config(tmp_path, 0)) as node:
        await until(lambda: node.rounds.count > 0)
        assert len(held()) == len(of_other_tests)


async def test_a_replica_that_was_away_catches_up_without_new_traffic(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(running(replica_config(tmp_path, i))) for i in range(3)]
        client = await stack.enter_async_context(RawClient(tmp_path, cluster))
        await client.register()
        for number in range(30):
            await client.call(encode_put(b"k%d" % number, b"v"))
        late = await stack.enter_async_context(running(replica_config(tmp_path, 3)))
        await until(lambda: late.core.last_executed == nodes[0].core.last_executed)
        await until(lambda: late.core.state_root == nodes[0].core.state_root)


async def test_a_query_is_answered_by_one_replica(tmp_path):
    cluster = make_cluster(tmp_path, **PATIENT)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        await client.call(encode_put(b"a", b"1"))
        # A replica that is still recovering from its start executes batches, but drops queries.
        await until(lambda: nodes[2].core.last_executed == 2 and nodes[2].core.readable)
        client.writers[2].write(encode_frame(Query(7, (encode_get(b"a"),))))
        await until(lambda: client.answers)
        (answer,) = client.answers
        assert isinstance(answer, QueryAnswer)
        assert (answer.nonce, answer.seq, value_of(answer.results[0])) == (7, 2, b"1")


async def test_a_forged_request_is_counted_and_executed_nowhere(tmp_path):
    cluster = make_cluster(tmp_path, **PATIENT)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        frame = bytearray(encode_frame(client.signer.sign(client.request(encode_put(b"a", b"1")))))
        frame[-1] ^= 1
        client.writers[0].write(bytes(frame))
        await until(lambda: nodes[0].rounds.gate.invalid[MessageType.REQUEST.name])
        await until(lambda: len(nodes[0].rounds.connections.of_clients) == 0)
        assert value_of((await client.call(encode_get(b"a")))[0]) is None


async def test_a_replica_whose_disk_fails_stops_and_sends_nothing_more(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, **PATIENT)
    async with AsyncExitStack() as stack:
        for i in range(3):
            await stack.enter_async_context(running(replica_config(tmp_path, i)))
        client = await stack.enter_async_context(RawClient(tmp_path, cluster))
        await client.register()
        failing = Node(replica_config(tmp_path, 3))
        failing.bind()

        def fail(_: int) -> None:
            raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as patch:
            patch.setattr(failing.data.wal, "_commit", lambda _: fail(0))
            with pytest.raises(ExceptionGroup) as caught:
                await asyncio.gather(failing.run(), client.call(encode_put(b"a", b"1")))
        await failing.close()
        assert caught.group_contains(StorageFailure, match="Input/output error")
        assert value_of((await client.call(encode_get(b"a")))[0]) == b"1"
