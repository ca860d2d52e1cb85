"""The HTTP gateway of `bft dev`, with a page for trying the operations under any name and for reading the tables."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from importlib.metadata import distribution
from pathlib import Path
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from bft.cli.dev.policy import OPEN
from bft.client import connect
from bft.client.identity import development_identity
from bft.errors import ConfigurationError
from bft.gateways.deadlines import DEFAULT_TIMEOUT_S
from bft.gateways.http.browsers import Browsers
from bft.gateways.http.failures import bad_request
from bft.gateways.http.interface import HttpInterface
from bft.gateways.http.run import SERVING, listening
from bft.gateways.http.tickets import Tickets
from bft.gateways.listener import GatewayListener
from bft.governance.policy import Policy

_VIEWER: Final = Path(str(distribution("swagger-ui-py").locate_file("swagger_ui/static")))
_PAGES: Final = {
    "/": Path(__file__).with_name("page.html"),
    "/page.js": Path(__file__).with_name("page.js"),
    "/swagger-ui.css": _VIEWER / "swagger-ui.css",
    "/swagger-ui-bundle.js": _VIEWER / "swagger-ui-bundle.js",
}
_CALLER_HEADER: Final = "Bft-As"


class _OwnPageListener(GatewayListener):
    """Serves the gateway's own page, and still refuses all others.  A page cannot forge `Sec-Fetch-Site`."""

    advice = "call as the user who runs `bft dev`, or start `bft http` with --admit-user {uid}"

    def refusal(self, headers: Mapping[bytes, bytes]) -> str | None:
        if headers.get(b"sec-fetch-site") == b"same-origin":
            headers = {b"host": headers.get(b"host", b"")}
        return super().refusal(headers)


class _Callers:
    """A gateway for each name that a request has specified.  They all share one port."""

    def __init__(self, directory: Path, listener: GatewayListener, clients: AsyncExitStack, offered: list[str]) -> None:
        self._directory: Final = directory
        self._listener: Final = listener
        self._clients: Final = clients
        self._offered: Final = offered
        self._interfaces: Final[list[HttpInterface]] = []
        self._gateways: Final[dict[str, web.Application]] = {}

    @web.middleware
    async def dispatch(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Pass a request to its caller's gateway.  `handler` serves those without a name, and words all refusals."""
        headers = {name.lower(): value for name, value in request.raw_headers}
        if self._listener.refusal(headers) or self._listener.denial():
            return await handler(request)
        if request.path == "/callers.json":
            return web.json_response(self._offered)
        if _CALLER_HEADER not in request.headers:
            return await handler(request)
        try:
            gateway = await self._gateway_of(request.headers[_CALLER_HEADER])
        except ConfigurationError as error:
            return bad_request(str(error)).response()
        route = await gateway.router.resolve(request)
        (serve,) = gateway.middlewares
        return await serve(request, route.handler)

    async def _gateway_of(self, name: str) -> web.Application:
        if name not in self._gateways:
            identity = development_identity(self._directory, name)
            unopened = connect(self._directory, identity=identity, settings=SERVING, session=False)
            client = await self._clients.enter_async_context(unopened)
            tickets = Tickets(secrets.token_bytes())
            interface = HttpInterface(client, self._listener, tickets, None, Browsers(), timeout=DEFAULT_TIMEOUT_S)
            self._interfaces.append(interface)
            self._gateways.setdefault(name, interface.application())  # another request may have been faster
        return self._gateways[name]

    async def stop(self) -> None:
        await asyncio.gather(*[interface.tell_positions() for interface in self._interfaces])
        for interface in self._interfaces:
            interface.stop()


def _offered_names(identity: str, policy: Policy) -> list[str]:
    """Return the names that the page suggests.  It begins with the first."""
    if policy is OPEN:
        return [identity, "north/alice", "south/bob"]
    granted = [name.replace("*", "default") for name in sorted(policy.holders)]
    if identity == "default" and granted and not policy.roles_of(identity):
        return granted
    return [identity, *granted]


@asynccontextmanager
async def serving_page(directory: Path, identity: str, address: str, policy: Policy) -> AsyncIterator[None]:
    """Serve the gateway and the page for the duration of the block.  Raises BftError."""
    listener = _OwnPageListener(address, None)
    async with connect(directory, identity=identity, settings=SERVING) as client, AsyncExitStack() as clients:
        callers = _Callers(directory, listener, clients, _offered_names(client.status().client, policy))
        async with listening(client, listener, pages=_PAGES, outer=[callers.dispatch]):
            yield
            await callers.stop()
