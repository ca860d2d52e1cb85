"""A gateway serves gRPC and JSON on the same port, with the same behaviour."""

import asyncio
import json
import socket
from base64 import b64decode

import aiohttp
import grpc
import grpc.aio
import pytest

from bft.gateways.etcd import json_interface
from bft.gateways.etcd.errors import PERMISSION_DENIED, TOO_LARGE, TOO_MANY_OPERATIONS
from bft.gateways.etcd.messages import Empty, PutRequest, RangeRequest, RangeResponse
from bft.gateways.etcd.routes import ServerStream, Unary
from tests.helpers.etcd.cluster import turns
from tests.helpers.etcd.served import served


@pytest.fixture
async def address():
    async with served() as free:
        yield free


@pytest.fixture
async def http(address):
    async with aiohttp.ClientSession(f"http://{address}") as session:
        yield session


async def post(http, path, body, **headers):
    async with http.post(path, data=json.dumps(body), headers=headers) as answer:
        text = await answer.text()
        return answer.status, json.loads(text) if answer.headers["Content-Type"] == "application/json" else text


async def test_a_value_written_over_grpc_can_be_read_as_json(address, http):
    value = bytes(range(250)) * 4000  # many frames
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
async def test_an_invalid_field_value_is_rejected(http, body):
    status, answer = await post(http, "/v3/kv/range", body)
    assert (status, answer["code"]) == (400, 3)


@pytest.mark.parametrize("depth", [60, 5000, 20_000])
async def test_excessively_deep_nesting_is_rejected(http, depth):
    async with http.post("/v3/kv/txn", data='{"success":[{"request_txn":' * depth + "{}" + "}]}" * depth) as answer:
        assert answer.status == 400


@pytest.mark.parametrize(
    ("path", "refused"), [("kv/txn", TOO_MANY_OPERATIONS), ("watch", TOO_LARGE), ("lease/keepalive", TOO_LARGE)]
)
async def test_too_many_values_are_refused_before_they_are_parsed(http, path, refused):
    async with http.post(f"/v3/{path}", data="not JSON" + "{" * (json_interface.VALUES_MAX + 1)) as answer:
        assert (await answer.json())["message"] == refused.text


async def test_a_watch_with_too_many_filters_is_refused(http):
    _, answer = await post(http, "/v3/watch", {"create_request": {"key": "YQ==", "filters": [0] * 65}})
    assert answer["message"] == TOO_LARGE.text


@pytest.mark.parametrize("path", ["/v3/lock/lock", "/v3/election/campaign"])
async def test_a_waiting_call_leaves_the_queue_at_its_deadline(http, path):
    assert (await post(http, path, {"name": "YQ=="}))[0] == 200
    status, answer = await post(http, path, {"name": "YQ=="}, **{"Grpc-Timeout": "50m"})
    assert (status, answer["code"]) == (504, 4)
    await turns()
    _, queue = await post(http, "/v3/kv/range", {"key": "YQ==", "range_end": "Yg=="})
    assert queue["count"] == "1"


async def test_an_unknown_field_is_ignored(http):
    status, _ = await post(http, "/v3/kv/put", {"key": "YQ==", "colour": "red"})
    assert status == 200


@pytest.mark.parametrize("header", [{"Origin": "http://example.com"}, {"Host": "example.com"}])
async def test_a_web_page_cannot_use_the_store(http, header):
    status, _ = await post(http, "/v3/kv/range", {"key": "YQ=="}, **header)
    assert status == 403


async def test_a_watch_streams_one_json_line_per_response(http):
    watch = {"create_request": {"key": "YQ=="}}
    async with http.post("/v3/watch", data=json.dumps(watch)) as lines:
        assert json.loads(await lines.content.readline())["result"]["created"]
        await post(http, "/v3/kv/put", {"key": "YQ==", "value": "MQ=="})
        (event,) = json.loads(await lines.content.readline())["result"]["events"]
    assert event["kv"]["value"] == "MQ=="


async def test_legacy_url_paths_are_still_served(http):
    assert (await post(http, "/v3beta/kv/range", {"key": "YQ=="}))[0] == 200
    assert (await post(http, "/v3/kv/lease/leases", {}))[0] == 200


async def test_a_stream_accepts_several_requests_in_one_body(http):
    async with http.post("/v3/lease/keepalive", data='{"ID": 1}\n {"ID": 2}') as lines:
        assert {json.loads(line)["result"]["ID"] async for line in lines.content} == {"1", "2"}


async def test_a_watch_runs_over_a_websocket(http):
    async with http.ws_connect("/v3/watch") as socket:
        await socket.send_json({"create_request": {"key": "YQ=="}})
        assert (await socket.receive_json())["result"]["created"]
        await socket.send_json({"cancel_request": {}})
        assert (await socket.receive_json())["result"]["canceled"]


async def test_a_web_page_cannot_open_a_websocket(http):
    with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
        await http.ws_connect("/v3/watch", origin="http://example.com")


async def test_a_call_without_permission_is_forbidden():
    async def refuse(_):
        raise PERMISSION_DENIED

    async with served(Unary("a.B/C", "c", Empty, refuse)) as address, aiohttp.ClientSession() as http:
        status, answer = await post(http, f"http://{address}/v3/c", {})
    assert (status, answer["code"]) == (403, 7)


async def test_a_stream_is_cancelled_when_its_client_goes_away():
    cancelled = asyncio.Event()

    async def observe(request, send):
        try:
            await send(request)
            await asyncio.Future()
        finally:
            cancelled.set()

    async with served(ServerStream("a.B/C", "c", Empty, observe)) as address, aiohttp.ClientSession() as http:
        async with http.post(f"http://{address}/v3/c") as lines:
            assert await lines.content.readline() == b'{"result":{}}\n'
            assert lines.headers["X-Accel-Buffering"] == "no"
        await asyncio.wait_for(cancelled.wait(), 20)


@pytest.mark.parametrize("value", ["1e400", '"\\ud800"'])
async def test_an_unrepresentable_enum_value_returns_bad_request(http, value):
    async with http.post("/v3/kv/range", data=f'{{"key": "YQ==", "sort_order": {value}}}') as answer:
        assert answer.status == 400


async def test_a_misspelt_enum_name_is_refused_with_the_valid_names(http):
    async with http.post("/v3/kv/range", json={"key": "YQ==", "sort_order": "DESC"}) as answer:
        assert answer.status == 400
        assert "sort_order: expected one of NONE, ASCEND, DESCEND" in await answer.text()


@pytest.mark.parametrize(("size", "status"), [(30_000, 200), (40_000, 431)])
async def test_the_total_size_of_request_headers_is_limited(http, size, status):
    async with http.get("/version", headers=dict.fromkeys("ab", "x" * size)) as answer:
        assert answer.status == status


async def test_a_request_whose_caller_left_before_it_was_read_is_not_sent():
    sent = []

    async def put(request):
        await asyncio.sleep(0)  # the SDK sends in the next iteration of the event loop
        sent.append(request.key)
        return Empty()

    async with served(Unary("a.B/C", "c", PutRequest, put)) as address, aiohttp.ClientSession() as http:
        host, port = address.split(":")
        with socket.create_connection((host, int(port))) as sock:
            sock.sendall(b'POST /v3/c HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}')
        await post(http, f"http://{address}/v3/c", {"key": "Yg=="})
    assert sent == [b"b"]


async def test_a_client_that_waits_for_permission_to_send_its_body_is_served(http):
    async with http.post("/v3/kv/put", json={"key": "YQ=="}, expect100=True) as answer:
        assert "revision" in (await answer.json())["header"]
