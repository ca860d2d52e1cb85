"""Outgoing HTTP to other systems: identity providers, witnesses and etcd.  Requires an extra with aiohttp."""

import socket
import ssl
from contextlib import suppress
from ipaddress import ip_address
from urllib.request import getproxies, proxy_bypass

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from bft.common.config import Address
from bft.common.net.resolver import resolve


def http_session(timeout_s: float, tls: ssl.SSLContext | None = None) -> aiohttp.ClientSession:
    """Create a session that honours HTTPS_PROXY, HTTP_PROXY and NO_PROXY, with a deadline for each request.

    Responses are not decompressed, so a limit on the bytes that the caller reads also limits its memory.
    """
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=tls or True, resolver=_Resolver()),
        timeout=aiohttp.ClientTimeout(total=timeout_s),
        middlewares=[_send],
        auto_decompress=False,
        headers={"Accept-Encoding": "identity"},
    )


def is_loopback(host: str) -> bool:
    """Return whether the host of a URL refers to this machine."""
    try:
        return host == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False


async def _send(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Send a request through its proxy, if any.  aiohttp's `trust_env` would also send passwords from ~/.netrc."""
    proxy = _proxy_for(request.url)
    if proxy is None:
        return await send(request)
    request.update_proxy(proxy, None, None)
    try:
        return await send(request)
    except aiohttp.ClientResponseError as error:  # its text contains the proxy's password
        reason = f"status {error.status}"
    except aiohttp.ClientConnectionError as error:
        reason = str(error)
    raise aiohttp.ClientConnectionError(
        f"the request through the proxy {proxy.origin()} failed ({reason}): "
        f"check {request.url.scheme.upper()}_PROXY, or add {request.url.host} to NO_PROXY"
    )


def _proxy_for(url: URL) -> URL | None:
    """Return the proxy for `url`.  A loopback address has none, because we trust plain HTTP to stay on this machine."""
    proxy = getproxies().get(url.scheme)
    if not proxy or is_loopback(url.host or "") or proxy_bypass(f"{url.host}:{url.port}"):
        return None
    with suppress(ValueError):
        parsed = URL(proxy if "://" in proxy else f"http://{proxy}")
        if parsed.host and parsed.scheme in ("http", "https"):
            return parsed
    raise aiohttp.ClientConnectionError(f"invalid {url.scheme.upper()}_PROXY: expected a URL such as http://proxy:3128")


class _Resolver(AbstractResolver):
    """A DNS resolver that, unlike aiohttp's own, lets the command exit while a name server is not responding."""

    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[ResolveResult]:
        return [
            ResolveResult(hostname=host, host=found, port=port, family=socket.AF_UNSPEC, proto=0, flags=0)
            for found in await resolve(Address(host, port))
        ]

    async def close(self) -> None:
        pass
