"""Hostile tenants, and a faulty backup that only relays.

The attackers share the cores with the replicas, and must not win by their own use of the CPU.  So an attacker signs
reusable frames in advance, sends no more than the replicas read, and decodes the answers of one replica.
"""

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from bft import kv
from bft.client.identity import load_identity
from bft.common.codec import (
    FrameSplitter,
    Heartbeat,
    Hello,
    Limits,
    MessageType,
    Prove,
    Query,
    Watch,
    decode_body,
    encode_frame,
)
from bft.common.codec.signer import KeySigner
from bft.common.codec.sizes import QUERY_OPERATIONS
from bft.common.config import Address, ClusterConfig, load_cluster
from bft.common.config.first_values import first_values
from bft.common.config.replica import load_replica
from bft.common.net.connection import TICK_S
from bft.governance.pending_commands import CommandKind, encode_decision
from bft.protocol.messages import WANTS_CHECKPOINT, Outcome, Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.replica import identity as replica_identity
from bft_crypto.certificates import Role, Subject, der_of_pem
from bft_crypto.keys import PrivateKey

HEARD: Final = 2  # the replica whose answers are decoded: a faulty primary is 0 or 1, and a faulty backup is 3
UNDER_WAY: Final = 16  # concurrent instances of a tenant's role
# These roles have only one instance per tenant.
ALONE: Final = ("proofs", "ranges", "bursts", "refused", "administrator", "ambush", "ambush_flood", "ambush_large")
UNSENT_MAX: Final = 4 << 20  # per connection; buffering more for a slow reader only burdens this process
RESEND_S: Final = 1.0
FILLING_S: Final = 2.0  # until a flood has filled the backlog at the primary
UNACKED: Final = 100  # results per session; the window is 128
SESSIONS: Final = 60
COPIES: Final = 2000
NESTED: Final = 14_000  # watches, about as many as an account holds
DELETED: Final = 7 << 10  # keys, fewer than one operation may remove
UNKNOWN_SESSION: Final = 1  # a request in this session changes nothing, and so can be sent again and again
RELAYED_BYTES: Final = 1_600_000  # the size of a large request under a forged key
LARGE: Final = bytes(900_000)
BUNDLE: Final = tuple(kv.encode_put(b"h%d" % number, b"x" * 16) for number in range(1024))
_REFUSED: Final = kv.Range(revision=1 << 46)  # a future revision: refused only after the earlier parts were executed
DELETION: Final = (kv.encode_txn([], [kv.DeleteRange(), kv.Range(limit=1), _REFUSED]),)
TRANSACTIONS: Final = (kv.encode_txn([], [*[kv.Range()] * 9, _REFUSED]),) * 1024


class Connection(asyncio.Protocol):
    """A connection to a replica, which is reopened whenever the replica closes it."""

    def __init__(self, cluster: ClusterConfig, on_frame: Callable[[int, bytes], None] | None = None) -> None:
        self._cluster = cluster
        self._on_frame = on_frame
        self._transport: asyncio.Transport | None = None
        self._writable, self._closed = asyncio.Event(), asyncio.Event()

    async def keep_open(self, address: Address, context: ssl.SSLContext, subject: Subject) -> None:
        values = first_values(self._cluster) if subject.role is Role.REPLICA else ()
        self._hello = Hello(self._cluster.cluster, self._cluster.epoch, subject.role, subject.name, values)
        while True:
            self._closed.clear()
            with suppress(OSError):
                loop = asyncio.get_running_loop()
                await loop.create_connection(lambda: self, address.host, address.port, ssl=context)
                while not self._closed.is_set():
                    self.send(encode_frame(Heartbeat()))
                    with suppress(TimeoutError):
                        async with asyncio.timeout(TICK_S):
                            await self._closed.wait()
            await asyncio.sleep(0.2)

    def send(self, frames: bytes) -> None:
        """Send, unless the replica is not connected or reads too slowly."""
        transport = self._transport
        if transport is not None and not transport.is_closing() and transport.get_write_buffer_size() < UNSENT_MAX:
            transport.write(frames)

    async def writable(self) -> None:
        await self._writable.wait()

    async def flood(self, pieces: Sequence[bytes]) -> None:
        """Send the pieces repeatedly, as fast as the replica reads them."""
        while True:
            for piece in pieces:
                await self._writable.wait()
                self.send(piece)
                await asyncio.sleep(0.002)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._splitter = FrameSplitter(Limits.of(self._cluster.parameters).sdk)
        self._writable.set()
        self.send(encode_frame(self._hello))

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._writable.clear()
        self._closed.set()

    def data_received(self, data: bytes) -> None:
        if self._on_frame is not None:
            for frame_type, body in self._splitter.feed(data):
                self._on_frame(frame_type, body)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()


def _pieces(frames: Sequence[bytes]) -> list[bytes]:
    """Join small frames, so that a flood needs few writes."""
    return [b"".join(frames[first : first + 64]) for first in range(0, len(frames), 64)]


# --- a faulty backup

# The kind and the operations of the forged requests, given a certificate of the CA for another key.
RELAYS: Final[dict[str, Callable[[bytes], list[tuple[RequestKind, tuple[bytes, ...]]]]]] = {
    "large": lambda _: [(RequestKind.APPLICATION, (bytes(RELAYED_BYTES),))] * 5,
    "small": lambda certificate: (
        [
            (RequestKind.APPLICATION, (b"",)),
            (RequestKind.APPLICATION, (b"",) * 30),
            (RequestKind.APPLICATION, (bytes(30_000),)),
            (RequestKind.REGISTER, (certificate,)),
        ]
        * 256
    ),
}


class Relayer:
    """Uses replica 3's key to relay requests to the primary and the backups, each under a forged client key."""

    def __init__(self, directory: Path, relays: str, tasks: asyncio.TaskGroup) -> None:
        config = load_replica(directory / "replica-3")
        cluster, identity = config.cluster, replica_identity.OwnIdentity(config)
        frames = []
        for kind, operations in RELAYS[relays](der_of_pem((directory / "replica-3" / "replica.crt").read_bytes())):
            key = PrivateKey.generate()
            session = 0 if kind is RequestKind.REGISTER else UNKNOWN_SESSION
            request = Request(key.public.raw, session, time.time_ns(), 0, kind, operations)
            frames.append(encode_frame(KeySigner(key, cluster.domain).sign(request)))
        self._pieces = _pieces(frames)
        self.connections = [Connection(cluster) for _ in range(3)]
        for connection, replica in zip(self.connections, cluster.replicas, strict=False):
            tasks.create_task(connection.keep_open(replica.peer, identity.client_contexts()[0], identity.subject))

    async def attack(self) -> None:
        await asyncio.gather(*(connection.flood(self._pieces) for connection in self.connections))


# --- a hostile tenant


class Tenant:
    """A certified client that asks for as much as the rules allow.  A `relayer` relays the requests as well."""

    def __init__(self, directory: Path, name: str, tasks: asyncio.TaskGroup, relayer: Relayer | None) -> None:
        self._cluster = cluster = load_cluster(directory)
        self._identity = identity = load_identity(directory / "clients" / name)
        self._signer = KeySigner(identity.key, cluster.domain)
        self._limits = Limits.of(cluster.parameters)
        self._tasks, self._relayer = tasks, relayer
        self._session = self._number = self._primary = 0
        self._sessions: list[int] = []
        self._waiting: dict[int, asyncio.Future[Outcome]] = {}  # by the request's number
        self._asking: deque[asyncio.Future[None]] = deque()
        self._connections = [Connection(cluster, self._on_frame if r.id == HEARD else None) for r in cluster.replicas]
        for connection, replica in zip(self._connections, cluster.replicas, strict=True):
            tasks.create_task(connection.keep_open(replica.client, identity.context, identity.subject))

    async def prepare(self, role: str, *, writes: bool) -> None:
        """Open a session, and write the keys that the role needs."""
        await asyncio.sleep(0.2)  # a frame for a connection that is not open yet would wait for the next resend
        self._session = await self.registers()
        if role == "refused":
            fill = [self._frame(UNKNOWN_SESSION, number, (b"",) * 30) for number in range(1, 2001)]
            self._fill = _pieces(fill)
        elif role == "ambush_large":
            self._fill = [self._frame(UNKNOWN_SESSION, 1, (bytes(RELAYED_BYTES),))]
        elif writes and role in ("queries", "proofs", "watches", "results"):
            await self._order((kv.encode_put(b"large0", LARGE),))
        elif writes and role == "transactions":
            await self.bundles()
        elif writes and role in ("deletions", "scans", "bursts", "piles", "ambush"):
            for first in range(0, DELETED, 1024):
                await self._order(tuple(kv.encode_put(b"h%d" % number, b"") for number in range(first, first + 1024)))

    async def attack(self, role: str) -> None:
        act: Callable[[], Awaitable[object]] = getattr(self, role)

        async def repeat() -> None:
            while True:
                await act()

        await asyncio.gather(*(repeat() for _ in range(1 if role in ALONE else UNDER_WAY)))

    # --- roles that send ordered requests

    async def bundles(self) -> None:
        await self._order(BUNDLE)

    async def flood(self) -> None:
        """Small requests, each with a signature."""
        await self._order((kv.encode_put(b"flood", b""),), times=8)

    async def checkpoints(self) -> None:
        """Small requests, each of which asks the primary for empty batches up to the next checkpoint."""
        self._number += 1
        frame = self._frame(self._session, self._number, (WANTS_CHECKPOINT,), RequestKind.OFFSET)
        await self._submit(self._number, frame, self._connections)

    async def large(self) -> None:
        await self._order((kv.encode_put(b"large%d" % (self._number % 8), LARGE),))

    async def largest(self) -> None:
        await self._order((kv.encode_put(b"large%d" % (self._number % 8), bytes(1_500_000)),))

    async def transactions(self) -> None:
        """Transactions that read many keys and are refused at the last part: the most expensive requests."""
        await self._order(TRANSACTIONS)

    async def deletions(self) -> None:
        """Small but expensive requests: each removes seven thousand keys, and is rolled back at its last part."""
        await self._order(DELETION)

    async def piles(self) -> None:
        """Nearly fill a session's window with deletions, for a faulty primary to propose."""
        await self._order(DELETION, times=6)

    async def bursts(self) -> None:
        """Send different deletions to each replica.  All tenants start the next burst on a whole second."""
        await asyncio.gather(*(self._order(DELETION, times=2, to=[connection]) for connection in self._connections))
        await asyncio.sleep(1 - time.monotonic() % 1)

    async def registers(self) -> int:
        """Open another session."""
        nonce = time.time_ns()
        outcome = await self._submit(nonce, self._registration(nonce), self._connections)
        return int.from_bytes(outcome.results[0], "big") if outcome.results else UNKNOWN_SESSION

    async def results(self) -> None:
        """Keep 60 sessions full of results, acknowledged late."""
        if len(self._sessions) < SESSIONS:
            self._sessions.append(await self.registers())
        self._session = self._sessions[self._number % len(self._sessions)]
        await self._order((kv.encode_get(b"large0"),) * QUERY_OPERATIONS)

    async def refused(self) -> None:
        """Keep the tenant's backlog at the primary full, and send further requests to the backups only.

        Most of those requests are small, and each backup receives a different request under the same number.
        """
        primary = self._connections[self._primary]
        filling = self._tasks.create_task(primary.flood(self._fill))
        await asyncio.sleep(FILLING_S)
        while primary is self._connections[self._primary]:
            self._number += 1
            for replica, connection in enumerate(self._connections):
                if connection is not primary:
                    operations = (b"%d" % replica,) * (31 if self._number % 8 else 1024)
                    connection.send(self._frame(self._session, self._number, operations))
            await asyncio.sleep(0.5)
        filling.cancel()

    async def administrator(self) -> None:
        """Propose an upgrade, and evict its session with new registrations before the backups see the batch."""
        session, most = await self.registers(), self._cluster.parameters.sessions_per_client_max
        versions, now_ns = str(self._cluster.versions).encode(), time.time_ns()
        upgrade = encode_decision(
            "propose", int(CommandKind.UPGRADE), versions, now_ns, now_ns + SECOND, b"", b"", bytes(64)
        )
        registrations = [self._registration(time.time_ns()) for _ in range(most)]
        ends_the_batch = self._frame(session, 1, (bytes(self._cluster.parameters.batch_bytes_max),))
        proposal = self._frame(session, 2, (upgrade,), RequestKind.PROPOSAL)
        self._connections[self._primary].send(b"".join([*registrations, ends_the_batch, proposal]))
        await asyncio.sleep(0.1)

    # --- roles that read

    async def queries(self) -> None:
        await self._ask(Query(1, (kv.encode_get(b"large0"),) * QUERY_OPERATIONS))

    async def scans(self) -> None:
        """Expensive queries with short answers."""
        await self._ask(Query(1, (kv.encode_range(),) * QUERY_OPERATIONS))

    async def watches(self) -> None:
        for number in range(16):  # watch everything, from the beginning
            await self._ask(Watch(number, number, kv.encode_events(1)))

    async def ranges(self) -> None:
        """Fill the account with idle watches on nested ranges, and repeatedly wake them all with one write."""
        since, name = 1 << 40, self._identity.subject.name.encode()  # too far in the future to match any write
        watches = [
            kv.encode_events(since, b"%s/%05d" % (name, at), b"%s/%d" % (name, 99_999 - at)) for at in range(NESTED)
        ]
        frames = b"".join([encode_frame(Watch(number, number, watch)) for number, watch in enumerate(watches)])
        for connection in self._connections:
            connection.send(frames)
        for _ in range(100):
            await self._order((kv.encode_put(name + b"/5", b""),))

    async def proofs(self) -> None:
        """Request more proofs than the client can read, because a client that does not wait is the worst case."""
        questions = [encode_frame(Prove(1, kv.stored_key(b"large0"))) * 320]
        await asyncio.gather(*(connection.flood(questions) for connection in self._connections))

    # --- roles that make a correct primary look slow

    async def ambush(self) -> None:
        """Send an expensive query to the primary only, and just behind it a small request to the backups only."""
        self._connections[self._primary].send(encode_frame(Query(1, (kv.encode_range(),) * QUERY_OPERATIONS)))
        await self._order_through_backups()

    async def ambush_flood(self) -> None:
        """Like `ambush`, with many copies of a request, which the primary reads for a whole round and orders once."""
        self._connections[self._primary].send(self._frame(UNKNOWN_SESSION, 1, (b"",)) * COPIES)
        await self._order_through_backups()

    async def ambush_large(self) -> None:
        """Like `ambush`, with large requests that the primary verifies and then refuses, since they have no session."""
        primary = self._connections[self._primary]
        primary.send(self._fill[0])
        await asyncio.sleep(0.005)  # until the primary has read most of it
        await self._order_through_backups()

    async def _order_through_backups(self) -> None:
        primary = self._connections[self._primary]
        backups = [connection for connection in self._connections if connection is not primary]
        await asyncio.sleep(0.001)
        await self._order((kv.encode_put(b"small", b""),), to=backups)
        await asyncio.sleep(0.02)  # until the primary is idle, so that the next ambush delays no commit

    # --- sending and receiving

    def _frame(
        self, session: int, number: int, operations: tuple[bytes, ...], kind: RequestKind = RequestKind.APPLICATION
    ) -> bytes:
        acked = max(0, number - UNACKED) if session > UNKNOWN_SESSION else 0
        request = Request(self._identity.key.public.raw, session, number, acked, kind, operations)
        return encode_frame(self._signer.sign(request))

    def _registration(self, nonce: int) -> bytes:
        return self._frame(0, nonce, (self._identity.certificate,), RequestKind.REGISTER)

    async def _order(self, operations: tuple[bytes, ...], *, times: int = 1, to: Sequence[Connection] = ()) -> None:
        """Send several requests with the operations, by default to all replicas, and wait for the last one."""
        frames = [self._frame(self._session, self._number + 1 + index, operations) for index in range(times)]
        self._number += times
        await self._submit(self._number, b"".join(frames), to or self._connections)

    async def _submit(self, number: int, frames: bytes, to: Sequence[Connection]) -> Outcome:
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._waiting[number] = done
        if self._relayer is not None and self._primary < len(self._relayer.connections):
            self._relayer.connections[self._primary].send(frames)
        while not done.done():
            for connection in to:
                connection.send(frames)
            await asyncio.wait((done,), timeout=RESEND_S)
        return done.result()

    async def _ask(self, question: Query | Watch) -> None:
        """Ask every replica, and wait a while for an answer."""
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._asking.append(answered)
        frame = encode_frame(question)
        for connection in self._connections:
            connection.send(frame)
        await asyncio.wait((answered,), timeout=RESEND_S)
        if not answered.done():
            self._asking.remove(answered)

    def _on_frame(self, frame_type: int, body: bytes) -> None:
        if frame_type in (MessageType.QUERY_ANSWER, MessageType.WATCH_ANSWER) and self._asking:
            self._asking.popleft().set_result(None)
        elif frame_type == MessageType.REPLIES:
            for reply in decode_body(frame_type, body, self._limits).unverified.replies:
                self._primary = reply.result.message.view % len(self._connections)
                if (done := self._waiting.pop(reply.outcome.number, None)) is not None:
                    done.set_result(reply.outcome)
