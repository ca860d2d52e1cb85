"""Serves HTTP/1.1 and WebSockets with aiohttp."""

from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

from aiohttp import WSMsgType, web

from bft.etcd.json_interface import BODY_BYTES_MAX, JsonInterface


class _Exchange:
    """An exchange over HTTP/1.1."""

    def __init__(self, request: web.Request) -> None:
        self.method = request.method
        self.target = request.raw_path
        self.headers: Mapping[bytes, bytes] = {name.lower(): value for name, value in request.raw_headers}
        self.response = web.StreamResponse()
        self._request = request

    async def read(self) -> bytes:
        return await self._request.content.readany()

    async def respond(self, status: int, content_type: str, body: bytes) -> None:
        self.response = web.Response(status=status, headers={"Content-Type": content_type}, body=body)

    async def begin(self, content_type: str) -> None:
        self.response.headers["Content-Type"] = content_type
        await self.response.prepare(self._request)

    async def write(self, data: bytes) -> None:
        with suppress(ConnectionError):  # aiohttp is about to cancel the task
            await self.response.write(data)

    async def end(self) -> None:
        """Nothing to do: aiohttp ends the response when the handler returns."""


def application(interface: JsonInterface) -> web.Application:
    """An application that hands each request to the interface."""

    async def handle(request: web.Request) -> web.StreamResponse:
        exchange = _Exchange(request)
        if exchange.headers.get(b"upgrade", b"").lower() == b"websocket" and interface.takes_websocket(exchange):
            socket = web.WebSocketResponse(max_msg_size=BODY_BYTES_MAX, compress=False, timeout=1)
            await socket.prepare(request)
            await interface.serve_websocket(exchange, _messages(socket), socket.send_str)
            return socket
        await interface.serve(exchange)
        return exchange.response

    made = web.Application()
    made.router.add_route("*", "/{path:.*}", handle)
    return made


async def _messages(socket: web.WebSocketResponse) -> AsyncIterator[bytes]:
    async for message in socket:
        if message.type is WSMsgType.TEXT:
            yield message.data.encode()
        elif message.type is WSMsgType.BINARY:
            yield message.data
