"""Without TLS or a provider, a gateway serves only the Unix users whom its operator has named."""

import grp
import os
import pwd
import socket
import stat
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import grpc
import pytest

from bft.errors import ConfigurationError, EnvironmentFailure
from bft.gateways import activation, listener, socket_owners
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.multiplexer import listening
from bft.gateways.etcd.routes import routes_of
from bft.gateways.http import run as http_gateway
from bft.gateways.local_users import LocalUsers
from bft.gateways.socket_owners import peer_uid
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import free_address, status_of

OTHER = os.geteuid() + 4321
ADVICE = f"--admit-user {OTHER}"


@contextmanager
def connected(listen: str = "127.0.0.1", dial: str = "127.0.0.1") -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield the caller's end and the accepted end."""
    is_ipv6 = ":" in listen
    try:
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        server = socket.create_server((listen, 0), family=family, dualstack_ipv6=is_ipv6)
    except OSError, ValueError:
        pytest.skip("this machine has no IPv6")
    with server, socket.create_connection((dial, server.getsockname()[1])) as caller, server.accept()[0] as accepted:
        yield caller, accepted


@asynccontextmanager
async def etcd(address: str, users: LocalUsers | None = None) -> AsyncIterator[None]:
    async with gateway_on(HarnessCluster()) as gateway:
        maintenance = MaintenanceService(gateway)
        async with listening(routes_of(gateway, maintenance), maintenance, address, None, users):
            yield


async def put(address: str) -> int:
    is_unix = address.startswith("unix:")
    connector = aiohttp.UnixConnector(address.removeprefix("unix:")) if is_unix else None
    url = f"http://{'any-name' if is_unix else address}/v3/kv/put"
    async with aiohttp.ClientSession(connector=connector) as session, session.post(url, json={"key": "YQ=="}) as answer:
        return answer.status


@pytest.fixture
def as_other(monkeypatch) -> None:
    monkeypatch.setattr(listener, "peer_uid", lambda _: OTHER)


# --- the kernel's answer


@pytest.mark.parametrize(
    ("listen", "dial"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.2", "127.0.0.2"),
        ("::1", "::1"),
        ("::ffff:127.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "::ffff:127.0.0.1"),
    ],
)
def test_the_kernel_names_the_owner_of_the_calling_end(listen: str, dial: str):
    owner = OTHER if os.geteuid() == 0 else os.geteuid()
    with connected(listen, dial) as (caller, accepted):
        os.fchown(caller.fileno(), owner, -1)
        assert peer_uid(accepted) == owner
        caller.shutdown(socket.SHUT_WR)
        assert peer_uid(accepted) == owner


@pytest.mark.parametrize("resets", [False, True])
def test_a_caller_that_has_closed_its_end_has_no_owner(resets: bool):
    with connected() as (caller, accepted):
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        caller.close()
        assert peer_uid(accepted) is None


def test_a_socket_that_listens_at_the_callers_address_is_not_the_caller():
    with connected() as (_, accepted), socket.create_server(("127.0.0.1", 0)) as other:
        ends = {"getpeername": other.getsockname, "getsockname": accepted.getsockname}
        foreign: Any = SimpleNamespace(family=other.family, **ends)
        assert peer_uid(foreign) is None


async def test_a_gateway_does_not_start_where_it_cannot_identify_callers(monkeypatch):
    monkeypatch.setattr(socket_owners, "sys", SimpleNamespace(platform="darwin"))
    with pytest.raises(EnvironmentFailure, match="requires Linux"):
        async with etcd(free_address()):
            pass


# --- who is admitted


async def test_root_is_admitted_only_by_name_or_through_a_group(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    group = grp.getgrgid(pwd.getpwuid(0).pw_gid).gr_name
    assert not await LocalUsers().admits(0)
    assert not await LocalUsers.named([], [str(OTHER)]).admits(0)
    assert not await LocalUsers.named([], [group]).admits(OTHER + 1)
    assert await LocalUsers.named(["root"], []).admits(0)
    assert await LocalUsers.named([], [group]).admits(0)


def test_a_misspelt_name_is_refused():
    with pytest.raises(ConfigurationError, match="no group 'no such'"):
        LocalUsers.named([], ["no such"])


@pytest.mark.usefixtures("as_other")
async def test_another_user_gets_only_the_probes_of_the_etcd_gateway_and_learns_what_to_do(caplog):
    address = free_address()
    async with etcd(address), aiohttp.ClientSession(f"http://{address}") as session:
        async with session.post("/v3/kv/range", json={"key": "YQ=="}) as answer:
            assert answer.status == 403
            assert ADVICE in (await answer.json())["message"]
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect("/v3/watch")
        async with grpc.aio.insecure_channel(address) as channel:
            code, text = await status_of(channel.unary_unary("/etcdserverpb.KV/Range")(b"", timeout=20))
        assert code is grpc.StatusCode.PERMISSION_DENIED
        assert ADVICE in text
        async with session.get("/readyz") as answer:
            assert answer.status == 200
    assert ADVICE in caplog.text


@pytest.mark.usefixtures("as_other")
async def test_another_user_gets_only_the_probes_of_the_http_gateway():
    address = free_address()
    client: Any = SimpleNamespace(cluster=SimpleNamespace(parameters=SimpleNamespace(request_bytes_max=1024)))
    async with (
        http_gateway.listening(client, listener.GatewayListener(address, None)),
        aiohttp.ClientSession(f"http://{address}") as session,
    ):
        for line in ("POST /call", "POST /pay", "POST /tables/list", "GET /subscribe", "GET /receipt"):
            async with session.request(*line.split()) as answer:
                assert answer.status == 403
                assert ADVICE in (await answer.json())["message"]
        async with session.get("/livez") as answer:
            assert answer.status == 200


async def test_other_users_cannot_use_up_the_connections_of_admitted_ones(monkeypatch):
    monkeypatch.setattr(listener, "_OUTSIDERS_MAX", 0)
    address = free_address()
    async with etcd(address):
        assert await put(address) == 200
        monkeypatch.setattr(listener, "peer_uid", lambda _: None)
        with pytest.raises(aiohttp.ClientError):
            await put(address)


@pytest.mark.usefixtures("as_other")
@pytest.mark.parametrize(("names", "mode", "status"), [([], 0o600, 403), ([str(OTHER)], 0o666, 200)])
async def test_a_unix_socket_opens_only_for_named_users(tmp_path: Path, names: list[str], mode: int, status: int):
    async with etcd(f"unix:{tmp_path}/s", LocalUsers.named(names, [])):
        assert stat.S_IMODE((tmp_path / "s").stat().st_mode) == mode
        assert await put(f"unix:{tmp_path}/s") == status


# --- systemd's sockets


def activate(monkeypatch, *sockets: socket.socket) -> None:
    """Pass the sockets as systemd does, but at unused descriptors."""
    first = 900
    for descriptor, sock in enumerate(sockets, first):
        with sock:
            os.dup2(sock.fileno(), descriptor)
    monkeypatch.setattr(activation, "_LISTEN_FDS_START", first)
    monkeypatch.setenv("LISTEN_PID", str(os.getpid()))
    monkeypatch.setenv("LISTEN_FDS", str(len(sockets)))


async def test_all_of_systemds_sockets_are_served_and_no_other(tmp_path: Path, monkeypatch):
    unix = socket.create_server(f"{tmp_path}/s", family=socket.AF_UNIX)
    activate(monkeypatch, socket.create_server(("127.0.0.1", 0)), unix)
    addresses = activation.activated_addresses()
    async with etcd(f"unix:{tmp_path}/unused"):
        assert [await put(address) for address in addresses] == [200, 200]
        assert not (tmp_path / "unused").exists()


async def test_each_socket_that_other_machines_can_reach_requires_tls(monkeypatch):
    sockets = [socket.create_server(("127.0.0.1", 0)), socket.socket()]  # unbound, which counts as the wildcard address
    monkeypatch.setattr(listener, "activated_sockets", lambda: sockets)
    with pytest.raises(ConfigurationError, match="reachable from other machines"):
        async with etcd(free_address()):
            pass


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [("LISTEN_PID", "0", "another process"), ("LISTEN_FDS", "x", "invalid"), ("LISTEN_FDS", "1", "ListenStream")],
)
def test_a_gateway_does_not_fall_back_from_unusable_sockets(monkeypatch, name: str, value: str, reason: str):
    activate(monkeypatch, socket.socket(type=socket.SOCK_DGRAM))
    monkeypatch.setenv(name, value)
    with pytest.raises(ConfigurationError, match=reason):
        activation.activated_addresses()
    os.close(activation._LISTEN_FDS_START)
