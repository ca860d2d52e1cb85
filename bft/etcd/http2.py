"""Connects libnghttp2, which implements HTTP/2, to asyncio: a task serves each stream."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Final, cast

import ngh2

from bft.etcd.exchange import Headers

PREFACE_BEGINS: Final = b"PRI"  # no method of HTTP/1.1 begins so
STREAM_WINDOW_BYTES: Final = 1 << 20  # that a client may send on a stream before the handler has read them
_UNSENT_BYTES_MAX: Final = 64 << 10  # of a stream; beyond this, a writer waits
_WRITE_BYTES_MAX: Final = 256 << 10  # handed to the transport at a time
_LINGER_S: Final = 1.0  # for the client to close a connection that has ended
_UNLIMITED: Final = 2**31 - 1
_SETTINGS: Final = {
    ngh2.Setting.MAX_CONCURRENT_STREAMS: _UNLIMITED,  # as in etcd; with a limit, waiting locks could block the unlock
    ngh2.Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
}
_CONFIGURATION: Final = ngh2.Configuration(
    auto_window_update=False,
    stream_reset_rate_limit=(_UNLIMITED, _UNLIMITED),  # each call that a client cancels is a reset, and no attack
)


class Stream:
    """An exchange over HTTP/2. A response may end with trailers."""

    __slots__ = (
        "_connection",
        "_has_all",
        "_id",
        "_is_served",
        "_received",
        "_waiter",
        "headers",
        "is_begun",
        "method",
        "target",
    )

    def __init__(self, connection: "Connection", request: ngh2.RequestReceived) -> None:
        self.headers: Mapping[bytes, bytes] = dict(request.headers)
        self.method = self.headers[b":method"].decode("latin-1")
        self.target = self.headers.get(b":path", b"").decode("latin-1")
        self.is_begun = False  # the response's headers are sent
        self._connection = connection
        self._id = request.stream_id
        self._received: list[bytes] = []
        self._has_all = request.end_stream
        self._is_served = False
        self._waiter: asyncio.Future[None] | None = None

    # --- the request --------------------------------------------------------------------------------------------------

    def on_data(self, data: bytes, *, is_last: bool) -> None:
        if data:
            self._received.append(data)
        self._has_all = is_last
        if self._is_served:
            self.take()
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def read(self) -> bytes:
        while not self._received and not self._has_all:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        return self.take()

    def take(self) -> bytes:
        """The bytes that have arrived and were not read. The client may then send as many again."""
        data = b"".join(self._received)
        self._received.clear()
        self._connection.acknowledge(self._id, len(data))
        return data

    def discard_rest(self) -> None:
        """Nobody reads any more. Otherwise a client that sends all of its body before reading would wait for ever."""
        self._is_served = True
        self.take()

    # --- the response -------------------------------------------------------------------------------------------------

    def send_headers(self, headers: Headers, *, is_last: bool = False) -> None:
        self.is_begun = True
        if (session := self._connection.sending(self._id)) is not None:
            session.send_response(self._id, headers, end_stream=is_last)

    def send_data(self, data: bytes, *, is_last: bool = False) -> None:
        if (session := self._connection.sending(self._id)) is not None:
            session.send_data(self._id, data, end_stream=is_last)

    def send_trailers(self, trailers: Headers) -> None:
        if (session := self._connection.sending(self._id)) is not None:
            session.send_trailers(self._id, trailers)

    async def respond(self, status: int, content_type: str, body: bytes) -> None:
        self.send_headers([(b":status", b"%d" % status), (b"content-type", content_type.encode())])
        self.send_data(body, is_last=True)

    async def begin(self, content_type: str) -> None:
        self.send_headers([(b":status", b"200"), (b"content-type", content_type.encode())])

    async def write(self, data: bytes) -> None:
        self.send_data(data)
        await self._connection.drain(self._id)

    async def end(self) -> None:
        self.send_data(b"", is_last=True)


class Connection(asyncio.Protocol):
    """The server's end of a connection. The responses of one turn of the event loop leave in one write."""

    def __init__(
        self, serve: Callable[[Stream], Coroutine[None, None, None]], tasks: "set[asyncio.Task[None]]"
    ) -> None:
        """`serve` must end the stream's response. `tasks` holds each task of `serve` until the task is done."""
        self._serve = serve
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._session = ngh2.Connection(ngh2.Role.SERVER, _CONFIGURATION)
        self._streams: dict[int, tuple[Stream, asyncio.Task[None]]] = {}
        self._draining: dict[asyncio.Future[None], int] = {}  # the writers that wait, and their streams
        self._is_flush_due = False
        self._is_paused = False
        self._is_over = False

    def send_goaway(self) -> None:
        """Ask the client to begin its next call on another connection, and close when all calls are served.

        The calls that the client sent before it saw the GOAWAY arrive before the answer to a ping.  RFC 9113 §6.8
        """
        if not self._is_over:
            self._session.send_shutdown_notice()
            self._flush()  # otherwise the ping would overtake the GOAWAY
        if not self._is_over:
            self._session.ping()
            self._flush_soon()

    # --- for the streams ----------------------------------------------------------------------------------------------

    def sending(self, stream_id: int) -> ngh2.Connection | None:
        """The session to queue a stream's frames with, which are then sent; None if the stream is closed."""
        if stream_id not in self._streams:
            return None
        self._flush_soon()
        return self._session

    def acknowledge(self, stream_id: int, size: int) -> None:
        """Give the room of bytes that were read back to the client."""
        if size and not self._is_over:
            self._session.acknowledge_received_data(size, stream_id)
            self._flush_soon()

    async def drain(self, stream_id: int) -> None:
        """Wait until few of a stream's bytes are unsent."""
        if not self._is_over and self._session.queued_body_size(stream_id) > _UNSENT_BYTES_MAX:
            drained = self._loop.create_future()
            self._draining[drained] = stream_id
            try:
                await drained
            finally:
                del self._draining[drained]

    # --- for the transport --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._session.initiate_connection(_SETTINGS)
        self._session.set_local_window_size(_UNLIMITED)  # so that a stream that is not read blocks no other stream
        self._flush()

    def data_received(self, data: bytes) -> None:
        if self._is_over:
            return
        try:
            self._session.receive_data(data)
            self._session.receive_data(b"")  # raises if `data` broke the protocol; the session then refuses every call
        except ngh2.NGH2Error:
            with suppress(ngh2.ConnectionStateError):
                self._transport.write(self._session.data_to_send())  # a GOAWAY with the reason
            self._close()
            return
        self._handle_events()
        self._flush_soon()

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._flush_soon()

    def connection_lost(self, error: Exception | None) -> None:
        self._close()

    # --- inside -------------------------------------------------------------------------------------------------------

    async def _run(self, stream: Stream) -> None:
        await self._serve(stream)
        stream.discard_rest()

    def _handle_events(self) -> None:
        events = self._session.events()
        if any(isinstance(event, ngh2.ConnectionClosed) for event in events):
            self._close()
            return
        for event in events:
            match event:
                case ngh2.RequestReceived():
                    stream = Stream(self, event)
                    task = self._loop.create_task(self._run(stream))
                    self._streams[event.stream_id] = stream, task
                    self._tasks.add(task)
                    task.add_done_callback(self._tasks.discard)
                case ngh2.DataReceived():
                    self._streams[event.stream_id][0].on_data(event.data, is_last=event.end_stream)
                case ngh2.StreamClosed() if event.stream_id in self._streams:  # a malformed request had no task
                    stream, task = self._streams.pop(event.stream_id)
                    stream.take()  # unread bytes count against the connection's window
                    task.cancel()
                case ngh2.TrailersReceived():
                    self._streams[event.stream_id][0].on_data(b"", is_last=True)
                case ngh2.PingAcknowledged():
                    self._session.send_goaway()

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if self._is_over:
            return
        while self._may_write() and (data := self._session.data_to_send(_WRITE_BYTES_MAX)):
            self._transport.write(data)
        for drained, stream_id in self._draining.items():
            if not drained.done() and self._session.queued_body_size(stream_id) <= _UNSENT_BYTES_MAX:
                drained.set_result(None)
        self._handle_events()

    def _may_write(self) -> bool:
        return not self._is_paused and not self._transport.is_closing()

    def _close(self) -> None:
        self._is_over = True
        for _, task in self._streams.values():
            task.cancel()
        self._streams.clear()
        # A socket that is closed at once answers the client's next frame with a reset, which may destroy responses.
        if not self._transport.is_closing():
            if self._transport.can_write_eof():
                self._transport.write_eof()
            self._loop.call_later(_LINGER_S, self._hang_up)

    def _hang_up(self) -> None:
        """`close` would wait for the client's close_notify, which an idle client may never send."""
        if self._transport.is_closing():
            return
        if self._transport.get_write_buffer_size():
            self._transport.close()
        else:
            self._transport.abort()
