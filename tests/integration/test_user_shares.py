"""Each user of an HTTP gateway has a share, although all requests come from one address, each with a new token."""

import asyncio
import gc
import tracemalloc
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest

import bft
from bft.gateways.http import interface, shares
from bft.gateways.http.run import listening
from bft.gateways.http.users import Provider, TokenVerifier
from bft.gateways.limits import Limited
from bft.gateways.listener import GatewayListener
from bft.ops.free_addresses import free_base_port
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.nodes.identity_provider import AUDIENCE, Issuer, running_issuer
from tests.helpers.nodes.notes_cluster import make_notes_cluster
from tests.integration.sdk_clients import cluster_on_a_thread

SMALL = b'{"text":"x"}'
LARGE = b'{"text":"%s"}' % (b"x" * 100_000)


@dataclass
class Gateway:
    """A gateway with users, and its client of the cluster."""

    client: bft.Client
    issuer: Issuer
    http: aiohttp.ClientSession

    async def open(self, user: str, line: str, body: Any = None) -> aiohttp.ClientResponse:
        return await self.http.request(*line.split(), data=body, headers=self.issuer.bearer(sub=user))

    async def status(self, user: str, line: str, body: Any = None) -> int:
        async with await self.open(user, line, body) as response:
            return response.status


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_notes_cluster(directory)
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
async def gateway(cluster: Path) -> AsyncIterator[Gateway]:
    address = f"127.0.0.1:{free_base_port(1)}"
    async with (
        running_issuer() as issuer,
        bft.connect(cluster, identity="portal") as client,
        listening(client, GatewayListener(address, None), provider=Provider(issuer.url, AUDIENCE)),
        aiohttp.ClientSession(f"http://{address}") as http,
    ):
        made = Gateway(client, issuer, http)
        assert await made.status("alice", "POST /announce", b'{"size":1}') == 200
        yield made


@pytest.fixture
async def stall(gateway, monkeypatch) -> AsyncIterator[Any]:
    """Sends a request, and returns its task once it hangs in a method of the SDK.  Later requests do not hang."""
    tasks = []

    async def send(method: str, *request: Any) -> asyncio.Task[int]:
        has_arrived = asyncio.Event()

        async def hang(*_: object, **__: object) -> None:
            has_arrived.set()
            await asyncio.Event().wait()

        with monkeypatch.context() as patch:
            patch.setattr(bft.Client, method, hang)
            task = asyncio.create_task(gateway.status(*request))
            tasks.append(task)
            await until(lambda: has_arrived.is_set() or task.done())
        assert not task.done(), "the request was refused"
        return task

    yield send
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@pytest.fixture
def traced(gateway) -> Iterator[None]:
    """The garbage collector is off, because it counts objects and therefore overlooks a few large ones."""
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


def bytes_from(*files: str) -> int:
    filters = [tracemalloc.Filter(inclusive=True, filename_pattern=f"*/{file}") for file in files]
    return sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces(filters).traces)


@pytest.mark.parametrize(
    ("kind", "method", "line"),
    [
        (Limited.CALL, "call", "POST /write"),
        (Limited.SUBSCRIPTION, "next_offset", "GET /subscribe"),
        (Limited.RECEIPT, "event_receipt", "GET /receipt?offset=1"),
        (Limited.RECEIPT, "receipts", "GET /receipt?seq=1&ticket=guessed"),
    ],
)
async def test_a_user_at_a_limit_is_refused_and_another_is_admitted(gateway, stall, monkeypatch, kind, method, line):
    monkeypatch.setitem(shares.USER_LIMITS, kind, 1)
    await stall(method, "mallory", line, SMALL)
    async with await gateway.open("mallory", line, SMALL) as refusal:
        assert (refusal.status, refusal.headers["Connection"]) == (503, "close")
        assert f"each user to 1 {kind.value}" in await refusal.text()
    await stall(method, "alice", line, SMALL)


async def test_a_user_who_disconnects_can_call_again(gateway, stall, monkeypatch):
    monkeypatch.setitem(shares.USER_LIMITS, Limited.CALL, 2)
    await stall("call", "mallory", "POST /write", SMALL)
    (await stall("call", "mallory", "POST /write", SMALL)).cancel()
    assert 200 in [await gateway.status("mallory", "POST /write", SMALL) for _ in range(5)]


async def test_a_full_window_holds_back_only_the_large_operations_of_its_user(gateway, stall, monkeypatch):
    monkeypatch.setattr(shares, "WINDOW_BYTES", 1)
    monkeypatch.setattr(shares, "WINDOW_WAIT_S", 0)
    await stall("call", "mallory", "POST /write", LARGE)
    calls = (("mallory", LARGE), ("mallory", SMALL), ("alice", LARGE))
    assert [await gateway.status(user, "POST /write", body) for user, body in calls] == [503, 200, 200]


async def test_operations_beyond_the_window_are_sent_once_the_earlier_ones_are_answered(gateway, monkeypatch):
    monkeypatch.setattr(shares, "WINDOW_BYTES", 1)
    assert await asyncio.gather(*[gateway.status("alice", "POST /write", LARGE) for _ in range(3)]) == [200] * 3


async def test_all_users_together_stay_within_the_limits_of_their_client(gateway, stall, monkeypatch):
    monkeypatch.setitem(interface.LIMITS, Limited.CALL, 1)
    await stall("call", "mallory", "POST /write", SMALL)
    assert await gateway.status("alice", "POST /write", SMALL) == 503


async def test_anonymous_callers_leave_room_for_users_and_probes(gateway, stall, monkeypatch):
    monkeypatch.setitem(shares.ANONYMOUS_LIMITS, Limited.CALL, 1)
    await stall("query", "", "GET /openapi.json")
    lines = ("GET /openapi%2Ejson", "GET /readyz", "POST /write")
    assert [await gateway.status("alice", line, SMALL) for line in lines] == [503, 200, 200]


@pytest.fixture
async def full(stall, monkeypatch) -> None:
    """Mallory has no bytes left."""
    monkeypatch.setattr(shares, "SHARE_BYTES", 1000)
    await stall("call", "mallory", "POST /write", LARGE)


@pytest.mark.usefixtures("full")
@pytest.mark.parametrize(
    ("line", "body", "status"),
    [("POST /write", LARGE, 503), ("POST /read", b'{"size":20000}', 503), ("POST /announce", b'{"size":20000}', 502)],
    ids=["body", "result of a query", "result of an executed call"],
)
async def test_bodies_and_results_count_towards_the_users_byte_limit(gateway, line, body, status):
    assert [await gateway.status(user, line, body) for user in ("mallory", "alice")] == [status, 200]


@pytest.mark.usefixtures("full")
async def test_a_body_without_a_stated_length_is_counted_too(gateway):
    async def chunks() -> AsyncIterator[bytes]:
        yield SMALL + b" " * 20_000

    assert await gateway.status("mallory", "POST /write", chunks()) == 503


@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize(
    ("method", "body"), [("query", b'{"text":[%s[]]}' % (b"[]," * 5000)), ("call", LARGE)], ids=["invalid", "valid"]
)
async def test_a_waiting_call_keeps_no_parsed_values(stall, method, body):
    await stall(method, "mallory", "POST /write", body)
    assert bytes_from("json/decoder.py") < 50_000


@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize(
    "start", [b'"x', b'"!', b'1,"other":"', b"]"], ids=["executed", "refused", "invalid", "no JSON"]
)
async def test_a_finished_call_leaves_neither_its_body_nor_its_operation_behind(gateway, start):
    await gateway.status("mallory", "POST /write", LARGE.replace(b'"x', start))
    files = ("json/decoder.py", "web_request.py", "http/interface.py", "contract/users.py")
    async with asyncio.timeout(60):  # the replicas run in this process, and the slowest may still be decoding the call
        await until(lambda: bytes_from(*files) < 50_000)


async def test_another_user_gets_a_turn_between_two_large_bodies():
    users = shares.Shares()
    order: list[str] = []

    async def parse(user: str) -> None:
        await users.of_user(user).throttled(lambda: order.append(user))

    await asyncio.gather(parse("mallory"), parse("mallory"), parse("alice"))
    assert order == ["mallory", "alice", "mallory"]


@pytest.mark.usefixtures("traced")
async def test_a_login_that_waits_for_the_provider_keeps_no_parsed_header(gateway):
    verifier = TokenVerifier(Provider(gateway.issuer.url, AUDIENCE))
    header = urlsafe_b64encode(b'{"alg":"ES256","x":[%s[]]}' % (b"[]," * 5000)).decode().rstrip("=")
    login = asyncio.create_task(verifier.login_of(f"Bearer {header}.e30."))
    await asyncio.sleep(0)
    assert not login.done()
    kept = bytes_from("json/decoder.py")
    await asyncio.gather(login, return_exceptions=True)
    assert kept < 50_000


@pytest.mark.parametrize(("gives_up", "order"), [(False, [0, 1, 2]), (True, [2, 1])])
async def test_the_window_prefers_new_operations_once_a_caller_has_given_up(gives_up, order):
    share = shares.Shares().of_user("alice")
    sent = []

    async def send(number: int) -> None:
        async with share.sending(shares.WINDOW_BYTES):
            sent.append(number)

    async with share.sending(shares.WINDOW_BYTES):
        tasks = [asyncio.create_task(send(number)) for number in range(3)]
        await asyncio.sleep(0)
        if gives_up:
            tasks[0].cancel()
            await asyncio.sleep(0)
    await asyncio.wait(tasks)
    assert sent == order
