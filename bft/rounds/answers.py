"""Answers that one replica gives without ordering: queries, watches, proofs of the state, backups.

A query waits until the batches that were prepared when it came are executed.  A watch waits for news: after each batch
the service is polled, and returns the operation for the next poll, so that nothing is scanned twice.  Both wait at
their tenant's cost, and are answered in their tenant's turns.
"""

import json
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from bft.codec import Defragment, Inspect, Inspection, ProofAnswer, Prove, Query, QueryAnswer, Watch, WatchAnswer
from bft.core.effects import Rejection
from bft.core.events import Instant
from bft.core.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import FetchState, Refusal, Seq
from bft.protocol.parameters import MS, SECOND, Parameters
from bft.rounds.accounts import WAITING, Accounts, Connection
from bft.rounds.gate import Question
from bft.rounds.outgoing import Outgoing
from bft.rounds.ports import Process
from bft.service import DENIED
from bft.service.results import abridge, encode_error, has_code

WAIT_MAX_NS: Final = 30 * SECOND
_QUESTION_BYTES: Final = 512  # of memory for a question that waits, besides its operations
_OPERATION_BYTES: Final = 48
_NEVER: Final = -1  # `polled_at` of a watch that is to be polled in any case
_TOO_MANY: Final = encode_error("too_many_watches", "this tenant has as many watches as it may: end some, try later")


@dataclass(slots=True)
class _Watching:
    watch: Watch  # with the operation of the next poll
    deadline_ns: int  # monotonic
    prepared: Seq  # the last prepared batch when the watch came
    polled_at: Seq = _NEVER  # the last executed batch at the latest poll


@dataclass(slots=True)
class _Waiting:
    """The questions of one connection."""

    queries: deque[tuple[Seq, Query]] = field(default_factory=deque)  # each with the batch that it waits for
    watches: OrderedDict[int, _Watching] = field(default_factory=OrderedDict)  # polled longest ago first
    deadline_ns: int | None = None  # no watch expires before


class Answers:
    """Reads the current state.  The caller has checked that the connection can be written, and is still admitted."""

    def __init__(
        self,
        core: Replica,
        state: ReplicatedState,
        parameters: Parameters,
        *,
        accounts: Accounts,
        outgoing: Outgoing,
        process: Process,
    ) -> None:
        self._core = core
        self._state = state
        self._result_bytes_max = parameters.result_bytes_max
        self._accounts = accounts
        self._outgoing = outgoing
        self._process = process
        self.waiting: Final[dict[Connection, _Waiting]] = {}
        self._announced: Seq | None = None  # the last executed batch at the last `announce`; None: not readable
        self.queries = 0  # questions so far

    @property
    def watches(self) -> int:
        """How many watches wait."""
        return sum([len(waiting.watches) for connection, waiting in self.waiting.items() if connection.is_open])

    # --- a question that has just come

    def on_question(self, connection: Connection, question: Question, now: Instant) -> None:
        self.queries += 1
        match question:
            case Query() if self._core.readable:  # otherwise the client asks other replicas
                self._on_query(connection, question)
            case Watch():
                self._on_watch(connection, question, now.monotonic_ns)
            case Prove(nonce, key):
                self._outgoing.answer(connection, ProofAnswer(nonce, self._proof(connection, key)))
            case Inspect(nonce):
                self._inspect(connection, nonce)
            # A copy of the state takes the disk's space and time, so no member decides that for another.
            case Defragment(nonce) if connection.remote.subject.member == self._process.member:
                self._process.defragment()
                self._inspect(connection, nonce)
            case Defragment():
                self._outgoing.answer_at_once(connection, Refusal(0, 0, Rejection.OTHER_MEMBER))
            case FetchState() if self._state.may_read_all_state(connection.remote.subject.name):
                self._outgoing.answer_at_once(connection, self._core.read_state(question, now))
            case FetchState():
                self._outgoing.answer_at_once(connection, Refusal(0, 0, Rejection.NO_RIGHT))

    def _inspect(self, connection: Connection, nonce: int) -> None:
        """Answer at once, because the disk that the round waits for may be the problem."""
        self._outgoing.answer_at_once(connection, Inspection(nonce, json.dumps(self._process.status()).encode()))

    def _on_query(self, connection: Connection, query: Query) -> None:
        """Answer once everything is executed that was prepared before, so that no quorum of answers misses a write."""
        until = self._core.last_prepared
        if until <= self._core.last_executed:
            self._answer_query(connection, query)
        elif (waiting := self._make_room(connection, _size(query.operations))) is not None:
            waiting.queries.append((until, query))

    def _on_watch(self, connection: Connection, watch: Watch, now_ns: int) -> None:
        """A watch replaces the connection's watch of the same number.  It also waits while the state is unreadable."""
        self._take_watch(connection, watch.watch)
        deadline_ns = now_ns + min(watch.wait_ms * MS, WAIT_MAX_NS)
        watching = _Watching(watch, deadline_ns, self._core.last_prepared)
        if self._core.readable:
            self._poll(connection, watching, now_ns)
        elif watch.wait_ms and (waiting := self._keep(connection, watching)):
            waiting.watches.move_to_end(watch.watch, last=False)

    # --- questions that wait

    def announce(self, now_ns: int, *, sweep: bool) -> None:
        """Give a turn to the connections that may have an answer now.  `sweep`: also look for expired watches."""
        executed = self._core.last_executed if self._core.readable else None
        is_news, self._announced = executed != self._announced, executed
        for connection, waiting in tuple(self.waiting.items()) if is_news or sweep else ():
            if not (connection.is_open and (waiting.queries or waiting.watches)):
                del self.waiting[connection]
            elif is_news or (waiting.deadline_ns is not None and waiting.deadline_ns <= now_ns):
                self._accounts.make_ready(connection)

    def answer_query(self, connection: Connection) -> bool:
        """Answer the connection's next query whose batch is executed; False if there is none."""
        waiting = self.waiting.get(connection)
        if waiting is None or not waiting.queries or waiting.queries[0][0] > self._core.last_executed:
            return False
        _, query = waiting.queries.popleft()
        self._accounts.add(connection, WAITING, -_size(query.operations))
        if self._core.readable:
            self._answer_query(connection, query)
        return True

    def poll_watch(self, connection: Connection, now_ns: int) -> bool:
        """Poll the connection's next watch that has expired or has not seen the last batch; False if there is none."""
        waiting = self.waiting.get(connection)
        if waiting is None or not waiting.watches or not self._core.readable:
            return False
        watches = waiting.watches
        if waiting.deadline_ns is not None and waiting.deadline_ns <= now_ns:
            for number in [number for number, each in watches.items() if each.deadline_ns <= now_ns]:
                watches[number].polled_at = _NEVER
                watches.move_to_end(number, last=False)
            deadlines_ns = [each.deadline_ns for each in watches.values() if each.deadline_ns > now_ns]
            waiting.deadline_ns = min(deadlines_ns, default=None)
        number, watching = next(iter(watches.items()))
        if watching.polled_at == self._core.last_executed:
            return False
        self._take_watch(connection, number)
        self._poll(connection, watching, now_ns)
        return True

    def _make_room(self, connection: Connection, size: int) -> _Waiting | None:
        """Charge the connection for a question that waits; None if its account has no room."""
        if not self._accounts.has_room(connection.account, WAITING, size):
            return None
        self._accounts.add(connection, WAITING, size)
        return self.waiting.get(connection) or self.waiting.setdefault(connection, _Waiting())

    def _keep(self, connection: Connection, watching: _Watching) -> _Waiting | None:
        waiting = self._make_room(connection, _size((watching.watch.operation,)))
        if waiting is not None:
            waiting.watches[watching.watch.watch] = watching
            waiting.deadline_ns = min(watching.deadline_ns, waiting.deadline_ns or watching.deadline_ns)
        return waiting

    def _take_watch(self, connection: Connection, number: int) -> None:
        if (waiting := self.waiting.get(connection)) and (watching := waiting.watches.pop(number, None)):
            self._accounts.add(connection, WAITING, -_size((watching.watch.operation,)))

    # --- reading the state

    def _answer_query(self, connection: Connection, query: Query) -> None:
        """The answer leaves after the records of the state that it shows are on disk."""
        remote = connection.remote
        results = self._state.query_all(
            query.operations, client=remote.key, client_name=remote.subject.name, budget=self._result_bytes_max
        )
        sent = tuple(results if query.in_full else map(abridge, results))
        self._outgoing.answer(connection, QueryAnswer(query.nonce, self._core.last_executed, sent))

    def _poll(self, connection: Connection, watching: _Watching, now_ns: int) -> None:
        """Answer the watch, or keep it.

        A denial waits for the prepared batches: a call that gave the client the right may have returned already.
        """
        watch, remote, executed = watching.watch, connection.remote, self._core.last_executed
        poll = self._state.poll_events if watch.is_subscription else self._state.poll
        answer, later = poll(watch.operation, client=remote.key, client_name=remote.subject.name)
        if executed < watching.prepared and has_code(answer, DENIED):
            later = watch.operation
        if later is not None and now_ns < watching.deadline_ns:
            watching.watch, watching.polled_at = replace(watch, operation=later), executed
            if self._keep(connection, watching):
                return
            answer = _TOO_MANY
        self._outgoing.answer_at_once(connection, WatchAnswer(watch.nonce, executed, answer))

    def _proof(self, connection: Connection, key: bytes) -> bytes:
        """A proof of the key at the latest stable checkpoint; empty if there is no such state or the key is private."""
        stable, name = self._core.stable, connection.remote.subject.name
        state = self._state.snapshot_at(stable.seq) if stable.seq else None
        if state is None or state.root != stable.root or not self._state.provable(key, client_name=name):
            return b""
        return self._process.prove(stable, state, key)


def _size(operations: tuple[bytes, ...]) -> int:
    return _QUESTION_BYTES + _OPERATION_BYTES * len(operations) + sum(map(len, operations))
