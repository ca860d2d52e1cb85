"""`python -m bft_bench.proxy DIR`: the proxies of `bft_bench.network`, all in one process; driven in lines of JSON.

in:   {"delay_ms", "mbit", "links": [[from, to, host, port], ...]}; then {"cut": [[from, to], ...]} or {"heal": ...}
out:  [[from, to, port], ...], on which each proxy listens; then [] for each command
"""

import asyncio
import contextlib
import json
import select
import selectors
import time
from typing import Final

from bft_bench import helper

_READ_BYTES: Final = 65_536
_CHUNKS_MAX: Final = 256  # in flight in one direction of a connection, 16 MiB at most; then the sender waits


class _PreciseSelector(selectors.EpollSelector):
    """epoll rounds a timeout up to milliseconds, which would make a link of 1 ms up to twice as slow."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout:
            select.select([self.fileno()], [], [], timeout)
            timeout = 0
        return super().select(timeout)


class LinkProxy:
    """A directed network link, shared by all connections from the sender to the receiver."""

    def __init__(self, host: str, port: int, *, delay_ms: float = 0.0, mbit: float = 0.0) -> None:
        self.is_up: Final = asyncio.Event()  # not set: the link is cut
        self.is_up.set()
        self._host, self._port = host, port
        self._delay_s = delay_ms / 1000
        self._bytes_per_s = mbit * 125_000  # 0: no limit

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward a connection until either end closes."""
        try:
            await self.is_up.wait()
            onward = await asyncio.open_connection(self._host, self._port)
        except OSError:  # nobody listens there
            writer.close()
            return
        try:
            async with asyncio.TaskGroup() as tasks:
                for source, sink in ((reader, onward[1]), (onward[0], writer)):
                    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_CHUNKS_MAX)
                    tasks.create_task(self._take(source, in_flight))
                    tasks.create_task(self._deliver(in_flight, sink))
        except* OSError:
            pass
        finally:
            for each in (writer, onward[1]):
                each.close()

    async def _take(self, source: asyncio.StreamReader, in_flight: "asyncio.Queue[tuple[float, bytes]]") -> None:
        """Read arriving data, and note when each chunk is due at the other end."""
        free_s = 0.0  # when the link has sent all data read so far
        while data := await source.read(_READ_BYTES):
            free_s = max(time.monotonic(), free_s) + (len(data) / self._bytes_per_s if self._bytes_per_s else 0.0)
            await in_flight.put((free_s + self._delay_s, data))
        await in_flight.put((0.0, b""))

    async def _deliver(self, in_flight: "asyncio.Queue[tuple[float, bytes]]", sink: asyncio.StreamWriter) -> None:
        """Raises ConnectionError at the end of the connection, which ends the other direction as well."""
        while True:
            due_s, data = await in_flight.get()
            if not data:
                raise ConnectionError
            if (left := due_s - time.monotonic()) > 0:
                await asyncio.sleep(left)
            await self.is_up.wait()
            sink.write(data)
            await sink.drain()


async def _main() -> None:
    commands = await helper.commands()
    first = json.loads(await commands.readline())
    lines: dict[tuple[int, int], LinkProxy] = {}
    ports = []
    async with contextlib.AsyncExitStack() as stack:
        for sender, receiver, host, port in first["links"]:
            line = lines[sender, receiver] = LinkProxy(host, port, delay_ms=first["delay_ms"], mbit=first["mbit"])
            server = await asyncio.start_server(line.serve, "127.0.0.1", 0)
            stack.callback(server.close)
            ports.append([sender, receiver, server.sockets[0].getsockname()[1]])
        helper.send(ports)
        while command := await commands.readline():
            for verb, links in json.loads(command).items():
                for sender, receiver in links:
                    is_up = lines[sender, receiver].is_up
                    is_up.clear() if verb == "cut" else is_up.set()
            helper.send([])
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)  # the end breaks connections off


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(_PreciseSelector())) as runner:
        runner.run(_main())
