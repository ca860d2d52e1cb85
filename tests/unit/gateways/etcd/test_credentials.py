"""A gateway checks each new connection against the current certificate files and the current members."""

import asyncio
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from bft.common.config import Address
from bft.errors import ConfigurationError
from bft.gateways.credentials import GatewayCredentials
from bft_crypto.ca import CertificateAuthority
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import free_address, serving
from tests.unit.gateways.etcd.issuing import issue


async def is_served(address: str, ca: CertificateAuthority, files: tuple[Path, Path]) -> bool:
    """Whether a client that trusts only `ca` gets an answer."""
    context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
    context.load_cert_chain(*files)
    with suppress(OSError):
        if address.startswith("unix:"):
            reader, writer = await asyncio.open_unix_connection(address[5:], ssl=context, server_hostname="127.0.0.1")
        else:
            reader, writer = await asyncio.open_connection("127.0.0.1", Address.parse(address).port, ssl=context)
        try:
            writer.write(b"GET /version HTTP/1.0\r\n\r\n")
            return b"200" in await reader.readline()
        finally:
            writer.transport.abort()
    return False


@pytest.mark.parametrize("is_unix", [False, True])
async def test_a_gateway_survives_ca_rotation_and_a_half_written_certificate_file(tmp_path, is_unix):
    old, new = (CertificateAuthority.create(tmp_path / name, "test") for name in ("old", "new"))
    own, alice = issue(tmp_path, old, "gateway"), issue(tmp_path, old, "alice")
    credentials = GatewayCredentials(*own, [alice[0]], [old.public], http2=True)
    address = f"unix:{tmp_path}/s" if is_unix else free_address()
    async with gateway_on(HarnessCluster()) as gateway, serving(gateway, address, credentials, ()):
        assert await is_served(address, old, alice)
        own[0].write_bytes(b"-----BEGIN")
        issue(tmp_path, new, "alice")
        assert not await is_served(address, old, alice), "the members do not know the CA yet"
        credentials.authorities = lambda: [old.public, new.public]
        assert await is_served(address, old, alice)
        issue(tmp_path, new, "gateway")
        assert await is_served(address, new, alice)


def test_an_expired_gateway_certificate_is_reported(tmp_path, monkeypatch, caplog):
    ca = CertificateAuthority.create(tmp_path, "test")
    own = issue(tmp_path, ca, "gateway")
    credentials = GatewayCredentials(*own, [], [ca.public], http2=True)
    credentials.context()
    later = datetime.now(UTC) + timedelta(days=2)
    monkeypatch.setattr("bft.gateways.credentials.datetime", SimpleNamespace(now=lambda _: later))
    credentials.context()
    credentials.context()
    assert caplog.text.count("gateway.crt expired at") == 1
    with pytest.raises(ConfigurationError, match="expired at"):
        GatewayCredentials(*own, [], [ca.public], http2=True)
