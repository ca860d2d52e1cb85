"""Transport-level attacks by tenants, by a member whose replica is down, and by strangers.

Each attack is a list of endless loops. A loop restarts when the replica closes its connection.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

from bft import kv
from bft.client.identity import load_identity
from bft.common.codec import Heartbeat, Hello, MessageType, Query, encode_frame
from bft.common.config import Address, load_cluster
from bft.common.config.replica import load_replica
from bft.protocol.messages import FetchState
from bft.replica.identity import OwnIdentity
from bft.state.transfer import TOP
from tests.helpers.nodes.raw_tls import RawTls, connect

FRAME_BYTES: Final = 1_600_000
AGAIN_S: Final = 0.5
LONG_HEAD: Final = b"GET /healthz HTTP/1.1\r\n" + b"x: %s\r\n" % bytes(60_000) * 4

Loop = Callable[[], Awaitable[object]]
Act = Callable[[RawTls], Awaitable[object]]


async def repeat(loops: Sequence[Loop], pause_s: float = AGAIN_S) -> None:
    async def forever(loop: Loop) -> None:
        while True:
            with suppress(OSError):
                await loop()
            await asyncio.sleep(pause_s)

    await asyncio.gather(*map(forever, loops))


async def _acting(dial: Callable[[], Awaitable[RawTls]], act: Act) -> None:
    with closing(await dial()) as connection:
        await act(connection)


# --- how a certified peer abuses a connection


async def tiny_records(connection: RawTls, kind: MessageType = MessageType.REQUEST, size: int = FRAME_BYTES) -> None:
    """Send nearly all of a frame, in one-byte TLS records."""
    await connection.write(connection.unfinished_frame(size, kind))
    for _ in range(size // 500 - 1):
        await connection.write(connection.records(500))
        await asyncio.sleep(0)


async def unfinished(connection: RawTls) -> None:
    """Send most of a long frame immediately, and then one byte per second."""
    await connection.write(connection.unfinished_frame(FRAME_BYTES) + connection.encrypt(bytes(FRAME_BYTES - 1000)))
    while True:
        await asyncio.sleep(1)
        await connection.write(connection.records(1))


async def unread(connection: RawTls, question: Any = None) -> None:
    """Request a large value repeatedly, and never read the answers."""
    frames = encode_frame(question or Query(1, (kv.encode_get(b"large0"),))) * 5 + encode_frame(Heartbeat())
    while True:
        await connection.write(connection.encrypt(frames))
        await asyncio.sleep(1)


async def leave(connection: RawTls) -> None:
    """Disconnect right after the handshake."""


# For each tenant role: the action, the connections per replica, and the pause before reconnecting.
ROLES: Final[dict[str, tuple[Act, int, float]]] = {
    "records": (tiny_records, 16, AGAIN_S),
    "unfinished": (unfinished, 48, AGAIN_S),
    "unread": (unread, 48, AGAIN_S),
    "handshakes": (leave, 4, 0.0),
}


async def tenant(directory: Path, name: str, role: str) -> None:
    cluster, identity = load_cluster(directory), load_identity(directory / "clients" / name)
    act, connections, pause_s = ROLES[role]
    dials = [
        partial(RawTls.dial, each.client, identity.context, cluster, identity.subject) for each in cluster.replicas
    ]
    await repeat([partial(_acting, dial, act) for dial in dials] * connections, pause_s)


# --- the member of replica 3


async def member(directory: Path, plan: str) -> None:
    """Attack with `records` (tiny ones, both ways), `unread` (request state but never read it) or `forwards`."""
    config = load_replica(directory / "replica-3")
    cluster, identity = config.cluster, OwnIdentity(config)
    hello = encode_frame(Hello(cluster.cluster, cluster.epoch, identity.subject.role, identity.subject.name))

    async def answer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Send HEARTBEATs in one-byte records.  No other frame is allowed on a connection that a peer dialled."""
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        writer.write(hello)
        with suppress(OSError), closing(writer):
            while True:
                for byte in encode_frame(Heartbeat()) * (70 if plan == "records" else 1):
                    writer.write(bytes([byte]))
                await writer.drain()
                await asyncio.sleep(0.005 if plan == "records" else 1)

    acts: dict[str, Act] = {
        "records": tiny_records,
        "unread": lambda connection: _ask_for_state(connection, cluster.parameters.checkpoint_interval),
        "forwards": lambda _: asyncio.sleep(0.3),  # so that the peers hurry to dial back
    }
    serve, context = (
        (answer, identity.server_context()) if plan != "forwards" else (_forwarder(cluster.replicas[2].peer), None)
    )
    async with await asyncio.start_server(serve, config.listen_peer.host, config.listen_peer.port, ssl=context):
        own = identity.client_contexts()[0], cluster, identity.subject
        await repeat(
            [partial(_acting, partial(RawTls.dial, each.peer, *own), acts[plan]) for each in cluster.replicas[:3]], 0.05
        )


async def _ask_for_state(connection: RawTls, interval: int) -> None:
    """Request the first checkpoints, so that the peers still hold some of them."""
    questions = b"".join([encode_frame(FetchState(interval * number, (TOP,) * 256)) for number in range(1, 40)])
    while True:
        await connection.write(connection.encrypt(questions))
        await asyncio.sleep(0.05)


def _forwarder(target: Address) -> Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]:
    """Forward each incoming connection to another replica without inspecting it."""

    async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        back, onward = await asyncio.open_connection(target.host, target.port)
        await asyncio.gather(pipe(reader, onward), pipe(back, writer))

    return forward


# --- strangers


async def strangers(directory: Path) -> None:
    """Attack every port from thousands of addresses: silent sockets, half handshakes, long headers and scrapes."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), client_hello := ssl.MemoryBIO()).do_handshake()
    half = client_hello.read()
    sources: Iterator[str] = (f"127.9.{number % 16}.{1 + number // 16 % 250}" for number in count())

    async def call(address: Address, data: bytes) -> None:
        loop = asyncio.get_running_loop()
        with await connect(address, next(sources)) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, bytes((1, *[0] * 7)))  # leave no TIME_WAIT behind
            await loop.sock_sendall(sock, data)
            while await loop.sock_recv(sock, 1 << 16):
                pass

    loops: list[Loop] = []
    for replica in load_cluster(directory).replicas:
        said = [(port, data) for port in (replica.peer, replica.client) for data in (b"", half)]
        said += [(replica.admin, data) for data in (b"", LONG_HEAD, b"GET /metrics HTTP/1.1\r\n\r\n")]
        loops += [partial(call, *each) for each in said] * 64
    await repeat(loops)
