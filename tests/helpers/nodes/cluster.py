"""A cluster's files, its nodes in this process over real TLS, and a minimal raw-socket client."""

import asyncio
import re
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Self

import pytest

from bft import NoQuorum, Timeout
from bft.client import connect
from bft.client.admin import Admin
from bft.client.identity import ClientIdentity, load_identity
from bft.common.codec import (
    FrameSplitter,
    Hello,
    Limits,
    MessageType,
    QueryAnswer,
    WatchAnswer,
    decode_body,
    encode_frame,
)
from bft.common.codec.signer import KeySigner
from bft.common.config import Address, ClusterConfig, Member, ReplicaEntry
from bft.common.config.replica import ReplicaConfig, dump_replica, load_replica
from bft.consensus.effects import Effect
from bft.consensus.events import Event, Instant
from bft.consensus.replica import Replica
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.kv import decode_get, encode_get
from bft.ops.free_addresses import free_base_port
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import Outcome, Refusal, Reply, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.rules.versions import NEWEST
from bft.replica.identity import OwnIdentity
from bft.replica.node import Node
from bft.storage.directory import begin
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Role
from bft_crypto.keys import PrivateKey
from bft_crypto.names import OWNER, prefix_of
from tests.helpers.releases import code_digest

KEY_VALUE = "bft.kv:KeyValue"
# For tests that expect view 0 and are not about timeouts, so that a stalled machine causes no view change.
PATIENT: dict[str, Any] = {"request_timeout_ns": 60 * SECOND}

_NEWEST = Versions(NEWEST, 1)


def make_cluster(
    directory: Path,
    n: int = 4,
    *,
    name: str = "test-0badcafe",
    members: Sequence[str] = (OWNER,),
    threshold: int = 1,
    policy: Policy | None = None,
    service: str = KEY_VALUE,
    service_options: Any = None,
    durability: str = "fsync",
    versions: Versions = _NEWEST,
    **parameters: Any,
) -> ClusterConfig:
    """Write the files of a cluster whose members take turns to run the replicas, `replica-0` and so on.

    Each member has the clients `test` and `admin`, and keeps its keys and clients in `home_of`.
    A service of the tests is named as in "lent:Registry" (tests/helpers/release/lent.py).
    """
    base = free_base_port(n, apart=n)
    addresses = [Address("127.0.0.1", port) for port in range(base, base + 3 * n)]
    founders = tuple(make_member(directory, member) for member in sorted(members))
    entries = tuple(
        make_replica(directory, i, members[i % len(members)], addresses[3 * i : 3 * i + 3], durability=durability)
        for i in range(n)
    )
    limits = Parameters(n=n, **parameters)
    cluster = ClusterConfig(
        cluster=name,
        epoch=0,
        service=service,
        release="" if service == KEY_VALUE else code_digest(service),
        members=founders,
        replicas=entries,
        parameters=limits,
        service_options=service_options or {},
        threshold=threshold,
        policy=policy or Policy(),
        versions=versions,
    )
    homes = [home_of(directory, member) for member in members] + [directory / f"replica-{i}" for i in range(n)]
    for home in {directory, *homes}:
        (home / "cluster.toml").write_text(cluster.dump())
    return cluster


def home_of(directory: Path, member: str) -> Path:
    """The directory of a member: the cluster's own for `owner`, and otherwise one with the member's name."""
    return directory / prefix_of(member)


def make_member(directory: Path, name: str) -> Member:
    """Write a member's CA, administrator's key and clients."""
    home = home_of(directory, name)
    authority, key = CertificateAuthority.create(home / "ca", name), PrivateKey.generate()
    key.save(home / "administrator.key")
    add_client(home, "test")
    add_client(home, "admin", Role.ADMIN)
    return Member(name, key.public.raw, (authority.public,))


def make_replica(
    directory: Path, number: int, member: str, addresses: Sequence[Address], *, durability: str
) -> ReplicaEntry:
    """Write all of a replica's files except cluster.toml."""
    home = directory / f"replica-{number}"
    home.mkdir()
    key = give_new_key(directory, number, member)
    (home / "replica.toml").write_text(dump_replica(number, durability=durability, log_level="warning"))
    begin(home)
    peer, client, admin = addresses
    return ReplicaEntry(number, key.public.raw, peer, client, admin, member)


def add_client(directory: Path, name: str, role: Role = Role.CLIENT) -> None:
    """`directory` is a member's, and `name` is without the member's prefix."""
    key = PrivateKey.generate()
    home = directory / "clients" / name
    home.mkdir(parents=True)
    (home / "client.crt").write_bytes(CertificateAuthority.load(directory / "ca").issue_client(name, key.public, role))
    key.save(home / "client.key")


def replica_config(directory: Path, replica: int, **changes: Any) -> ReplicaConfig:
    return replace(load_replica(directory / f"replica-{replica}", {}), **changes)


def identity_of(directory: Path, name: str) -> ClientIdentity:
    return load_identity(directory / "clients" / name)


def replica_identity(directory: Path, replica: int, cluster: ClusterConfig | None = None) -> OwnIdentity:
    """A replica's key, name and TLS contexts, whether or not the key is pinned; by default for the first epoch."""
    config = replica_config(directory, replica)
    return OwnIdentity(replace(config, cluster=cluster or config.cluster))


def give_new_key(directory: Path, replica: int, member: str = OWNER) -> PrivateKey:
    """Replace a replica's key and certificate with unapproved ones from the member's CA."""
    key, home = PrivateKey.generate(), directory / f"replica-{replica}"
    (home / "replica.key").unlink(missing_ok=True)
    key.save(home / "replica.key")
    authority = CertificateAuthority.load(home_of(directory, member) / "ca")
    (home / "replica.crt").write_bytes(authority.issue_replica(key.public))
    return key


async def decide(directory: Path, kind: CommandKind, command: bytes, members: Sequence[str] = (OWNER,)) -> None:
    """The first member proposes a command and the others approve, after which it is applied or has its roll call."""
    proposal = None
    for home in [home_of(directory, member) for member in members]:
        key = PrivateKey.load(home / "administrator.key")
        async with connect(home, identity="admin", timeout=60) as client:
            admin = Admin(client)
            proposal = await (admin.propose(kind, command, key) if proposal is None else admin.approve(proposal, key))
    assert proposal is not None
    assert proposal.roll_call or isinstance(decode_result(proposal.outcome), Ok), proposal.outcome


EffectsFilter = Callable[[list[Effect], Instant], list[Effect]]


class Filtered(Replica):
    """A replica whose effects are altered after the core emitted them."""

    def __init__(self, effects_filter: EffectsFilter, **parts: Any) -> None:
        super().__init__(**parts)
        self._filter = effects_filter

    def step(self, event: Event, now: Instant) -> list[Effect]:
        return self._filter(super().step(event, now), now)

    def absorb(self, event: Event, now: Instant) -> list[Effect]:
        return self._filter(super().absorb(event, now), now)

    def settle(self, now: Instant) -> list[Effect]:
        return self._filter(super().settle(now), now)


@asynccontextmanager
async def running(
    config: ReplicaConfig, effects_filter: EffectsFilter | None = None, **parts: Any
) -> AsyncIterator[Node]:
    """Run a node until the block ends.  `parts` are passed to `Node`."""
    if effects_filter is not None:
        parts["make_replica"] = partial(Filtered, effects_filter)
    node = Node(config, **parts)
    node.bind()
    task = asyncio.ensure_future(node.run())
    try:
        yield node
        if task.done():
            await task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await node.close()


@asynccontextmanager
async def running_cluster(directory: Path, n: int = 4) -> AsyncIterator[list[Node]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(running(replica_config(directory, i))) for i in range(n)]


def close_clients(node: Node) -> None:
    for connection in node.rounds.connections.of_clients:
        node.rounds.connections.close(connection)


async def until_all_executed(nodes: Sequence[Node]) -> None:
    """Wait until all nodes have executed every acknowledged request: a result may come before any node has."""
    seq = max(node.core.last_prepared for node in nodes)
    while any(node.core.last_executed < seq for node in nodes):  # noqa: ASYNC110 (the core signals nothing)
        await asyncio.sleep(0.01)


async def assert_no_quorum(directory: Path, reason: str, identity: str | Path = "test") -> None:
    """Assert that opening a client fails with this reason, which takes longer to learn on a slow machine."""
    for timeout in (0.3, 3, 30):
        with pytest.raises((NoQuorum, Timeout)) as caught:
            await connect(directory, identity=identity, timeout=timeout).__aenter__()
        if caught.type is NoQuorum and re.search(reason, str(caught.value)):
            return
    pytest.fail(f"the client never said {reason!r}")


class RawClient:
    """One session; sends each request to all replicas and accepts f+1 equal outcomes."""

    def __init__(self, directory: Path, cluster: ClusterConfig, name: str = "test") -> None:
        identity = identity_of(directory, name)
        self.cluster = cluster
        self.subject = identity.subject
        self.key = identity.key
        self.certificate = identity.certificate
        self.context = identity.context
        self.signer = KeySigner(self.key, cluster.domain)
        self.limits = Limits.of(cluster.parameters)
        self.session = 0
        self.number = 0
        self.votes: dict[int, dict[int, Outcome]] = {}
        self.waiting: dict[int, asyncio.Future[Outcome]] = {}
        self.refusals: list[Refusal] = []
        self.answers: list[QueryAnswer | WatchAnswer] = []
        self.writers: dict[int, asyncio.StreamWriter] = {}
        self.tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        await self.connect(range(len(self.cluster.replicas)))
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        for writer in self.writers.values():
            writer.close()

    async def connect(self, replicas: Sequence[int]) -> None:
        for replica in replicas:
            address = self.cluster.replicas[replica].client
            try:
                reader, writer = await asyncio.open_connection(address.host, address.port, ssl=self.context)
            except OSError:
                continue
            hello = Hello(self.cluster.cluster, self.cluster.epoch, self.subject.role, self.subject.name)
            writer.write(encode_frame(hello))
            self.writers[replica] = writer
            self.tasks.append(asyncio.ensure_future(self._read(replica, reader)))

    async def register(self) -> None:
        nonce = int.from_bytes(self.key.public.raw[:6], "big")
        request = Request(self.key.public.raw, 0, nonce, 0, RequestKind.REGISTER, (self.certificate,))
        outcome = await self.submit(request)
        assert outcome.status is ReplyStatus.EXECUTED, outcome
        self.session = int.from_bytes(outcome.results[0], "big")

    async def value_of(self, key: bytes) -> bytes | None:
        """An ordered read of the key-value service."""
        result = decode_result((await self.call(encode_get(key)))[0])
        assert isinstance(result, Ok), result
        entry = decode_get(result.value)
        return None if entry is None else entry.value

    async def call(self, *operations: bytes) -> tuple[bytes, ...]:
        outcome = await self.submit(self.request(*operations))
        assert outcome.status is ReplyStatus.EXECUTED, outcome
        return outcome.results

    def request(self, *operations: bytes) -> Request:
        """The session's next request."""
        self.number += 1
        return Request(
            self.key.public.raw, self.session, self.number, self.number - 1, RequestKind.APPLICATION, operations
        )

    async def submit(self, request: Request, *, resend_s: float = 1.0) -> Outcome:
        frame = encode_frame(self.signer.sign(request))
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.waiting[request.number] = done
        while True:
            for writer in self.writers.values():
                writer.write(frame)
            try:
                return await asyncio.wait_for(asyncio.shield(done), resend_s)
            except TimeoutError:
                continue

    async def _read(self, replica: int, reader: asyncio.StreamReader) -> None:
        splitter = FrameSplitter(self.limits.sdk)
        try:
            while data := await reader.read(1 << 16):
                for frame_type, body in splitter.feed(data):
                    message = decode_body(frame_type, body, self.limits).unverified
                    if frame_type == MessageType.REPLIES:
                        for reply in message.replies:
                            self._on_reply(replica, reply)
                    elif frame_type == MessageType.HEARTBEAT and not self.writers[replica].is_closing():
                        self.writers[replica].write(encode_frame(message))
                    elif frame_type == MessageType.REFUSAL:
                        self.refusals.append(message)
                    elif frame_type in (MessageType.QUERY_ANSWER, MessageType.WATCH_ANSWER):
                        self.answers.append(message)
        except OSError, ssl.SSLError:
            return

    def _on_reply(self, replica: int, reply: Reply) -> None:
        outcome = reply.outcome
        done = self.waiting.get(outcome.number)
        if done is None:
            return
        votes = self.votes.setdefault(outcome.number, {})
        votes[replica] = outcome
        f = (len(self.cluster.replicas) - 1) // 3
        leaf, count = Counter(vote.leaf for vote in votes.values()).most_common(1)[0]
        if count > f and not done.done():
            done.set_result(next(vote for vote in votes.values() if vote.leaf == leaf))
            del self.votes[outcome.number], self.waiting[outcome.number]
