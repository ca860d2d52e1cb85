"""The proxy delays and buffers a connection's bytes without losing any."""

import asyncio
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

import pytest

from bft_bench.emulation.proxy import LinkProxy, Uplink


@asynccontextmanager
async def connection(**settings: Any) -> AsyncIterator[tuple[LinkProxy, asyncio.StreamWriter, asyncio.StreamReader]]:
    """The proxy, the sender's end and the receiver's end."""
    accepted: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
    with closing(await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0)) as receiver:
        link = LinkProxy(*receiver.sockets[0].getsockname(), **settings)
        with closing(await link.listen()) as proxy:
            _, sending = await asyncio.open_connection(*proxy.sockets[0].getsockname())
            receiving, back = await accepted.get()
            with closing(sending), closing(back):
                yield link, sending, receiving
            await asyncio.sleep(0.01)  # the proxy closes its sockets


async def test_bytes_sent_just_before_closing_still_arrive_after_the_delay():
    async with connection(delay_ms=30) as (link, sending, receiving):
        began = time.monotonic()
        sending.write(b"last")
        sending.close()
        assert await receiving.read() == b"last"
        assert time.monotonic() - began >= link.delay_s


async def test_a_cut_link_loses_no_data_even_when_the_proxy_buffer_fills(monkeypatch):
    monkeypatch.setattr("bft_bench.emulation.proxy._CHUNKS_MAX", 2)
    data = random.Random(1).randbytes(8 << 20)
    async with connection(delay_ms=0) as (link, sending, receiving):
        link.is_up.clear()
        sending.write(data)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(receiving.read(1), 0.05)
        link.is_up.set()
        assert await receiving.readexactly(len(data)) == data


async def test_two_connections_from_one_machine_share_its_uplink():
    shared: dict[str, Any] = {"mbit": 8, "uplinks": (Uplink(), None)}
    async with connection(**shared) as first, connection(**shared) as second:
        began = time.monotonic()
        for _, sending, _ in (first, second):
            sending.write(bytes(50_000))
        for _, _, receiving in (first, second):
            await receiving.readexactly(50_000)
        assert time.monotonic() - began >= 100_000 * first[0].s_per_byte
