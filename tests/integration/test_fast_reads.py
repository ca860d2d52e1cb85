"""Fast reads of real nodes: linearizable together with writes, whatever one replica answers, and cheap."""

import asyncio
import random
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import Mock

import msgpack
import pytest

import bft
import bft.client
from bft import kv
from bft.common.proofs.state_proof import StateProof
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import encode_ok
from bft.sim.linearizability.checks import check
from bft.sim.linearizability.history import (
    Action,
    CasAction,
    DeleteAction,
    GetAction,
    PutAction,
    RangeAction,
    RecordedCall,
)
from bft.state.tree_keys import application_key
from tests.helpers.execution.altered_reads import AlteredReads
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.nodes.cluster import (
    PATIENT,
    add_client,
    make_cluster,
    replica_config,
    running,
    running_cluster,
    until_all_executed,
)
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.recorder import Recorder

KEYS = [b"a", b"b"]


@pytest.fixture(autouse=True)
def no_read_is_ordered_because_the_machine_is_slow(monkeypatch):
    monkeypatch.setattr("bft.client._fast_reads.TIMEOUT_S", 60)


class LivesInThePast(AlteredReads):
    """Repeats the first answer to a query for ever."""

    def __init__(self, service) -> None:
        super().__init__(service)
        self._said: dict[bytes, bytes] = {}

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        return self._said.setdefault(operation, super().query(operation, client=client, client_name=client_name))


class MakesUp(AlteredReads):
    """Every key holds a value that was never written, and every range is empty."""

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        if operation[1] == kv.Opcode.GET:
            return encode_ok(msgpack.packb([b"forged", 1, 1, 1, None, 0]))
        return encode_ok(msgpack.packb([[], None, 1, 1, None, 0]))


async def test_a_fast_read_skips_ordering_and_is_reported_as_unordered(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    connecting = bft.connect(tmp_path, identity="test", timeout=60)
    async with running_cluster(tmp_path) as nodes, connecting as client:
        await client.put(b"a", b"1")
        await until_all_executed(nodes)
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        executed = nodes[0].core.last_executed
        read = await client.query(kv.encode_get(b"a"))
        entry = kv.decode_get(read.value)
        assert entry is not None
        assert (entry.value, read.was_ordered, read.seq) == (b"1", False, executed)
        assert nodes[0].core.last_executed == executed
        ordered = await client.query(kv.encode_get(b"a"), ordered=True)
        assert ordered == bft.Read(read.value, executed + 1, was_ordered=True)
        status = client.status()
        assert (status.fast_reads, status.fast_read_fallbacks) == (1, 0)


async def test_a_read_only_client_needs_no_ordering_and_no_session(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="test", timeout=60) as writer:
        await writer.put(b"a", b"1")
        await until_all_executed(nodes)
        executed = nodes[0].core.last_executed
        async with bft.connect(tmp_path, identity="test", timeout=60, session=False) as client:
            entry = await client.get(b"a")
            assert (await client.range(count=True)).items == ((b"a", entry),)
            assert [item async for item in client.scan()] == [(b"a", entry)]
            assert (await client.txn([kv.Compare.exists(b"a")], [kv.Txn(then=[kv.Get(b"a")])])).succeeded
            assert (await client.store_status()).keys == 1
            assert await client.holder(b"lock") is None
            assert (client.status().session, client.status().fast_read_fallbacks) == (None, 0)
            assert nodes[0].core.last_executed == executed
            await client.txn(otherwise=[kv.Txn(otherwise=[kv.Delete(b"a")])])
            assert client.status().session is not None


async def test_fast_reads_alone_see_a_key_expire_on_an_idle_cluster(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="test", timeout=60) as client:
        await client.put(b"a", b"1", ttl=0.1)
        async with asyncio.timeout(60):
            while await client.get(b"a") is not None:  # noqa: ASYNC110 (polling is what is tested)
                await asyncio.sleep(0.05)
        assert client.status().fast_read_fallbacks == 0


async def test_concurrent_reads_of_mixed_sizes_are_correct_despite_a_lying_replica(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    values = {b"%d" % number: bytes([number]) * size for number, size in enumerate([1, 2000, 700_000, 700_000, 50])}
    async with AsyncExitStack() as stack:
        for replica in range(4):
            parts: dict[str, Any] = {"make_state": MakesUp} if replica == 3 else {}
            await stack.enter_async_context(running(replica_config(tmp_path, replica), **parts))
        client = await stack.enter_async_context(bft.connect(tmp_path, identity="test", timeout=60))
        await asyncio.gather(*[client.put(key, value) for key, value in values.items()])
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        entries = await asyncio.gather(*[client.get(key) for key in 2 * [*values]])
        assert [entry and entry.value for entry in entries] == 2 * [*values.values()]
        assert client.status().fast_reads > 0


async def test_a_read_fails_when_the_client_is_closed(tmp_path):
    make_cluster(tmp_path, n=1, durability="memory")
    async with running_cluster(tmp_path, 1), bft.connect(tmp_path, identity="test", timeout=60) as client:
        reading = asyncio.ensure_future(client.query(kv.encode_get(b"a")))
        await asyncio.sleep(0)
        await client.close()
        with pytest.raises(bft.ClientClosed):
            await reading


async def test_a_read_on_which_no_two_replicas_agree_reports_the_disagreement(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    async with AsyncExitStack() as stack:
        for replica, state in enumerate((ReplicatedState, MakesUp, LivesInThePast)):
            await stack.enter_async_context(running(replica_config(tmp_path, replica), make_state=state))
        client = await stack.enter_async_context(bft.connect(tmp_path, identity="test", timeout=60))
        await until(lambda: sum(replica.connected for replica in client.status().replicas) == 3)
        assert await client.get(b"a") is None
        await client.put(b"a", b"1")
        with pytest.raises(bft.ReplicasDisagree):
            await client.get(b"a")


class FastCaller:
    """A client that orders a read only if necessary."""

    def __init__(self, client: bft.Client) -> None:
        self._client = client
        self.fast = 0

    async def call(self, operation: bytes, *, timeout: float | None = None) -> bft.Result:
        if operation[1] not in (kv.Opcode.GET, kv.Opcode.RANGE):
            return await self._client.call(operation, timeout=timeout)
        read = await self._client.query(operation, timeout=timeout)
        self.fast += not read.was_ordered
        return bft.Result(read.value, read.seq)


async def history_of(directory, liar: type[ReplicatedState]) -> tuple[list[RecordedCall], int]:
    """The history of five clients that mix fast reads and writes; replica 3 is the liar, and 1 restarts."""
    names = ["test", *(f"c{number}" for number in range(1, 5))]
    for name in names[1:]:
        add_client(directory, name)
    recorder = Recorder()
    done, stop = 0, False

    async def use(name: str, client: FastCaller) -> None:
        nonlocal done
        source = random.Random(name)
        number = 0
        while not stop:
            key, value = source.choice(KEYS), b"%s/%d" % (name.encode(), number)
            number += 1
            choices: list[Action] = [
                PutAction(key, value),
                GetAction(key),
                CasAction(key, None, value),
                DeleteAction(key),
                RangeAction(b"a", b"z"),
            ]
            (action,) = source.choices(choices, weights=(3, 8, 1, 2, 1))
            await recorder.perform(name, client, action)
            done += 1

    async def grows(*, by: int) -> None:
        wanted = done + by
        await until(lambda: done >= wanted)

    async with AsyncExitStack() as others, AsyncExitStack() as laggard:
        for replica in range(4):
            stack = laggard if replica == 1 else others
            parts: dict[str, Any] = {"make_state": liar} if replica == 3 else {}
            await stack.enter_async_context(running(replica_config(directory, replica), **parts))
        clients = [
            await others.enter_async_context(bft.connect(directory, identity=name, timeout=60)) for name in names
        ]
        callers = [FastCaller(client) for client in clients]
        async with asyncio.TaskGroup() as users:
            for name, caller in zip(names, callers, strict=True):
                users.create_task(use(name, caller))
            await grows(by=100)
            await laggard.aclose()
            await grows(by=50)
            await others.enter_async_context(running(replica_config(directory, 1)))
            await grows(by=150)
            stop = True
        return recorder.history, sum(caller.fast for caller in callers)


@pytest.mark.parametrize("liar", [LivesInThePast, MakesUp])
async def test_a_history_with_a_lying_and_a_lagging_replica_is_linearizable(tmp_path, liar):
    make_cluster(tmp_path, checkpoint_interval=8, window=16, **PATIENT)
    history, fast = await history_of(tmp_path, liar)
    verdict = check(history)
    assert verdict, str(verdict)
    assert fast > 0


async def test_a_fast_read_of_the_revision_reflects_every_completed_write(tmp_path):
    """This holds although f + 1 replies complete a write.  Replica 3 lies, and replica 1 restarts."""
    make_cluster(tmp_path, checkpoint_interval=8, window=16, **PATIENT)
    completed, asked = 0, 0

    async def use(client: bft.Client, number: int) -> None:
        nonlocal completed, asked
        while asked < 200:
            if (number + asked) % 3 == 0:
                completed = max(completed, await client.put(b"a", b"%d" % asked))
            else:
                before = completed
                assert (await client.store_status()).revision >= before
                asked += 1

    for name in ("c1", "c2"):
        add_client(tmp_path, name)
    async with AsyncExitStack() as stack, AsyncExitStack() as laggard:
        for replica in range(4):
            parts: dict[str, Any] = {"make_state": LivesInThePast} if replica == 3 else {}
            place = laggard if replica == 1 else stack
            await place.enter_async_context(running(replica_config(tmp_path, replica), **parts))
        clients = [
            await stack.enter_async_context(bft.connect(tmp_path, identity=name, timeout=60))
            for name in ("test", "c1", "c2")
        ]
        async with asyncio.TaskGroup() as users:
            for number in range(12):
                users.create_task(use(clients[number % 3], number))
            await until(lambda: asked >= 50)
            await laggard.aclose()
            await stack.enter_async_context(running(replica_config(tmp_path, 1)))
        assert sum(client.status().fast_reads for client in clients) > 0


async def test_a_stale_read_is_proven_by_one_replica_and_verifies_offline(tmp_path):
    make_cluster(tmp_path, durability="memory", checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="test", timeout=60) as client:
        with pytest.raises(bft.NoProof, match="no stable checkpoint yet"):
            await client.prove(b"a")
        revision = await client.put(b"a", b"1")
        while min(node.core.stable.seq for node in nodes) < 4:
            await client.put(b"b", b"2")
        found = await client.prove(b"a", max_age=60)
        assert found.entry == bft.Entry(b"1", revision, revision, 1)
        assert found.seq % 4 == 0
        assert await client.get(b"a", consistency="stale") == found.entry
        absent = await client.prove(b"c")
        assert absent.entry is None
        with pytest.raises(bft.NoProof):
            await client.prove_stored(b"c")  # the service's own record, not an entry
    path = tmp_path / "a.proof"
    found.proof.save(path)
    proven = bft.StateProof.load(path).verify(tmp_path / "cluster.toml")
    assert (proven.key, proven.seq) == (kv.stored_key(b"a"), found.seq)


async def test_a_replica_that_sends_invalid_proofs_is_skipped(tmp_path, monkeypatch):
    make_cluster(tmp_path, durability="memory", checkpoint_interval=4, window=8)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(running(replica_config(tmp_path, replica))) for replica in range(4)]
        client = await stack.enter_async_context(bft.connect(tmp_path, identity="test", timeout=60))
        await client.put(b"a", b"1")
        while min(node.core.stable.seq for node in nodes) < 4:
            await client.put(b"b", b"2")
        liar, state = nodes[0], snapshot_of({application_key(b"ka"): b"lie"})
        lie = StateProof.of(liar.config.cluster, liar.core.stable, state, b"ka").encode()
        lies = Mock(return_value=lie)
        monkeypatch.setattr(liar.rounds.answers, "_proof", lies)
        while not lies.called:
            entry = await client.get(b"a", consistency="stale")
            assert entry is not None
            assert entry.value == b"1"
