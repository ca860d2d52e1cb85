"""Fetching receipts from real nodes after the call: with the SDK, on the command line and over HTTP."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

import bft
from bft.cli import main
from bft.errors import ExitCode
from bft.gateways.http.run import listening
from bft.gateways.listener import GatewayListener
from bft.protocol.parameters import MS, SECOND
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster, running_cluster
from tests.helpers.services.registry import Item, Registry
from tests.integration.sdk_clients import client_of, cluster_on_a_thread

SMALL: dict[str, Any] = {"checkpoint_interval": 8, "window": 16, **PATIENT}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Takes no checkpoint unless a client asks for one."""
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, service="lent:Registry", journal_interval_ns=3600 * SECOND, **SMALL)
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
async def client(cluster: Path) -> AsyncIterator[bft.Client]:
    """The next batch is not the last one before a checkpoint."""
    async with bft.connect(cluster) as connected:
        while await connected.next_offset() and connected.status().last_seq % 8 > 4:
            pass
        yield connected


def register(name: str) -> bytes:
    return Registry.register.encode(name, Item(1))


# --- the SDK


async def test_a_receipt_can_be_fetched_after_the_call(client, cluster):
    result = await client.call(register("vase"))
    [receipt] = await client.receipts(result.seq)
    proven = bft.Receipt.decode(receipt.encode()).verify(cluster)
    assert (proven.operation, proven.result, proven.seq) == (register("vase"), bft.Ok(result.value), result.seq)


async def test_another_client_cannot_fetch_the_receipt_of_a_call(client, cluster):
    result = await client.call(register("cup"))
    async with client_of(cluster) as other:
        with pytest.raises(bft.ApplicationError) as refused:
            await other.receipts(result.seq)
    assert refused.value.code == "permission_denied"


def test_a_subscriber_can_fetch_the_receipt_of_a_typed_event(cluster):
    with bft.sync.connect(cluster) as client:
        registry, offset = client.service(Registry), client.next_offset()
        registry.register("rose", Item(2))
        event = next(registry.changes.subscribe("rose", offset=offset))
        receipt = registry.changes.receipt(event.offset)
    assert Registry().changes.decode(receipt.verify(cluster).event) == event


@pytest.mark.slow
async def test_an_idle_cluster_signs_its_journal_while_a_client_awaits_a_receipt(tmp_path):
    make_cluster(tmp_path, journal_interval_ns=500 * MS, **SMALL)
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        await client.put(b"greeting", b"hello")
        [receipt] = await client.receipts(client.status().last_seq, fresh=False)
    assert b"hello" in receipt.verify(tmp_path).operation


# --- the command line


@pytest.fixture
def command(cluster, capfd) -> Callable[..., str]:
    """Runs `bft`; returns stdout and stderr."""

    def run(*words: object, code: int = ExitCode.OK) -> str:
        capfd.readouterr()
        returned = main.run([*map(str, words), "--cluster", str(cluster)])
        out, err = capfd.readouterr()
        assert returned == code, err
        return str(out + err)

    return run


def test_the_offset_printed_by_subscribe_can_be_used_to_fetch_a_receipt(command, cluster, tmp_path):
    with bft.sync.connect(cluster) as client:
        client.call(register("desk"))
    offset = command("subscribe", "changes/desk/", "--offset", 1, "--count", 1).split()[0]
    said = command("receipt", "get", "--offset", offset, "--out", tmp_path / "file")
    assert "topic            'changes/desk/'" in said
    assert command("receipt", "verify", tmp_path / "file") == said


async def test_a_receipt_waits_for_a_checkpoint_only_if_asked_to(client, command: Callable[..., str], tmp_path):
    called = await asyncio.to_thread(command, "call", "register", "name=pen", 'item={"count":1}', "--json")
    get: Any = "receipt", "get", "--seq", json.loads(called)["seq"], "--out", tmp_path / "file"
    said = await asyncio.to_thread(command, *get, "--no-fresh", "--timeout", 2, code=ExitCode.UNAVAILABLE)
    assert "not signed yet" in said
    assert "register(name='pen'" in await asyncio.to_thread(command, *get)


async def test_several_operations_of_one_batch_are_listed_to_choose_from(client, command: Callable[..., str], tmp_path):
    first, _ = await asyncio.gather(client.call(register("fork")), client.call(register("knife")))
    get: Any = "receipt", "get", "--seq", first.seq, "--out", tmp_path / "file"
    assert "2\tregister(name='knife'" in await asyncio.to_thread(command, *get, code=ExitCode.USAGE)
    said = await asyncio.to_thread(command, *get, "--choose", 2)
    assert "asked            register(name='knife'" in said
    assert "reveals all 2 operations" in said


def test_a_future_sequence_number_is_rejected_without_waiting(command, tmp_path):
    said = command("receipt", "get", "--seq", 10**6, "--out", tmp_path / "file", code=ExitCode.FAILED)
    assert "has not reached batch 1000000" in said


# --- HTTP


@asynccontextmanager
async def gateway(client: bft.Client, socket: Path, secret: bytes = b"key") -> AsyncIterator[aiohttp.ClientSession]:
    async with (
        listening(client, GatewayListener(f"unix:{socket}", None), secret=secret),
        aiohttp.ClientSession("http://gateway", connector=aiohttp.UnixConnector(str(socket))) as http,
    ):
        yield http


async def called(http: aiohttp.ClientSession, name: str) -> str:
    async with http.post("/call", data=register(name)) as response:
        return response.headers["Bft-Receipt"]


async def fetched(http: aiohttp.ClientSession, path: str) -> bytes | tuple[int, str]:
    async with http.get(path) as response:
        return await response.read() if response.ok else (response.status, (await response.json())["code"])


async def test_a_receipt_url_still_works_after_the_gateway_restarts(client, cluster, tmp_path):
    async with gateway(client, tmp_path / "s") as http:
        path = await called(http, "lamp")
    async with gateway(client, tmp_path / "t") as http:
        file = await fetched(http, f"{path}")
    assert isinstance(file, bytes)
    assert bft.Receipt.decode(file).verify(cluster).operation == register("lamp")


async def test_fetching_a_receipt_requires_the_ticket_of_that_call(client, tmp_path):
    async with gateway(client, tmp_path / "s") as http, gateway(client, tmp_path / "t", b"guess") as guessing:
        victim, own = await called(http, "ring"), await called(http, "box")
        seq = victim.partition("&")[0]
        paths = [f"{seq}&{own.partition('&')[2]}", f"{seq}&ticket=", f"{seq}&ticket=%ff"]
        assert [await fetched(http, path) for path in paths] == [(403, "permission_denied")] * 3
        assert await fetched(guessing, victim) == (403, "permission_denied")
        assert await fetched(http, seq) == (400, "bad_request")


async def test_the_gateway_serves_no_receipt_for_a_call_bundled_with_others(client, tmp_path, monkeypatch):
    call: Callable[[bytes], Awaitable[bft.Result]] = client.call

    async def with_another(operation: bytes, **_: object) -> bft.Result:
        return (await asyncio.gather(call(operation), call(register("secret"))))[0]

    monkeypatch.setattr(client, "call", with_another)
    async with gateway(client, tmp_path / "s") as http:
        assert await fetched(http, f"{await called(http, 'bowl')}") == (409, "shared_request")


async def test_the_gateway_gives_the_receipt_of_an_event_once_it_is_signed(client, cluster, tmp_path):
    offset = await client.next_offset()
    await client.call(register("clock"))
    async with bft.connect(cluster, timeout=2, session=False) as brief, gateway(brief, tmp_path / "s") as http:
        assert await fetched(http, f"/receipt?offset={offset}&fresh=false") == (503, "not_signed_yet")
    async with gateway(client, tmp_path / "t") as http:
        file = await fetched(http, f"/receipt?offset={offset}")
    assert isinstance(file, bytes)
    assert bft.EventReceipt.decode(file).verify(cluster).event.topic == b"changes/clock/"
