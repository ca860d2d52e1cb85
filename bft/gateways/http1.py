"""How both gateways use aiohttp, so that it keeps few bytes that no hold counts."""

from contextlib import suppress
from typing import Any, Final

from aiohttp import web

# aiohttp reads up to 32 pipelined requests ahead, which by default have 1 MB of headers each.
SERVER_OPTIONS: Final[dict[str, Any]] = {
    "max_headers": 32,
    "max_field_size": 4096,
    "access_log": None,
    "auto_decompress": False,
    "handler_cancellation": True,
}
_SLICE_BYTES: Final = 64 << 10


async def write_in_slices(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Return when the client has read most of `data`, or is gone.

    With TLS, uvloop takes one write of any size without a pause, and then does not report those bytes as unsent.
    """
    with suppress(ConnectionError):  # aiohttp is about to cancel the task
        await response.prepare(request)
        for start in range(0, 0 if request.method == "HEAD" else len(data), _SLICE_BYTES):
            await response.write(data[start : start + _SLICE_BYTES])
