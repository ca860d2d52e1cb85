"""A replica that does not know who is admitted serves no client, and still shows operators its status."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

import bft
from bft.client._direct.admin_connection import connected
from bft.client.admin import Admin, BadResponse, inspect
from bft.common.codec import AskEventReceipt, AskReceipt, AskUserReceipt, Inspect, Prove, Query, Watch
from bft.common.codec.signer import KeySigner
from bft.common.proofs.changes import MemberChange
from bft.consensus.events import StateDamaged
from bft.governance.pending_commands import CommandKind
from bft.kv import encode_get, stored_key
from bft.protocol.messages import FetchState, Request, RequestKind
from bft.protocol.rejections import Rejection
from bft.replica.node import Node
from bft_crypto.certificates import Role
from bft_crypto.keys import PrivateKey
from tests.helpers.nodes.cluster import (
    RawClient,
    add_client,
    decide,
    identity_of,
    make_cluster,
    replica_config,
    running,
    running_cluster,
)
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.nodes.revocation_lists import sign
from tests.integration.epoch_ending import ending, restarted

UNKNOWN = Rejection.ADMISSION_UNKNOWN


async def assert_serves_only_the_status(directory, node: Node) -> None:
    cluster, operator = node.config.cluster, identity_of(directory, "operator")
    assert (await inspect(cluster, node.core.id, operator))["id"] == node.core.id
    key = PrivateKey.load(directory / "clients" / "operator" / "client.key")
    register = Request(key.public.raw, 0, 1, 0, RequestKind.REGISTER, (operator.certificate,))
    for question in (
        FetchState(node.status()["snapshot_seq"], (b"",)),
        Prove(1, stored_key(b"secret")),
        AskReceipt(1, 1, b""),
        AskEventReceipt(1, 1, b""),
        AskUserReceipt(1, 1, b"", b'"alice"'),
        Query(1, (encode_get(b"secret"),)),
        Watch(0, 1, encode_get(b"secret")),
        KeySigner(key, cluster.domain).sign(register),
    ):
        async with connected(cluster, node.core.id, operator) as connection:
            with pytest.raises(BadResponse, match=UNKNOWN):
                await connection.ask(question)
    with pytest.raises(BadResponse, match=UNKNOWN):
        await inspect(cluster, node.core.id, identity_of(directory, "test"))
    assert node.network.closed_for_cause["client"] == 0


@pytest.fixture
def cluster(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    for name in ("operator", "thief"):
        add_client(tmp_path, name, Role.ADMIN)
    return cluster


@pytest.mark.usefixtures("cluster")
async def test_after_missing_an_epoch_a_replica_refuses_clients_until_state_transfer_completes(tmp_path):
    """The replica used to show its saved state to a certificate that the same state revoked."""
    endings = [asyncio.ensure_future(ending(Node(replica_config(tmp_path, replica)))) for replica in range(3)]
    async with bft.connect(tmp_path, identity="test", timeout=60) as client:
        async with running(replica_config(tmp_path, 3)) as laggard:
            await Admin(client).revoke(sign(tmp_path, "thief"))
            for _ in range(4):
                await client.put(b"secret", b"1")
            await until(lambda: laggard.status()["snapshot_seq"] >= 4)
        await decide(tmp_path, CommandKind.MEMBERS, MemberChange(1).encode())
        found = await asyncio.gather(*endings)
    epochs = found[0].inheritance.epochs
    configs = [replace(replica_config(tmp_path, replica), cluster=epochs.current) for replica in range(4)]
    async with AsyncExitStack() as stack:
        laggard = await stack.enter_async_context(running(configs[3], inherited=restarted(configs[3], epochs)))
        await assert_serves_only_the_status(tmp_path, laggard)
        thief = identity_of(tmp_path, "thief")
        with pytest.raises(BadResponse, match=UNKNOWN):
            await inspect(epochs.current, 3, thief)

        for config, over in zip(configs, found, strict=False):
            await stack.enter_async_context(running(config, inherited=over.inheritance))
        await until(lambda: laggard.core.readable)
        with pytest.raises(BadResponse, match=Rejection.REVOKED):
            await inspect(epochs.current, 3, thief)
        async with connected(epochs.current, 3, identity_of(tmp_path, "test")) as connection:
            await connection.ask(Query(1, (encode_get(b"secret"),)))


async def test_a_replica_that_lost_its_disk_serves_no_client_and_routes_no_reply(tmp_path, cluster):
    """The replica re-executes old requests, including those from a key that has since been stolen."""
    await Node(replica_config(tmp_path, 3)).close()
    (tmp_path / "replica-3" / "data").rename(tmp_path / "lost")
    async with running(replica_config(tmp_path, 3)) as node:
        await assert_serves_only_the_status(tmp_path, node)
        async with connected(cluster, 3, identity_of(tmp_path, "thief")) as connection:
            await connection.ask(Inspect(0))
            key = PrivateKey.load(tmp_path / "clients" / "thief" / "client.key").public.raw
            assert not node.rounds.connections.route(key, 1)


async def test_a_replica_that_begins_a_repair_closes_the_connections_of_all_clients(tmp_path, cluster, monkeypatch):
    async with running_cluster(tmp_path) as (*_, node), RawClient(tmp_path, cluster) as client:
        await client.register()
        for _ in range(4):
            await client.call(encode_get(b"secret"))
        await until(lambda: node.status()["snapshot_seq"] >= 4)
        monkeypatch.setattr(node.core, "_finish_transfer", lambda: None)  # no peer sends the state
        node.rounds.post(StateDamaged())
        await asyncio.wait_for(client.tasks[3], 30)
        assert [refusal.reason for refusal in client.refusals] == [UNKNOWN]
        await assert_serves_only_the_status(tmp_path, node)
