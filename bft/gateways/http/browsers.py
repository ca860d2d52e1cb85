"""Allows web pages from selected origins to call the gateway, using CORS as defined by the Fetch standard."""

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
    """The origins whose pages may call the gateway.

    An origin must match exactly.  The gateway never allows cookies, so a page's only credential is the token it sends.
    """

    def __init__(self, origins: Iterable[str] = ()) -> None:
        self._origins: Final = frozenset(origins)

    def allows(self, request: web.Request) -> bool:
        """Return whether the request comes from a program, or from a page with an allowed origin."""
        return "Origin" not in request.headers or request.headers["Origin"] in self._origins

    def is_preflight(self, request: web.Request) -> bool:
        """Return whether the request is a CORS preflight request from an allowed origin."""
        return request.method == "OPTIONS" and request.headers.get("Origin") in self._origins

    async def add_headers(self, request: web.Request, response: web.StreamResponse) -> None:
        """Add the CORS headers to a response.  Called for every response, including errors and subscriptions."""
        if self._origins:
            response.headers["Vary"] = "Origin"
        if request.headers.get("Origin") in self._origins:
            response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
            response.headers["Access-Control-Expose-Headers"] = _EXPOSED
        if self.is_preflight(request):
            response.headers.update(_PREFLIGHT)
