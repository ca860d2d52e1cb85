"""Answers that a single replica gives without ordering: queries, proofs, backups and journal reads.

A query waits until all batches that were prepared when it arrived have been executed.  While it waits, it is charged
to its tenant's account, and it is answered in one of that tenant's turns.  Watches are handled in `watches`.
"""

import json
from collections import deque
from collections.abc import Callable
from typing import Final

from bft.common.codec import (
    ArchiveReport,
    AskEventReceipt,
    AskJournal,
    AskReceipt,
    Begin,
    Defragment,
    Examine,
    FetchEntries,
    FetchHashes,
    FetchRecords,
    Inspect,
    Inspection,
    JournalNote,
    Limits,
    Poll,
    ProofAnswer,
    Prove,
    Query,
    QueryAnswer,
    Resume,
    Watch,
)
from bft.consensus.events import Event, Instant, ReleaseCheckpoint
from bft.consensus.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.journal.archived import Archived
from bft.protocol.contract.results import abridge
from bft.protocol.messages import FetchState, Refusal, Seq
from bft.protocol.parameters import Parameters
from bft.protocol.rejections import Rejection
from bft.replica.rounds.accounts import WAITING, AccountedConnection, Accounts
from bft.replica.rounds.gate import Question
from bft.replica.rounds.journal import JournalKeeper, JournalQuestion
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.ports import Process
from bft.replica.rounds.receipts import Receipts
from bft.replica.rounds.watches import Watches
from bft_crypto.certificates import Role

_QUESTION_BYTES: Final = 512  # the memory of a waiting question, excluding its operations
_OPERATION_BYTES: Final = 48


class Answers:
    """Answers clients' questions from the current state.

    The caller must have checked that the connection is writable and that the client is still admitted.
    """

    def __init__(
        self,
        core: Replica,
        state: ReplicatedState,
        parameters: Parameters,
        *,
        accounts: Accounts,
        outgoing: Outgoing,
        journal: JournalKeeper,
        process: Process,
        post: Callable[[Event], None],
    ) -> None:
        self._core = core
        self._state = state
        self._result_bytes_max = parameters.result_bytes_max
        self._accounts = accounts
        self._outgoing = outgoing
        self._journal = journal
        self._receipts = Receipts(core, state, journal, Limits.of(parameters))
        self._process = process
        self._post = post
        # The waiting queries, each with the batch that it waits for and the wall clock at its arrival.
        self.waiting: Final[dict[AccountedConnection, deque[tuple[Seq, Query, int]]]] = {}
        self.watches: Final = Watches(core, state, accounts=accounts, outgoing=outgoing)
        self._announced: Seq | None = None  # the last executed batch at the last `announce`; None if unreadable
        self.queries = 0  # the number of questions so far

    # --- new questions

    def on_question(self, connection: AccountedConnection, question: Question, now: Instant) -> None:
        self.queries += 1
        match question:
            case Query() if self._core.readable:  # otherwise the client asks other replicas
                self._on_query(connection, question, now.wall_ns)
            case Watch():
                self.watches.on_watch(connection, question, now.monotonic_ns)
            case Prove(nonce, key):
                self._outgoing.answer(connection, ProofAnswer(nonce, self._proof(connection, key)))
            case AskReceipt() | AskEventReceipt():
                self._outgoing.answer_at_once(connection, self._receipts.answer(connection.remote, question))
            case Inspect(nonce):
                self._inspect(connection, nonce, needs_root=not isinstance(question, Poll))
            case Examine(nonce):
                subject = connection.remote.subject
                found = self._process.examine(question, subject.name, subject.member)
                self._outgoing.answer_at_once(connection, Inspection(nonce, json.dumps(found).encode()))
            case Begin() | Defragment() | Resume():
                self._operate(connection, question)
            case FetchState() if self._state.reads.may_read_all_state(connection.remote.subject.name):
                self._outgoing.answer_at_once(connection, self._core.read_state(question, now))
            case FetchState():
                self._outgoing.answer_at_once(connection, Refusal(0, 0, Rejection.NO_RIGHT))
            case AskJournal():
                self._show_checkpoint(connection, question, now)
            case FetchEntries() | FetchRecords() | FetchHashes():
                self._read_journal(connection, question)

    def _may_read_journal(self, connection: AccountedConnection) -> bool:
        subject = connection.remote.subject
        return self._state.reads.may_read_journal(subject.name, is_administrator=subject.role is Role.ADMIN)

    def _show_checkpoint(self, connection: AccountedConnection, question: AskJournal, now: Instant) -> None:
        if isinstance(question, ArchiveReport) and self._may_read_journal(connection):
            self._journal.archives.add(Archived(connection.remote.subject.name, question.size, now.wall_ns))
        self._outgoing.answer_at_once(connection, JournalNote(question.nonce, self._journal.signatures.note))

    def _read_journal(self, connection: AccountedConnection, question: JournalQuestion) -> None:
        if self._may_read_journal(connection):
            self._outgoing.answer_at_once(connection, self._journal.read(question))
        else:
            self._outgoing.answer_at_once(connection, Refusal(0, 0, Rejection.NO_JOURNAL_RIGHT))

    def _operate(self, connection: AccountedConnection, order: Begin | Defragment | Resume) -> None:
        """Carry out an administrator's order, but only for the member that runs this replica.

        No member may decide for another, because each order uses up the replica's disk, its vote or its first start.
        """
        if connection.remote.subject.member != self._process.member:
            self._outgoing.answer_at_once(connection, Refusal(0, 0, Rejection.OTHER_MEMBER))
            return
        if isinstance(order, Begin):
            answer = json.dumps(self._process.begin(order)).encode()
            self._outgoing.answer_at_once(connection, Inspection(order.nonce, answer))
            return
        if isinstance(order, Resume):
            self._post(ReleaseCheckpoint(order.root))
        else:
            self._process.defragment()
        self._inspect(connection, order.nonce, needs_root=True)

    def _inspect(self, connection: AccountedConnection, nonce: int, *, needs_root: bool) -> None:
        """Send the status without waiting for the disk, because the disk may be the problem."""
        status = self._process.status(needs_root=needs_root)
        self._outgoing.answer_at_once(connection, Inspection(nonce, json.dumps(status).encode()))

    def _on_query(self, connection: AccountedConnection, query: Query, wall_ns: int) -> None:
        """Answer once all previously prepared batches are executed, so that no quorum of answers misses a write."""
        until = self._core.last_prepared
        if until <= self._core.last_executed:
            self._answer_query(connection, query, wall_ns)
            return
        size = _size(query.operations)
        if self._accounts.has_room(connection.account, WAITING, size):
            self._accounts.add(connection, WAITING, size)
            self.waiting.setdefault(connection, deque()).append((until, query, wall_ns))

    # --- waiting questions

    def announce(self, *, sweep: bool) -> None:
        """Schedule a turn for each connection whose queries may now be answerable.

        With `sweep`, closed connections are forgotten even if nothing new was executed.
        """
        executed = self._core.last_executed if self._core.readable else None
        is_news = executed != self._announced
        self._announced = executed
        if not (is_news or sweep):
            return
        for connection, waiting in tuple(self.waiting.items()):
            if not (connection.is_open and waiting):
                del self.waiting[connection]
            elif is_news:
                self._accounts.make_ready(connection)

    def answer_query(self, connection: AccountedConnection) -> bool:
        """Answer the connection's next query if its batch has been executed.  Returns False if none is due."""
        waiting = self.waiting.get(connection)
        if not waiting or waiting[0][0] > self._core.last_executed:
            return False
        _, query, wall_ns = waiting.popleft()
        self._accounts.add(connection, WAITING, -_size(query.operations))
        if self._core.readable:
            self._answer_query(connection, query, wall_ns)
        return True

    # --- reading the state

    def _answer_query(self, connection: AccountedConnection, query: Query, wall_ns: int) -> None:
        """Run a query.  The answer is sent only after the WAL records behind the state that it shows are on disk."""
        remote = connection.remote
        results, _ = self._state.reads.query_within(
            query.operations,
            client=remote.key,
            client_name=remote.subject.name,
            budget=self._result_bytes_max,
            wall_ns=wall_ns,
        )
        sent = tuple(results if query.in_full else map(abridge, results))
        self._outgoing.answer(connection, QueryAnswer(query.nonce, self._core.last_executed, sent))

    def _proof(self, connection: AccountedConnection, key: bytes) -> bytes:
        """Prove a key at the latest stable checkpoint.  Returns b"" if that state is missing or the key is private."""
        stable = self._core.stable
        name = connection.remote.subject.name
        if not stable.checkpoints:  # an epoch begins without votes
            return b""
        state = self._state.checkpoints.snapshot_at(stable.seq)
        if state is None or state.root != stable.root or not self._state.reads.provable(key, client_name=name):
            return b""
        return self._process.prove(stable, state, key)


def _size(operations: tuple[bytes, ...]) -> int:
    return _QUESTION_BYTES + _OPERATION_BYTES * len(operations) + sum(map(len, operations))
