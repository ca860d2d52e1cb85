"""The admin HTTP server, tested over real connections."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from http.client import HTTPConnection
from itertools import count
from typing import NamedTuple

import pytest

from bft.common.config import Address
from bft.common.net import http
from bft.common.net.http import Document, HttpServer, Page
from bft.common.net.schedule import Schedule
from bft.common.net.strangers import STRANGER_BYTES, STRANGERS_BYTES_MAX, Strangers
from bft.ops.status.observation import fetch_json


class Answer(NamedTuple):
    status: int
    kind: str | None
    body: bytes


async def greeting() -> Document:
    return Document.of({"loop": asyncio.get_running_loop().is_running()})


async def bug() -> Document:
    raise KeyError("missing")


@asynccontextmanager
async def served(pages: Mapping[str, Page] | None = None, obstacle: str = "") -> AsyncIterator[Address]:
    schedule = Schedule(lambda: strangers.serve())  # noqa: PLW0108
    strangers: Strangers = Strangers(time, schedule.wake)
    server = HttpServer(pages or {"/": greeting, "/bug": bug}, strangers, obstacle=lambda: obstacle)
    serving = asyncio.ensure_future(schedule.serve())
    try:
        yield server.start(Address("127.0.0.1", 0))
    finally:
        serving.cancel()
        await server.stop()
        strangers.close()


async def ask(address: Address, path: str, method: str = "GET") -> Answer:
    def exchange() -> Answer:
        connection = HTTPConnection(address.host, address.port, timeout=30)
        try:
            connection.request(method, path)
            answer = connection.getresponse()
            return Answer(answer.status, answer.getheader("Content-Type"), answer.read())
        finally:
            connection.close()

    return await asyncio.to_thread(exchange)


async def test_page_handlers_run_on_the_event_loop():
    async with served() as address:
        assert await ask(address, "/?x=1") == (200, "application/json; charset=utf-8", b'{"loop": true}')
        assert await ask(address, "/", "HEAD") == (200, "application/json; charset=utf-8", b"")


async def test_unknown_paths_and_methods_are_rejected():
    async with served() as address:
        assert (await ask(address, "/../etc/passwd")).status == 404
        assert (await ask(address, "/", "POST")).status == 501


async def test_a_handler_exception_is_logged_and_fails_only_that_request(caplog):
    async with served() as address:
        assert (await ask(address, "/bug")).status == 500
        assert (await ask(address, "/")).status == 200
    assert "KeyError: 'missing'" in caplog.text


async def test_idle_connections_do_not_lock_out_monitoring():
    async with served() as address:
        silent = [
            await asyncio.to_thread(socket.create_connection, (address.host, address.port))
            for _ in range(STRANGERS_BYTES_MAX // STRANGER_BYTES + 1)
        ]
        try:
            assert (await ask(address, "/")).status == 200
            silent[0].settimeout(30)
            assert await asyncio.to_thread(silent[0].recv, 1) == b""
        finally:
            for connection in silent:
                connection.close()


async def test_a_trickling_connection_is_closed_at_its_deadline(monkeypatch):
    monkeypatch.setattr(http, "DEADLINE_S", 0.2)

    def trickle(address: Address) -> None:
        with socket.create_connection((address.host, address.port), timeout=30) as connection:
            while True:
                connection.sendall(b"G")
                time.sleep(0.01)

    async with served() as address:
        with pytest.raises(ConnectionError):
            await asyncio.to_thread(trickle, address)


async def test_a_fallback_thread_reports_why_the_event_loop_is_blocked(monkeypatch):
    monkeypatch.setattr(http, "WAIT_MAX_S", 0.01)
    async with served(obstacle="waits for its disk") as address:
        with pytest.raises(OSError, match="waits for its disk"):
            fetch_json(address, "/", timeout_s=30)  # blocks the loop


async def test_a_request_with_long_headers_is_refused_after_a_few_kilobytes():
    """Regression: thirty requests, each with 6 MB of headers, used a gigabyte of memory."""
    async with served() as address:
        reader, writer = await asyncio.open_connection(address.host, address.port)
        writer.write(b"GET / HTTP/1.1\r\nx: ".ljust(http.HEAD_BYTES_MAX, b"a"))
        assert (await reader.read()).startswith(b"HTTP/1.0 431 ")
        writer.close()


async def test_a_connection_is_evicted_if_its_response_exceeds_the_memory_budget():
    async def huge() -> Document:
        return Document("text/plain", bytes(2 * STRANGERS_BYTES_MAX))

    async with served({"/": huge}) as address:
        reader, writer = await asyncio.open_connection(address.host, address.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert len(await reader.read()) < STRANGERS_BYTES_MAX
        writer.close()


async def test_concurrent_requests_share_one_response_but_later_requests_get_a_fresh_one():
    numbers = count()
    async with served({"/": lambda: Document.of(next(numbers))}) as address:
        crowd = [await asyncio.open_connection(address.host, address.port) for _ in range(20)]
        await ask(address, "/missing")  # so that all are accepted
        for _, writer in crowd:
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert {(await reader.read())[-1:] for reader, _ in crowd} == {b"0"}
        assert (await ask(address, "/")).body == b"1"
        for _, writer in crowd:
            writer.close()
