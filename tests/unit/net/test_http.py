"""The HTTP server of administrators, asked by real connections."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http.client import HTTPConnection
from typing import NamedTuple

import pytest

from bft.config import Address
from bft.net import http
from bft.net.http import Document, HttpServer
from bft.ops.observation import fetch_json


class Answer(NamedTuple):
    status: int
    kind: str | None
    body: bytes


async def greeting() -> Document:
    return Document.of({"loop": asyncio.get_running_loop().is_running()})


async def bug() -> Document:
    raise KeyError("missing")


@asynccontextmanager
async def served() -> AsyncIterator[Address]:
    server = HttpServer({"/": greeting, "/bug": bug})
    try:
        yield server.start(Address("127.0.0.1", 0))
    finally:
        await server.stop()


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


async def test_a_page_is_made_on_the_event_loop():
    async with served() as address:
        assert await ask(address, "/?x=1") == (200, "application/json; charset=utf-8", b'{"loop": true}')
        assert await ask(address, "/", "HEAD") == (200, "application/json; charset=utf-8", b"")


async def test_what_is_not_served_is_refused():
    async with served() as address:
        assert (await ask(address, "/../etc/passwd")).status == 404
        assert (await ask(address, "/", "POST")).status == 501


async def test_a_bug_in_a_page_costs_one_answer_and_is_logged(caplog):
    async with served() as address:
        assert (await ask(address, "/bug")).status == 500
        assert (await ask(address, "/")).status == 200
    assert "KeyError: 'missing'" in caplog.text


async def test_strangers_that_say_nothing_do_not_keep_monitoring_out():
    async with served() as address:
        silent = [
            await asyncio.to_thread(socket.create_connection, (address.host, address.port))
            for _ in range(http.CONNECTIONS_MAX + 1)
        ]
        try:
            assert (await ask(address, "/")).status == 200
            silent[0].settimeout(30)
            assert await asyncio.to_thread(silent[0].recv, 1) == b""
        finally:
            for connection in silent:
                connection.close()


async def test_a_thread_that_the_system_refuses_costs_one_connection(monkeypatch):
    def refuse(**_: object) -> None:
        raise RuntimeError("can't start new thread")

    async with served() as address:
        with monkeypatch.context() as full:
            full.setattr(http, "Thread", refuse)
            with pytest.raises(ConnectionError):
                await ask(address, "/")
        assert (await ask(address, "/")).status == 200


async def test_a_connection_that_sends_byte_by_byte_ends_at_its_deadline(monkeypatch):
    monkeypatch.setattr(http, "_DEADLINE_S", 0.2)

    def trickle(address: Address) -> None:
        with socket.create_connection((address.host, address.port), timeout=30) as connection:
            while True:
                connection.sendall(b"G")
                time.sleep(0.01)

    async with served() as address:
        with pytest.raises(ConnectionError):
            await asyncio.to_thread(trickle, address)


async def test_a_thread_says_why_the_event_loop_does_not_answer(monkeypatch):
    monkeypatch.setattr(http, "PATIENCE_S", 0.01)
    server = HttpServer({"/": greeting}, obstacle=lambda: "waits for its disk")
    try:
        with pytest.raises(OSError, match="waits for its disk"):
            fetch_json(server.start(Address("127.0.0.1", 0)), "/", timeout_s=30)  # blocks the loop
    finally:
        await server.stop()
