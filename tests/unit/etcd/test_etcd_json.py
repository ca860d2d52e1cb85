"""The port of a gateway serves gRPC and JSON, and both do the same."""

import json
from base64 import b64decode

import aiohttp
import grpc
import grpc.aio
import pytest

from bft.etcd.messages import PutRequest, RangeRequest, RangeResponse
from bft.etcd.port import listening
from bft.ops.ports import free_base_port
from tests.unit.etcd.cluster import HarnessCluster, gateway_on


@pytest.fixture
async def address():
    free = f"127.0.0.1:{free_base_port(1)}"
    async with gateway_on(HarnessCluster()) as gateway, listening(gateway, free, None):
        yield free


@pytest.fixture
async def http(address):
    async with aiohttp.ClientSession(f"http://{address}") as session:
        yield session


async def post(http, path, body, **headers):
    async with http.post(path, data=json.dumps(body), headers=headers) as answer:
        text = await answer.text()
        return answer.status, json.loads(text) if answer.headers["Content-Type"] == "application/json" else text


async def test_what_was_written_over_grpc_is_read_as_json(address, http):
    value = bytes(range(250)) * 4000  # more than the relay takes at a time
    async with grpc.aio.insecure_channel(address, options=[("grpc.max_receive_message_length", -1)]) as channel:
        await channel.unary_unary("/etcdserverpb.KV/Put")(PutRequest(key=b"a", value=value).SerializeToString())
        data = await channel.unary_unary("/etcdserverpb.KV/Range")(RangeRequest(key=b"a").SerializeToString())
    _, answer = await post(http, "/v3/kv/range", {"key": "YQ=="})
    (pair,) = answer["kvs"]
    assert RangeResponse.FromString(data).kvs[0].value == value
    assert pair["mod_revision"] == str(RangeResponse.FromString(data).kvs[0].mod_revision)
    assert b64decode(pair["value"]) == value


@pytest.mark.parametrize(
    "body",
    [
        {"key": "hello world"},
        {"key": "YQ"},
        {"key": "YQ==", "sort_order": "DOWN"},
        {"key": "YQ==", "limit": 1.5},
        {"key": "YQ==", "keys_only": "true"},
        ["YQ=="],
    ],
)
async def test_a_field_that_makes_no_sense_is_refused(http, body):
    status, answer = await post(http, "/v3/kv/range", body)
    assert (status, answer["code"]) == (400, 3)


async def test_nesting_without_end_is_refused(http):
    async with http.post("/v3/kv/txn", data='{"success":[{"request_txn":' * 20_000) as answer:
        assert answer.status == 400


async def test_a_field_that_nobody_knows_is_ignored(http):
    status, _ = await post(http, "/v3/kv/put", {"key": "YQ==", "colour": "red"})
    assert status == 200


async def test_a_web_page_cannot_use_the_store(http):
    status, _ = await post(http, "/v3/kv/range", {"key": "YQ=="}, Origin="http://example.com")
    assert status == 403


async def test_a_watch_is_a_line_for_each_frame(http):
    watch = {"create_request": {"key": "YQ=="}}
    async with http.post("/v3/watch", data=json.dumps(watch)) as lines:
        assert json.loads(await lines.content.readline())["result"]["created"]
        await post(http, "/v3/kv/put", {"key": "YQ==", "value": "MQ=="})
        (event,) = json.loads(await lines.content.readline())["result"]["events"]
    assert event["kv"]["value"] == "MQ=="
