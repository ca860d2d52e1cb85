"""One declaration serves the SDK, the blocking client, the command line and HTTP: on real nodes."""

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path

import aiohttp
import pytest

import bft
from bft.cli import main
from bft.common.proofs.receipt import Receipt
from bft.errors import ExitCode
from bft.gateways.http.run import listening
from bft.gateways.listener import GatewayListener
from tests.helpers.nodes.cluster import add_client, make_cluster
from tests.helpers.services.registry import Circle, Item, Registry
from tests.integration.sdk_clients import cluster_on_a_thread


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, durability="memory", service="lent:Registry")
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
async def client(cluster: Path) -> AsyncIterator[bft.Client]:
    async with bft.connect(cluster) as connected:
        yield connected


# --- the SDK


async def test_a_query_returns_the_record_that_a_call_stored(client):
    registry, item = client.service(Registry), Item(2**70, label="é\n", seal=b"\xff", shape=Circle(3))
    assert await registry.register("vase", item) == item
    assert await registry.find(name="vase") == item


async def test_a_refusal_carries_the_error_code_of_the_service(client):
    with pytest.raises(bft.ApplicationError) as refused:
        await client.service(Registry).remove("nothing")
    assert (refused.value.code, refused.value.message) == ("unknown", "nothing is not registered")


async def test_a_receipt_proves_the_call_or_the_query(client, cluster):
    registry = client.service(Registry)
    item, of_call = await registry.register.with_receipt("lamp", Item(1))
    found, of_query = await registry.find.with_receipt("lamp")
    assert item == found == Item(1)
    assert [(each.operation, each.is_query) for each in (of_call.verify(cluster), of_query.verify(cluster))] == [
        (Registry.register.encode("lamp", Item(1)), False),
        (b'["find",{"name":"lamp"}]', True),
    ]


async def test_a_subscriber_receives_events_for_its_key_including_timer_events(client):
    registry, offset = client.service(Registry), await client.next_offset()
    await registry.register("rosebud", Item(1))
    await registry.register("rose", Item(2), seconds=0)
    async with aclosing(registry.changes.subscribe("rose", offset=offset)) as events:
        assert [(await anext(events))[1:] for _ in range(2)] == [("rose", Item(2)), ("rose", None)]


def test_the_blocking_client_supports_calls_receipts_and_events(cluster):
    with bft.sync.connect(cluster) as client:
        registry, offset = client.service(Registry), client.next_offset()
        assert registry.register("desk", Item(1)) == Item(1)
        found, receipt = registry.find.with_receipt("desk")
        assert (found, receipt.verify(cluster).is_query) == (Item(1), True)
        assert next(registry.changes.subscribe("desk", offset=offset)).value == Item(1)


# --- the command line


@pytest.fixture
def command(cluster, capfd):
    """Runs `bft`; returns stdout, or stderr for a failure."""

    def run(*words: object, code: int = ExitCode.OK) -> str:
        capfd.readouterr()
        returned = main.run([*map(str, words), "--cluster", str(cluster)])
        out, err = capfd.readouterr()
        assert returned == code, err
        return str(out or err)

    return run


def test_call_without_an_operation_lists_the_operations(command):
    listed = "bft call register name=TEXT item=JSON [seconds=NUMBER|null]\n    Registers an item, for ever or for some"
    assert listed in command("call")


def test_a_command_line_argument_is_converted_to_its_declared_type(command):
    assert command("query", "echo", "number=-30", "text=30", "data=a=b", "flag=true") == '["30","YT1i",-30,true]\n'


def test_a_result_cannot_inject_terminal_control_characters(command):
    assert command("query", "echo", "text=é\x1b\x9b\u202e") == '["é\\u001b\\u009b\\u202e","",null,false]\n'


def test_a_receipt_displays_the_call_in_readable_form(command, tmp_path):
    printed = command("call", "register", 'item={"count": 30}', "name=south", "--receipt", tmp_path / "r", "--json")
    assert json.loads(printed)["result"]["count"] == 30
    assert " register(name='south', item={'count': 30})\n" in command("receipt", "verify", tmp_path / "r")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["call", "pay\udcff"], "no operation 'pay\\udcff'; the service has audit, echo"),
        (["call", "remove"], "remove needs name"),
        (["call", "remove", "a"], "as NAME=VALUE; usage: remove name=TEXT"),
        (["call", "remove", "name=a", "name=b"], "must be given once"),
        (["call", "remove", "name=\udcff"], "remove.name must be valid Unicode"),
        (["query", "names", "limit=" + "9" * 5000], "names.limit must be an integer"),
        (["query", "shapes", "shapes=" + "[" * 5000], "shapes.shapes must be an object"),
        (["query", "remove", "name=a"], "remove may write"),
    ],
)
def test_an_invalid_command_causes_a_one_line_error(command, words, text):
    (line,) = command(*words, code=ExitCode.FAILED).splitlines()
    assert text in line


# --- HTTP


@pytest.fixture
async def http(client, tmp_path) -> AsyncIterator[aiohttp.ClientSession]:
    async with (
        listening(client, GatewayListener(f"unix:{tmp_path}/s", None)),
        aiohttp.ClientSession("http://gateway", connector=aiohttp.UnixConnector(f"{tmp_path}/s")) as session,
    ):
        yield session


async def answer(http, line: str, body: bytes = b""):
    async with http.request(*line.split(), data=body) as response:
        return response.status, await response.json()


async def test_the_gateway_accepts_any_json_layout_and_canonicalises_the_call(http, cluster):
    body = b'{ "item": {"count": 30.0},\n "name": "\\u0063up" }'
    status, document = await answer(http, "POST /register?receipt=json", body)
    assert (status, document["result"]["count"]) == (200, 30)
    proven = Receipt.decode(b64decode(document["receipt_base64"])).verify(cluster)
    assert proven.operation == b'["register",{"name":"cup","item":{"count":30}}]'


async def test_the_gateway_forwards_a_query_with_default_arguments_without_a_body(http, cluster):
    _, document = await answer(http, "POST /echo?receipt=json")
    assert document["result"] == ["", "", None, False]
    assert Receipt.decode(b64decode(document["receipt_base64"])).verify(cluster).is_query


async def test_the_response_to_an_invalid_request_says_that_nothing_was_executed(http):
    wrong = [
        ("POST /expire", b"{}", 404, "not_found"),
        ("GET /names", b"", 405, "bad_method"),
        ("POST /audit", b"", 403, "permission_denied"),
        ("POST /remove", b'{"name": "nothing"}', 422, "unknown"),
        ("POST /names", b"\xff", 400, "bad_request"),
        ("POST /names", b'{"limit": 1, "limit": 2}', 400, "bad_request"),
        ("POST /names", b"[" * 1000 + b"]" * 1000, 400, "bad_request"),
        ("POST /names", b"[" * 100_000 + b"]" * 100_000, 422, "too_much_work"),
        ("POST /names", b'{"limit": %s}' % (b"9" * 5000), 400, "bad_request"),
        ("POST /names", b"[]", 422, "bad_argument"),
        ("POST /names", b'{"limit": NaN}', 422, "bad_argument"),
        ("POST /names", b'{"limit": 1.5}', 422, "bad_argument"),
        ("POST /names", b'{"limit": 1e999}', 422, "bad_argument"),
        ("POST /names", b'{"\\ud800": 1}', 422, "bad_argument"),
        ("POST /shapes", b'{"shapes": {"\\ud800": {}}}', 422, "bad_argument"),
    ]
    answers = [await answer(http, line, body) for line, body, *_ in wrong]
    assert [(status, each["code"], each["executed"]) for status, each in answers] == [(*w[2:], "no") for w in wrong]


async def test_the_gateway_serves_an_openapi_document_with_the_docstrings(http):
    _, document = await answer(http, "GET /openapi.json")
    assert document["info"] == {"title": "Registry", "description": "Items with names.", "version": "1"}
