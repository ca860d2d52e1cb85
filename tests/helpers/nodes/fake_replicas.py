"""Real client ports with no protocol behind them, for testing answers that no correct replica would give."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from msgspec.structs import replace

from bft.common.codec import Limits, MessageType, Replies, decode_body, encode_frame, encode_payload
from bft.common.config import ClusterConfig
from bft.common.net.connection import ConnectionSettings, TlsConnection
from bft.common.net.listener import Listener
from bft.common.net.tcp import listen
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import (
    Authenticated,
    BatchResult,
    Outcome,
    Refusal,
    Reply,
    ReplyStatus,
    Request,
    RequestKind,
)
from tests.helpers.nodes.cluster import replica_identity

SESSION = 77


async def until(condition: Callable[[], object]) -> None:
    """Wait until the condition holds.  Only the test's timeout bounds the wait."""
    while not condition():  # noqa: ASYNC110 (the condition is not ours to signal)
        await asyncio.sleep(0.01)


Answer = Callable[[Outcome], Reply | Refusal | bytes | None]  # a replica's answer, given the true outcome


def reply_of(replica: int, outcome: Outcome, *, view: int = 0) -> Reply:
    result = BatchResult(view, outcome.seq, b"r" * 32, replica)
    return Reply(outcome, Authenticated(result, encode_payload(result), b"s" * 64), 0, 1, b"")


def honest(replica: int) -> Answer:
    return lambda outcome: reply_of(replica, outcome)


def silent(replica: int) -> Answer:
    return lambda _: None


def lying(replica: int) -> Answer:
    """Answer with a wrong result, and with a view in which the liar is the primary."""

    def lie(outcome: Outcome) -> Reply:
        results = tuple(b"\0lie" + bytes(len(result)) for result in outcome.results)
        return reply_of(replica, replace(outcome, results=results), view=4_000_000 + replica)

    return lie


def session_denying(replica: int) -> Answer:
    return lambda outcome: reply_of(replica, replace(outcome, status=ReplyStatus.UNKNOWN_SESSION, results=()))


def garbling(replica: int) -> Answer:
    return lambda _: b"\xff" * 64


def refusing(replica: int) -> Answer:
    return lambda outcome: Refusal(outcome.session, outcome.number, "overloaded")


class FakeReplicas:
    """Executes each request on arrival, without ordering.  Each replica responds according to its `Answer`."""

    def __init__(
        self,
        directory: Path,
        cluster: ClusterConfig,
        answers: Sequence[Answer] | None = None,
        *,
        homes: Sequence[int] | None = None,
    ) -> None:
        n = len(cluster.replicas)
        self.answers = list(answers or [honest(replica) for replica in range(n)])
        self.connections: list[list[TlsConnection]] = [[] for _ in range(n)]
        self.executed: dict[tuple[int, int], Outcome] = {}
        self.bundles: list[Request] = []
        self.deaf: set[int] = set()  # replicas that ignore requests
        self.received = [0] * n  # requests, by replica
        self.proofs = [b""] * n  # the epoch-change proofs that each replica shows to a client of an earlier epoch
        self._directory = directory
        self._cluster = cluster
        self._homes = homes or range(n)  # whose key and certificate each replica uses
        self._servers: list[Listener] = []
        self._accepted: list[TlsConnection] = []

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        for replica in range(len(self._cluster.replicas)):
            await self._listen(replica)

    async def stop(self) -> None:
        for server in self._servers:
            server.close()
        for connection in self._accepted:
            connection.close()
        await asyncio.sleep(0)
        self._servers.clear()

    def close_port(self, replica: int) -> None:
        """Stop accepting connections at this replica, so that something else may listen there."""
        self._servers[replica].close()

    async def _listen(self, replica: int) -> None:
        own = replica_identity(self._directory, self._homes[replica], self._cluster)
        limits = Limits.of(self._cluster.parameters)
        settings = ConnectionSettings(
            self._cluster,
            own.subject,
            limits,
            limits.client,
            proofs_since=lambda _: self.proofs[replica],
        )
        port = _Port(self, replica, limits)
        address = self._cluster.replicas[replica].client
        server = Listener(
            listen(address),
            lambda sock, host: self._accepted.append(TlsConnection(sock, host, own.server_context(), settings, port)),
        )
        server.start()
        self._servers.append(server)

    def on_request(self, replica: int, request: Authenticated[Request]) -> None:
        if replica in self.deaf:
            return
        self.received[replica] += 1
        message = request.message
        outcome = self.executed.get((message.session, message.number))
        if outcome is not None:
            self._answer(replica, outcome)
            return
        if message.kind is RequestKind.REGISTER:
            results: tuple[bytes, ...] = (SESSION.to_bytes(8, "big"),)
        else:
            self.bundles.append(message)
            results = tuple(encode_ok(operation) for operation in message.operations)
        seq = len(self.executed) + 1
        outcome = Outcome(
            client=message.client,
            session=message.session,
            number=message.number,
            request_digest=request.digest,
            seq=seq,
            status=ReplyStatus.EXECUTED,
            results=results,
            name="test",
            time_ns=1,
        )
        self.executed[message.session, message.number] = outcome
        for each in range(len(self.answers)):
            self._answer(each, outcome)

    def _answer(self, replica: int, outcome: Outcome) -> None:
        answer = self.answers[replica](outcome)
        if answer is not None:
            if isinstance(answer, Reply):
                frame = encode_frame(Replies((answer,)))
            else:
                frame = answer if isinstance(answer, bytes) else encode_frame(answer)
            for connection in self.connections[replica]:
                if connection.is_open:
                    connection._enqueue(frame)  # any bytes, unlike `send`
                    connection.flush()


class _Port:
    """The handler of the connections of one replica."""

    def __init__(self, replicas: FakeReplicas, replica: int, limits: Limits) -> None:
        self._replicas = replicas
        self._replica = replica
        self._limits = limits

    def on_open(self, connection: TlsConnection) -> None:
        self._replicas.connections[self._replica].append(connection)

    def on_readable(self, connection: TlsConnection) -> None:
        while connection.is_readable:
            for _, body in connection.read():
                request = decode_body(MessageType.REQUEST, body, self._limits).unverified
                self._replicas.on_request(self._replica, request)

    def on_written(self, connection: TlsConnection) -> None:
        pass

    def on_closed(self, connection: TlsConnection) -> None:
        if connection in self._replicas.connections[self._replica]:
            self._replicas.connections[self._replica].remove(connection)
