"""The aiohttp settings and helpers that both gateways use to minimise buffering that no hold accounts for."""

from contextlib import suppress
from typing import Any, Final

from aiohttp import web

# aiohttp reads ahead up to 32 pipelined requests, each of which may have 1 MB of headers by default.
SERVER_OPTIONS: Final[dict[str, Any]] = {
    "max_headers": 32,
    "max_field_size": 4096,
    "access_log": None,
    "auto_decompress": False,
    "handler_cancellation": True,
}
_SLICE_BYTES: Final = 64 << 10


async def write_in_slices(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Write `data` in slices, and return once the client has read most of it or has disconnected.

    With TLS, uvloop accepts a single write of any size without pausing, and does not report those bytes as unsent.
    """
    with suppress(ConnectionError):  # aiohttp is about to cancel the task
        await response.prepare(request)
        if request.method == "HEAD":
            return
        for start in range(0, len(data), _SLICE_BYTES):
            await response.write(data[start : start + _SLICE_BYTES])
