"""Real replicas acknowledge a write without any COMMIT, and every later read sees the write."""

import asyncio
from contextlib import AsyncExitStack

import bft
from bft.consensus import effects as fx
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.kv import KVService
from bft.gateways.etcd.messages import RangeRequest
from bft.protocol.messages import Authenticated, Commit
from tests.helpers.nodes.cluster import PATIENT, make_cluster, replica_config, running, until_all_executed
from tests.helpers.nodes.fake_replicas import until


class Commits:
    """Drops the replicas' COMMITs while `are_held`; the replicas resend them later."""

    are_held = False

    def __call__(self, effects: list[fx.Effect], _: object) -> list[fx.Effect]:
        return [effect for effect in effects if not (self.are_held and is_commit(effect))]


def is_commit(effect: fx.Effect) -> bool:
    message = effect.message if isinstance(effect, fx.Send | fx.Broadcast) else None
    return isinstance(message, Authenticated) and isinstance(message.message, Commit)


async def test_a_read_after_an_early_reply_sees_the_still_unexecuted_write(tmp_path):
    make_cluster(tmp_path, durability="memory", **PATIENT)
    commits = Commits()
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(running(replica_config(tmp_path, i), commits)) for i in range(4)]
        client = await stack.enter_async_context(bft.connect(tmp_path, identity="test", timeout=60))
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        await client.put(b"key", b"old")
        await until_all_executed(nodes)

        commits.are_held = True
        written = await client.call(bft.kv.encode_put(b"key", b"new"))
        gateway = KVService(Gateway(client, name="test", address="http://127.0.0.1:2379"))
        reads = asyncio.gather(
            client.get(b"key", consistency="linearizable"),
            client.get(b"key", ordered=True),
            gateway.range(RangeRequest(key=b"key")),
        )
        # A replica that answers the queries too soon does so when it reads them.  The ordered read need not be
        # proposed: if the clock has moved on by more than its error, the primary first waits for the write to execute.
        await until(lambda: all(node.rounds.answers.queries for node in nodes))
        await until(lambda: nodes[0].core.sizes["pending"] >= 2)
        assert [node.core.last_executed for node in nodes] == [written.seq - 1] * 4
        commits.are_held = False

        linearizable, ordered, through_gateway = await reads
        assert [entry and entry.value for entry in (linearizable, ordered, *through_gateway.kvs)] == [b"new"] * 3
