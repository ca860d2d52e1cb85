"""Answers that one replica gives without ordering: queries, watches, proofs of the state, backups."""

import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from typing import Final

from bft.codec import Inspect, Inspection, Proof, Prove, Query, QueryAnswer, Watch, encode_frame
from bft.config import ClusterConfig
from bft.core.effects import Rejection
from bft.core.events import Instant
from bft.core.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.net.clients import ClientPort
from bft.net.connection import Link
from bft.node.gate import ClientQuery, StateQuestion
from bft.node.outgoing import Round
from bft.node.watches import Watches
from bft.proofs.state_proof import StateProof
from bft.protocol.messages import FetchState, Refusal, Seq
from bft.scheduling.fair_share import FairShare
from bft.service import Poll

_NO_RIGHT: Final = encode_frame(Refusal(0, 0, Rejection.NO_RIGHT))
_EARLY_BYTES_MAX: Final = 256 << 10  # of one link's questions that wait
_EARLY_OVERHEAD_BYTES: Final = 256  # of each
_EARLY_NS: Final = 2_000_000  # of a round, to answer them: meanwhile the replicas' messages wait


class Answers:
    """Reads the present state.  `wake` brings a round, and with it a call of `serve`."""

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
        # Questions to answer when a batch is executed; links in order of their turns, and how much memory each takes.
        self._early: OrderedDict[Link, deque[tuple[Seq, Query]]] = OrderedDict()
        self._early_bytes: Counter[Link] = Counter()
        self._questions: dict[Link, FetchState] = {}  # of administrators who make a backup: the latest of each link
        self.watches: Final = Watches(clients, self._poll, wake, shares)
        self.took_ns = 0  # the questions of this round; the node sets it back

    def __bool__(self) -> bool:
        """Whether `serve` has something to do."""
        if not (self._questions or self.watches.waiting):
            return False
        return bool(self._questions) or (self._core.readable and self.watches.is_behind(self._core.last_executed))

    def has_questions(self) -> bool:
        """Whether any query, watch or backup waits, even if it cannot be answered yet."""
        return bool(self._early or self._questions or self.watches.waiting)

    def ask(self, question: StateQuestion) -> None:
        """Keep a question for a backup until `serve` answers it."""
        self._questions[question.link] = question.message

    def answer(self, question: ClientQuery, round_: Round) -> None:
        """Answer from the present state, if there is an answer yet.  It leaves after the records of that state."""
        began_ns = time.monotonic_ns()
        link, query = question
        if isinstance(query, Inspect):  # at once: the disk that the round waits for may be what is wrong
            self._clients.send_on(link, encode_frame(Inspection(query.nonce, self._status())))
            self._clients.flush()
        elif isinstance(query, Prove):
            round_.to_links.append((link, encode_frame(Proof(query.nonce, self._proof(link, query.key)))))
        elif isinstance(query, Watch):
            if self._core.readable:
                self.watches.take(link, query, self._core.last_executed)
                self._clients.flush()  # nothing else may be waiting, and then no `serve` follows
            else:
                self.watches.hold(link, query)
        elif not self._core.readable:
            pass  # the client asks others
        else:
            self._take_query(link, query, round_)
        self.took_ns += time.monotonic_ns() - began_ns

    def _take_query(self, link: Link, query: Query, round_: Round) -> None:
        """Answer once everything is executed that was prepared before, so that no quorum of answers misses a write.

        With `fast_reads` the writes see to that: docs/reads.md.
        """
        until = self._core.last_executed if self._cluster.parameters.fast_reads else self._core.last_prepared
        if until <= self._core.last_executed:
            self._answer_query(link, query, round_)
        elif self._early_bytes[link] + _size(query) <= _EARLY_BYTES_MAX:  # otherwise the client has its read ordered
            self._early.setdefault(link, deque()).append((until, query))
            self._early_bytes[link] += _size(query)

    @property
    def early_due_ns(self) -> int | None:
        """When the next query that waited for a batch may be answered, monotonic; None if none may be."""
        executed = self._core.last_executed
        due = [self._rests_until_ns(link) for link, waiting in self._early.items() if waiting[0][0] <= executed]
        return min(due, default=None)

    def answer_early(self, round_: Round) -> None:
        """Answer queries that waited for what is executed now: one of each link in turn, for a bounded time.

        A client may have a thousand of them, which together would hold up the replica for seconds.
        """
        if not self._early:
            return
        began_ns = now_ns = time.monotonic_ns()
        executed = self._core.last_executed
        able = deque(link for link in self._early if self._rests_until_ns(link) <= now_ns)
        while able and now_ns < began_ns + _EARLY_NS:
            link = able.popleft()
            waiting = self._early[link]
            if waiting[0][0] > executed:
                continue
            _, query = waiting.popleft()
            self._early_bytes[link] -= _size(query)
            if waiting:
                self._early.move_to_end(link)
                able.append(link)
            else:
                del self._early[link], self._early_bytes[link]
            if self._core.readable:
                self._answer_query(link, query, round_)
            ended_ns = time.monotonic_ns()
            self._shares.charge(_name(link), ended_ns - now_ns, now_ns=ended_ns)
            now_ns = ended_ns

    def _rests_until_ns(self, link: Link) -> int:
        return self._shares.rests_until_ns(_name(link))

    def _answer_query(self, link: Link, query: Query, round_: Round) -> None:
        certificate = link.certificate
        name = certificate.subject_identity.name
        result = self._state.query(query.operation, client=certificate.public_key.raw, client_name=name)
        round_.to_links.append((link, encode_frame(QueryAnswer(query.nonce, self._core.last_executed, result))))

    def serve(self, now: Instant) -> None:
        """Tell watches the news, and answer one question for a backup: more at once would delay everybody."""
        if self._core.readable:
            self.watches.serve(self._core.last_executed)
        self._clients.flush()
        if self._questions:
            link, question = next(iter(self._questions.items()))
            del self._questions[link]
            # Checked only now, because the replica may have executed a change of rights while the question waited.
            has_right = self._state.shows_everything(_name(link))
            self._clients.send_on(link, encode_frame(self._core.read_state(question, now)) if has_right else _NO_RIGHT)
            self._clients.flush()

    def forget(self, link: Link) -> None:
        """The link is closed."""
        self.watches.drop(link)
        self._questions.pop(link, None)
        self._early.pop(link, None)
        self._early_bytes.pop(link, None)

    def _proof(self, link: Link, key: bytes) -> bytes:
        """A proof of the key at the latest stable checkpoint; empty if there is no such state or the key is private."""
        name = _name(link)
        stable = self._core.stable
        state = self._state.trie_at(stable.seq) if stable.seq else None
        if state is None or state.root != stable.root or not self._state.provable(key, client_name=name):
            return b""
        return StateProof.of(self._cluster, stable, state, key).encode()

    def _poll(self, link: Link, operation: bytes) -> Poll:
        certificate = link.certificate
        name = certificate.subject_identity.name
        return self._state.poll(operation, client=certificate.public_key.raw, client_name=name)


def _size(query: Query) -> int:
    return _EARLY_OVERHEAD_BYTES + len(query.operation)


def _name(link: Link) -> str:
    return link.certificate.subject_identity.name
