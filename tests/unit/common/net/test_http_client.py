"""Outgoing HTTP follows the proxy variables."""

import asyncio
import os
import re
from base64 import b64encode
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from yarl import URL

import bft
from bft.common.net.http_client import _proxy_for, http_session


@pytest.fixture(autouse=True)
def without_proxies(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture
async def proxied(monkeypatch) -> AsyncIterator[list[bytes]]:
    """The requests that reach a proxy which refuses them all."""
    heads = []

    async def refuse(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        monkeypatch.setenv("HTTPS_PROXY", f"ann:secret@127.0.0.1:{server.sockets[0].getsockname()[1]}")
        yield heads


async def test_the_password_reaches_the_proxy_but_not_the_error_message(proxied):
    async with http_session(30) as http:
        with pytest.raises(aiohttp.ClientError, match=r"407.*HTTPS_PROXY") as raised:
            await http.get("https://id.example/keys")
    assert proxied[0].startswith(b"CONNECT id.example:443 ")
    assert b64encode(b"ann:secret") in proxied[0]
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.2:81", "[::1]", "id.inner.example"])
def test_loopback_addresses_and_excluded_hosts_bypass_the_proxy(monkeypatch, host):
    monkeypatch.setenv("HTTP_PROXY", "http://proxy:3128")
    monkeypatch.setenv("NO_PROXY", ".inner.example")
    assert _proxy_for(URL("http://id.example")) == URL("http://proxy:3128")
    assert _proxy_for(URL(f"http://{host}")) is None


@pytest.mark.parametrize("proxy", ["socks5://proxy", "http://", "proxy:port"])
def test_an_unusable_proxy_is_reported_instead_of_bypassed(monkeypatch, proxy):
    monkeypatch.setenv("HTTPS_PROXY", proxy)
    with pytest.raises(aiohttp.ClientError, match="invalid HTTPS_PROXY"):
        _proxy_for(URL("https://id.example"))


def test_only_one_module_creates_an_http_client():
    creates = re.compile(r"\b(ClientSession|aiohttp\.request|urlopen|build_opener|HTTPS?Connection|PyJWKClient)\(")
    found = [path.name for path in Path(bft.__file__).parent.rglob("*.py") if creates.search(path.read_text())]
    assert found == ["http_client.py"]
