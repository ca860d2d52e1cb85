"""Answers that one replica gives without ordering: queries, watches, proofs of the state, backups."""

import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from typing import Final

from bft.codec import Inspect, Inspection, ProofAnswer, Prove, Query, QueryAnswer, Watch, encode_frame
from bft.config import ClusterConfig
from bft.core.effects import Rejection
from bft.core.events import Instant
from bft.core.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.net.clients import ClientPort, name_at, tenant_at
from bft.net.connection import Connection
from bft.node.gate import ClientQuery, StateQuestion
from bft.node.outgoing import Round
from bft.node.watches import Watches
from bft.proofs.state_proof import StateProof
from bft.protocol.messages import FetchState, Refusal, Seq
from bft.scheduling.fair_share import FairShare
from bft.service import Poll
from bft.service.results import abridge

_PERMISSION_DENIED: Final = encode_frame(Refusal(0, 0, Rejection.NO_RIGHT))
_EARLY_BYTES_MAX: Final = 256 << 10  # of one connection's queries that wait: three of the largest
_QUERY_OVERHEAD_BYTES: Final = 256
_OPERATION_OVERHEAD_BYTES: Final = 48
_EARLY_NS: Final = 2_000_000  # a round's budget for early queries, because the replicas' messages wait meanwhile


class Answers:
    """Reads the current state. `wake` schedules a round, and the round calls `serve`."""

    def __init__(
        self,
        cluster: ClusterConfig,
        core: Replica,
        state: ReplicatedState,
        clients: ClientPort,
        wake: Callable[[], None],
        *,
        status: Callable[[], bytes],
        shares: FairShare,
    ) -> None:
        self._cluster = cluster
        self._core = core
        self._state = state
        self._clients = clients
        self._status = status
        self._shares = shares
        # Queries that wait for a batch to be executed, by connection in round-robin order, and each connection's memory
        # use.
        self._early: OrderedDict[Connection, deque[tuple[Seq, Query]]] = OrderedDict()
        self._early_bytes: Counter[Connection] = Counter()
        self._questions: dict[Connection, FetchState] = {}  # of backups: the latest question of each connection
        self.watches: Final = Watches(clients, self._poll, wake, shares)
        self.took_ns = 0  # for the queries of this round; the node resets the sum

    def __bool__(self) -> bool:
        """Whether `serve` has something to do."""
        if not (self._questions or self.watches.waiting):
            return False
        return bool(self._questions) or (self._core.readable and self.watches.is_behind(self._core.last_executed))

    def has_questions(self) -> bool:
        """Whether any query, watch or backup waits, answerable or not."""
        return bool(self._early or self._questions or self.watches.waiting)

    def ask(self, question: StateQuestion) -> None:
        """Keep a backup's question for `serve` to answer."""
        self._questions[question.connection] = question.message

    def answer(self, question: ClientQuery, round_: Round) -> None:
        """Answer from the current state, if possible yet. The answer is sent after that state's records are on disk."""
        began_ns = time.monotonic_ns()
        connection, query = question
        if isinstance(query, Inspect):  # at once, because the disk that the round waits for may be the problem
            self._clients.send_on(connection, encode_frame(Inspection(query.nonce, self._status())))
            self._clients.flush()
        elif isinstance(query, Prove):
            round_.to_connections.append(
                (connection, encode_frame(ProofAnswer(query.nonce, self._proof(connection, query.key))))
            )
        elif isinstance(query, Watch):
            if self._core.readable:
                self.watches.take(connection, query, self._core.last_executed, self._core.last_prepared)
                self._clients.flush()  # nothing else may be waiting, and then no `serve` follows
            else:
                self.watches.hold(connection, query, self._core.last_prepared)
        elif not self._core.readable:
            pass  # the client asks other replicas
        else:
            self._take_query(connection, query, round_)
        self.took_ns += time.monotonic_ns() - began_ns

    def _take_query(self, connection: Connection, query: Query, round_: Round) -> None:
        """Answer once everything is executed that was prepared before, so that no quorum of answers misses a write."""
        until = self._core.last_prepared
        if until <= self._core.last_executed:
            self._answer_query(connection, query, round_)
            return
        waiting = self._early.setdefault(connection, deque())
        waiting.append((until, query))
        self._early_bytes[connection] += _size(query)
        while self._early_bytes[connection] > _EARLY_BYTES_MAX:  # a correct client waits only for its latest queries
            self._early_bytes[connection] -= _size(waiting.popleft()[1])

    @property
    def early_due_ns(self) -> int | None:
        """When the next query that waited for a batch may be answered, monotonic; None if none may be."""
        executed = self._core.last_executed
        due = [
            self._throttled_until_ns(connection)
            for connection, waiting in self._early.items()
            if waiting[0][0] <= executed
        ]
        return min(due, default=None)

    def answer_early(self, round_: Round) -> None:
        """Answer the queries whose batch is now executed: round-robin over the connections, for a bounded time.

        A client may have hundreds of such queries, which together would hold up the replica for seconds.
        """
        if not self._early:
            return
        began_ns = now_ns = time.monotonic_ns()
        executed = self._core.last_executed
        able = deque(connection for connection in self._early if self._throttled_until_ns(connection) <= now_ns)
        while able and now_ns < began_ns + _EARLY_NS:
            connection = able.popleft()
            waiting = self._early[connection]
            if waiting[0][0] > executed:
                continue
            _, query = waiting.popleft()
            self._early_bytes[connection] -= _size(query)
            if waiting:
                self._early.move_to_end(connection)
                able.append(connection)
            else:
                del self._early[connection], self._early_bytes[connection]
            cpu_ns = time.thread_time_ns()
            if self._core.readable:
                self._answer_query(connection, query, round_)
            now_ns = time.monotonic_ns()
            self._shares.charge(tenant_at(connection), time.thread_time_ns() - cpu_ns, now_ns=now_ns)

    def _throttled_until_ns(self, connection: Connection) -> int:
        return self._shares.throttled_until_ns(tenant_at(connection))

    def _answer_query(self, connection: Connection, query: Query, round_: Round) -> None:
        certificate = connection.certificate
        results = self._state.query_all(
            query.operations,
            client=certificate.public_key.raw,
            client_name=certificate.subject_identity.name,
            budget=self._cluster.parameters.result_bytes_max,
        )
        sent = tuple(results if query.in_full else map(abridge, results))
        round_.to_connections.append(
            (connection, encode_frame(QueryAnswer(query.nonce, self._core.last_executed, sent)))
        )

    def serve(self, now: Instant) -> None:
        """Serve the watches, and answer a single question of a backup: more at once would delay all clients."""
        if self._core.readable:
            self.watches.serve(self._core.last_executed)
        self._clients.flush()
        if self._questions:
            connection, question = next(iter(self._questions.items()))
            del self._questions[connection]
            # Checked only now, because the replica may have executed a change of access rights while the question
            # waited.
            is_permitted = self._state.may_read_all_state(name_at(connection))
            self._clients.send_on(
                connection, encode_frame(self._core.read_state(question, now)) if is_permitted else _PERMISSION_DENIED
            )
            self._clients.flush()

    def forget(self, connection: Connection) -> None:
        """The connection is closed."""
        self.watches.drop(connection)
        self._questions.pop(connection, None)
        self._early.pop(connection, None)
        self._early_bytes.pop(connection, None)

    def _proof(self, connection: Connection, key: bytes) -> bytes:
        """A proof of the key at the latest stable checkpoint; empty if there is no such state or the key is private."""
        name = name_at(connection)
        stable = self._core.stable
        state = self._state.snapshot_at(stable.seq) if stable.seq else None
        if state is None or state.root != stable.root or not self._state.provable(key, client_name=name):
            return b""
        return StateProof.of(self._cluster, stable, state, key, self._state.referred_key).encode()

    def _poll(self, connection: Connection, watch: Watch) -> Poll:
        certificate = connection.certificate
        name = certificate.subject_identity.name
        poll = self._state.poll_events if watch.is_subscription else self._state.poll
        return poll(watch.operation, client=certificate.public_key.raw, client_name=name)


def _size(query: Query) -> int:
    return _QUERY_OVERHEAD_BYTES + _OPERATION_OVERHEAD_BYTES * len(query.operations) + sum(map(len, query.operations))
