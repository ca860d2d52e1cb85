"""A TCP proxy that hangs or is slow on demand, as a sidecar or a tunnel may be."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from bft.common.config import Address

_ROUNDS_OF_AN_ACCEPT = 4


class Proxy:
    def __init__(self, target: Address) -> None:
        self.connections = 0  # accepted so far
        self.piece_bytes, self.pause_s = 1 << 16, 0.0  # the pause follows each piece
        self._target = target
        self._hung = {"to": 0, "from": 0}  # by direction: how many of the earliest connections forward nothing
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []

    def hang(self, *directions: str) -> None:
        """Existing connections stay open, and swallow the bytes "to" or "from" the target; new connections work."""
        self._hung |= dict.fromkeys(directions or self._hung, self.connections)

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self._writers.append(writer)
        self._tasks.append(asyncio.create_task(self._forward(self.connections, reader, writer)))

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for writer in self._writers:
            writer.transport.abort()

    async def _forward(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def pump(direction: str, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while data := await source.read(self.piece_bytes):
                    if number > self._hung[direction]:
                        sink.write(data)
                        await sink.drain()
                        await asyncio.sleep(self.pause_s)
            if number > max(self._hung.values()):
                sink.close()

        try:
            far_reader, far_writer = await asyncio.open_connection(self._target.host, self._target.port)
        except OSError:
            writer.close()
            return
        self._writers.append(far_writer)
        await asyncio.gather(pump("to", reader, far_writer), pump("from", far_reader, writer))


@asynccontextmanager
async def proxy(at: Address, target: Address) -> AsyncIterator[Proxy]:
    running = Proxy(target)
    server = await asyncio.start_server(running.accept, at.host, at.port)
    try:
        yield running
    finally:
        # asyncio leaks a connection that was accepted in the loop's last rounds before the server closes.
        for listening in server.sockets:
            asyncio.get_running_loop().remove_reader(listening.fileno())
        for _ in range(_ROUNDS_OF_AN_ACCEPT):
            await asyncio.sleep(0)
        server.close()
        await running.close()
