"""The aiohttp settings and helpers that both gateways use to minimise buffering that no hold accounts for."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from itertools import chain
from typing import Any, Final, cast

from aiohttp import EMPTY_PAYLOAD, StreamReader, web
from aiohttp.http import HttpProcessingError, RawRequestMessage
from aiohttp.http_exceptions import LineTooLong

# The request line and all headers together.
HEAD_BYTES_MAX: Final = 64 << 10
HEADERS_MAX: Final = 256  # even an empty header occupies memory
SERVER_OPTIONS: Final[dict[str, Any]] = {"handler_cancellation": True}
UNBUFFERED: Final = {"X-Accel-Buffering": "no"}  # otherwise nginx holds a stream back until its buffer is full
_SLICE_BYTES: Final = 64 << 10
_LINGER_S: Final = 2.0
_TOO_LARGE: Final = (
    f"the request's URL and headers exceed the limit of {HEAD_BYTES_MAX >> 10} KiB or {HEADERS_MAX} headers: "
    "send fewer headers or cookies, or a smaller token"
)
_log: Final = logging.getLogger(__name__)


class Http1Connection(web.RequestHandler):
    """A connection to the server of `runner`, on which the head of each request is limited as a whole.

    `refusal` creates the response to a request that cannot be parsed, given the status and the reason.
    """

    def __init__(self, runner: web.BaseRunner, refusal: Callable[[HTTPStatus, str], web.Response]) -> None:
        super().__init__(
            cast("web.Server", runner.server),
            loop=asyncio.get_running_loop(),
            max_line_size=HEAD_BYTES_MAX,
            max_field_size=HEAD_BYTES_MAX,
            max_headers=HEADERS_MAX,
            access_log=None,  # type: ignore[arg-type]
            auto_decompress=False,
            read_bufsize=_SLICE_BYTES // 2,  # aiohttp stops reading an unread body at twice this size
        )
        # By default, aiohttp reads ahead 32 pipelined requests with their bodies.
        self._max_msg_queue_size = 2
        self._msg_queue_resume_size = 1
        self._parser = cast("Any", _BoundedParser(self._parser))
        self._refusal = refusal
        self._has_refused = False

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        if status != HTTPStatus.BAD_REQUEST or message is None:
            return super().handle_error(request, status, exc, message)
        if isinstance(exc, LineTooLong) or message.startswith("Too many headers"):
            _log.warning("refused a request from %r: %s", request.remote, _TOO_LARGE)
            response = self._refusal(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, _TOO_LARGE)
        else:
            fault = message.partition(":")[0]  # the rest quotes the request, which may contain a secret
            response = self._refusal(HTTPStatus.BAD_REQUEST, f"the request is not valid HTTP: {fault[:100]!a}")
        response.force_close()
        self._has_refused = True
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        if not isinstance(kw.get("exc_info"), HttpProcessingError):  # a malformed body is the caller's fault
            super().log_exception(*args, **kw)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send the response.  After a refusal, discard input briefly, so that no TCP reset destroys the response."""
        finished = await super().finish_response(request, resp, start_time)
        if self._has_refused and self.transport is not None and not self.transport.is_closing():
            if self.transport.can_write_eof():
                with suppress(OSError):
                    self.transport.write_eof()
            await asyncio.sleep(_LINGER_S)  # cancelled when the client disconnects
        return finished


type _Parsed = tuple[Sequence[tuple[RawRequestMessage, StreamReader]], bool, bytes]


class _BoundedParser:
    """Wraps aiohttp's parser, which only limits each field, and limits a whole head or trailer section.

    If an unfinished head begins in the same read as the end of the previous request, it is counted from the next read.
    """

    def __init__(self, parser: Any) -> None:
        self._parser = parser
        self._body: StreamReader = EMPTY_PAYLOAD  # from the latest request
        self._pending_bytes = 0  # received since the parser last produced a head or a part of a body
        self._has_failed = False
        self.message_consumed = parser.message_consumed  # called for every request, and `__getattr__` is slow

    def __getattr__(self, name: str) -> Any:
        return getattr(self._parser, name)

    def feed_data(self, data: bytes) -> _Parsed:
        """Parse `data`.  Raises HttpProcessingError at most once, and discards all input after that."""
        if self._has_failed:
            return (), False, b""
        try:
            return self._parse(data)
        except HttpProcessingError:
            self._has_failed = True
            raise

    def _parse(self, data: bytes) -> _Parsed:
        body_bytes = self._body.total_bytes
        requests, is_upgraded, rest = self._parser.feed_data(data)
        if requests or self._body.total_bytes > body_bytes:
            self._pending_bytes = 0
        else:
            self._pending_bytes += len(data)
        if self._pending_bytes > HEAD_BYTES_MAX:
            raise LineTooLong("the head")
        for head, body in requests:
            if _size_of(head) > HEAD_BYTES_MAX:
                raise LineTooLong("the head")
            self._body = body
        return requests, is_upgraded, rest


def _size_of(head: RawRequestMessage) -> int:
    line_bytes = len(head.method) + len(head.path) + len("  HTTP/1.1\r\n\r\n")
    separator_bytes = len(head.raw_headers) * len(": \r\n")
    return line_bytes + separator_bytes + sum(map(len, chain.from_iterable(head.raw_headers)))


async def write_whole(request: web.BaseRequest, response: web.Response) -> None:
    """Write a response like `write_in_slices`.  Its headers and the first slice share one write to the socket."""
    body = cast("bytes", response.body)
    response.body = None
    response.headers["Content-Length"] = str(len(body))
    await write_in_slices(request, response, body)


async def write_in_slices(request: web.BaseRequest, response: web.StreamResponse, data: bytes) -> None:
    """Write `data` in slices, and return once the client has read most of it or has disconnected.

    With TLS, uvloop 0.23 accepts a single write of any size without pausing, and does not report those bytes as unsent.
    """
    with suppress(ConnectionError):  # aiohttp is about to cancel the task
        await response.prepare(request)
        if request.method == "HEAD":
            return
        for start in range(0, len(data), _SLICE_BYTES):
            await response.write(data[start : start + _SLICE_BYTES])
