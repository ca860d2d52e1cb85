"""A replica that does not know which connection a session uses sends its replies to all connections of that key."""

import pytest

from bft.client._direct.admin_connection import connected
from bft.common.codec import Inspect, MessageType, encode_frame
from bft.errors import InvalidMessage
from bft.kv import encode_put
from bft.protocol.messages import Refusal
from bft_crypto.certificates import Role
from tests.helpers.nodes.cluster import RawClient, add_client, identity_of, make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import until


@pytest.fixture
def cluster(tmp_path):
    cluster = make_cluster(tmp_path)
    add_client(tmp_path, "operator", Role.ADMIN)
    return cluster


@pytest.fixture
async def nodes(tmp_path, cluster):
    async with running_cluster(tmp_path) as nodes:
        yield nodes


@pytest.fixture
async def admin(tmp_path, cluster, nodes):
    """An open connection to replica 3."""
    async with connected(cluster, 3, identity_of(tmp_path, "operator")) as admin:
        await admin.ask(Inspect(0))
        yield admin


def send_to_operator(node, directory, frame: bytes) -> None:
    key = identity_of(directory, "operator").key.public.raw
    (connection,) = node.rounds.connections.route(key, session=7)
    connection.transport.send(frame)
    connection.transport.flush()


async def test_replies_to_another_program_with_the_same_key_are_ignored(tmp_path, cluster, nodes, admin):
    async with RawClient(tmp_path, cluster, "operator") as client:
        client.writers.pop(3).close()
        await client.register()
        await client.call(encode_put(b"a", b"1"))
    await until(lambda: nodes[3].core.last_executed == 2 and not nodes[3].status()["queues"]["rounds_waiting_for_disk"])
    kind, _ = await admin.ask(Inspect(1))
    assert kind == MessageType.INSPECTION


@pytest.mark.parametrize("session", [0, 7], ids=["registration", "request"])
async def test_the_refusal_of_another_programs_request_is_not_mistaken_for_an_answer(tmp_path, nodes, admin, session):
    send_to_operator(nodes[3], tmp_path, encode_frame(Refusal(session, 5, "busy")))
    kind, _ = await admin.ask(Inspect(1))
    assert kind == MessageType.INSPECTION


async def test_a_malformed_refusal_is_reported_to_the_caller(tmp_path, nodes, admin):
    frame = encode_frame(Refusal(7, 5, "busy"))
    send_to_operator(nodes[3], tmp_path, frame.replace(b"busy", b"\xff" * 4))
    with pytest.raises(InvalidMessage):
        await admin.ask(Inspect(1))
