"""Lets the pages of some origins call the gateway: CORS, as the Fetch standard defines it."""

from collections.abc import Iterable
from typing import Final

from aiohttp import web

_EXPOSED: Final = "Bft-Offset, Bft-Receipt, Bft-Seq, Retry-After"
_PREFLIGHT: Final = {
    "Access-Control-Allow-Methods": "GET, POST",
    "Access-Control-Allow-Headers": "Authorization, Cache-Control, Content-Type, Last-Event-ID",
    "Access-Control-Max-Age": "600",
}


class Browsers:
    """An origin has to match exactly.  The gateway never allows cookies, so a page has only the token that it sends."""

    def __init__(self, origins: Iterable[str] = ()) -> None:
        self._origins: Final = frozenset(origins)

    def allows(self, request: web.Request) -> bool:
        """Whether the request is from a program, or from a page of one of the origins."""
        return "Origin" not in request.headers or request.headers["Origin"] in self._origins

    def is_preflight(self, request: web.Request) -> bool:
        """Whether a browser asks if a page of one of the origins may send a request."""
        return request.method == "OPTIONS" and request.headers.get("Origin") in self._origins

    async def add_headers(self, request: web.Request, response: web.StreamResponse) -> None:
        """Called for every response, including errors and subscriptions."""
        if self._origins:
            response.headers["Vary"] = "Origin"
        if request.headers.get("Origin") in self._origins:
            response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
            response.headers["Access-Control-Expose-Headers"] = _EXPOSED
        if self.is_preflight(request):
            response.headers.update(_PREFLIGHT)
