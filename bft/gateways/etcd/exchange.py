"""An HTTP request and its response, independent of the HTTP version."""

from collections.abc import Mapping
from typing import Protocol

type Headers = list[tuple[bytes, bytes]]


class HttpExchange(Protocol):
    """One HTTP request and its response.  The task that serves it is cancelled when the client disconnects.

    If the client is over its memory limit, `write` and `respond` (with status 200) raise Exhausted before sending.
    """

    method: str
    target: str  # the path and the query
    headers: Mapping[bytes, bytes]  # names are in lower case

    async def read(self) -> bytes:
        """Return the next part of the request's body, or empty bytes at the end."""

    async def respond(self, status: int, content_type: str, body: bytes) -> None:
        """Send the whole response."""

    async def begin(self, content_type: str) -> None:
        """Start a response with status 200, whose body will be sent in parts."""

    async def write(self, data: bytes) -> None:
        """Send a part of the body, waiting if the client is not reading."""

    async def end(self, error: bytes) -> None:
        """End the body with an error, which may be empty.  It is sent even if the client is over its limit."""
