"""Fast reads: all replicas answer, nothing is ordered, and still the read is linearizable.

Reads that wait travel together in one QUERY, a *flight*.  A read has no timer and no task of its own.
"""

import asyncio
import math
import secrets
from collections import deque
from collections.abc import Collection, Iterable
from itertools import count
from typing import Final, NamedTuple

from bft.client._deadline_timer import DeadlineTimer
from bft.client._ports import Connections
from bft.client.protocol.read_collector import ATTEMPTS_MAX, CHEAP_ATTEMPTS, ReadCollector, sends_in_full
from bft.codec import Query, QueryAnswer, encode_frame
from bft.codec.limits import QUERY_BYTES, QUERY_OPERATIONS
from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq

FLIGHTS_MAX: Final = 2  # further reads gather for the next flight
TIMEOUT_S: Final = 1.0  # of an attempt; then the reads are ordered
PATIENCE_MIN_S: Final = 0.05  # after a quorum's answers, for the other replicas; at least as long as the quorum took
PASSED_OVER_S: Final = 10.0  # a replica that was late is neither designated nor waited for


class Agreed(NamedTuple):
    """A correct replica's result, from a state at `seq` or later."""

    result: bytes
    seq: Seq


class _Read(NamedTuple):
    operation: bytes
    until: float  # then the read is ordered
    agreed: "asyncio.Future[Agreed | None]"


class _Flight:
    """One attempt of reads that were sent together.  Times are the event loop's."""

    __slots__ = ("collector", "designated", "due", "failed_attempts", "reads", "sent_at", "silent")

    def __init__(
        self, reads: list[_Read], collector: ReadCollector, designated: ReplicaId, failed_attempts: int, now: float
    ) -> None:
        self.reads = reads
        self.collector = collector
        self.designated = designated
        self.failed_attempts = failed_attempts
        self.sent_at = now
        self.due = now + TIMEOUT_S  # earlier once a quorum has answered
        self.silent: set[ReplicaId] = set()  # asked, still connected, and without an answer

    @property
    def undecided(self) -> list[_Read]:
        return [read for place in self.collector.undecided if not (read := self.reads[place]).agreed.done()]


class FastReader:
    """The fast reads of one client.

    One *designated* replica sends large results in full, and stays designated until an attempt fails.  Each client
    begins with a random replica, which spreads the load.
    """

    def __init__(self, quorums: Quorums, connections: Connections) -> None:
        self._quorums = quorums
        self._connections = connections
        self._nonces = count(1)
        self._waiting: deque[_Read] = deque()
        self._flights: dict[int, _Flight] = {}  # by nonce
        self._designated = secrets.randbelow(quorums.n)
        # Replicas that were late, and until when.  At most f, because on a busy machine every replica is late at times.
        self._passed_over: deque[tuple[ReplicaId, float]] = deque(maxlen=quorums.f)
        self._timer = DeadlineTimer(self._on_timeout)
        self._earliest_until = math.inf  # no read is due before
        self._is_flush_due = False
        self.accepted = 0
        self.fallbacks = 0  # reads that were ordered instead

    def read(self, operation: bytes, *, until: float) -> "asyncio.Future[Agreed | None]":
        """The agreed result; None if the read must be ordered, by `until` in the event loop's time at the latest."""
        loop = asyncio.get_running_loop()
        read = _Read(operation, until, loop.create_future())
        if len(operation) > QUERY_BYTES:
            self._give_up([read])
            return read.agreed
        self._waiting.append(read)
        if until < self._earliest_until:
            self._earliest_until = until
            self._timer.set(until, loop)
        self._flush_soon()
        return read.agreed

    def on_answer(self, replica: ReplicaId, answer: QueryAnswer) -> None:
        """Take an answer that came on `replica`'s connection, if a flight awaits the answer."""
        flight = self._flights.get(answer.nonce)
        if flight is None or replica not in flight.silent or len(answer.results) > len(flight.reads):
            return
        flight.silent.remove(replica)
        decided = flight.collector.add(replica, answer.seq, answer.results)
        if (floor := flight.collector.floor) is not None:
            for place, result in decided:
                if not (agreed := flight.reads[place].agreed).done():
                    agreed.set_result(Agreed(result, floor))
                    self.accepted += 1
        self._advance(answer.nonce)

    def on_disconnected(self, replica: ReplicaId) -> None:
        for nonce, flight in list(self._flights.items()):
            flight.silent.discard(replica)
            self._advance(nonce)

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with other replicas; the outstanding reads are ordered instead."""
        self.give_up_all()
        self._quorums = quorums
        self._passed_over = deque(maxlen=quorums.f)

    def give_up_all(self) -> None:
        """Have every outstanding read ordered.  If the client is closed, the ordered call fails."""
        self._give_up(self._outstanding())
        self._waiting.clear()
        self._flights.clear()
        self._earliest_until = math.inf
        self._timer.stop()

    # --- sending

    def _flush_soon(self) -> None:
        """Later, so that all reads of this turn of the loop, and those of callers that it woke, share a flight."""
        if not self._is_flush_due and len(self._flights) < FLIGHTS_MAX:
            self._is_flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        waiting = self._waiting
        while waiting and len(self._flights) < FLIGHTS_MAX:
            reads: list[_Read] = []
            size = 0
            while waiting and len(reads) < QUERY_OPERATIONS and size + len(waiting[0].operation) <= QUERY_BYTES:
                if not (read := waiting.popleft()).agreed.done():
                    reads.append(read)
                    size += len(read.operation)
            if reads:
                self._send(reads, floor=None, failed_attempts=0)

    def _send(self, reads: list[_Read], *, floor: Seq | None, failed_attempts: int) -> None:
        loop = asyncio.get_running_loop()
        now, n = loop.time(), self._quorums.n
        in_turn = [(self._designated + step) % n for step in range(n)]
        connected = [replica for replica in in_turn if self._connections.is_up(replica)]
        if len(connected) < self._quorums.quorum or failed_attempts == ATTEMPTS_MAX:
            self._give_up(reads)
            return
        self._designated = designated = self._not_passed_over(connected, now)[0]  # a quorum is more than f
        nonce = next(self._nonces)
        collector = ReadCollector(self._quorums, len(reads), floor=floor)
        flight = self._flights[nonce] = _Flight(reads, collector, designated, failed_attempts, now)
        operations = tuple([read.operation for read in reads])
        frames = {in_full: encode_frame(Query(nonce, operations, in_full)) for in_full in (False, True)}
        for replica in connected:
            flight.silent.add(replica)
            in_full = sends_in_full(replica, designated=designated, failed_attempts=failed_attempts)
            self._connections.send(replica, frames[in_full])
        self._timer.set(flight.due, loop)

    def _not_passed_over(self, replicas: Iterable[ReplicaId], now: float) -> list[ReplicaId]:
        passed_over = [replica for replica, until in self._passed_over if now < until]
        return [replica for replica in replicas if replica not in passed_over]

    # --- the end of an attempt

    def _advance(self, nonce: int) -> None:
        """End the attempt, unless an answer is still worth waiting for."""
        flight, quorum = self._flights[nonce], self._quorums.quorum
        answers = len(flight.collector)
        loop = asyncio.get_running_loop()
        now = loop.time()
        if not flight.collector.undecided or answers + len(flight.silent) < quorum:
            self._give_up(self._end(nonce).undecided)
        elif answers >= quorum and not self._awaited(flight, now):
            self._ask_again(nonce)
        elif answers == quorum:
            flight.due = min(flight.due, now + max(PATIENCE_MIN_S, now - flight.sent_at))
            self._timer.set(flight.due, loop)

    def _awaited(self, flight: _Flight, now: float) -> Collection[ReplicaId]:
        """In the end all replicas, because a slow replica's answer may be needed to outvote a quick liar."""
        return self._not_passed_over(flight.silent, now) if flight.failed_attempts < CHEAP_ATTEMPTS else flight.silent

    def _ask_again(self, nonce: int) -> None:
        """Send the reads on which the replicas disagree, and those that the answers left out."""
        flight = self._end(nonce)
        is_disputed = flight.collector.is_disputed
        if is_disputed and self._designated == flight.designated:
            self._designated += 1
        if reads := flight.undecided:
            failed_attempts = flight.failed_attempts + 1 if is_disputed else 0
            self._send(reads, floor=flight.collector.floor, failed_attempts=failed_attempts)

    def _end(self, nonce: int) -> _Flight:
        flight = self._flights.pop(nonce)
        self._flush_soon()
        return flight

    def _on_timeout(self) -> None:
        loop = asyncio.get_running_loop()
        now = loop.time()
        if self._earliest_until <= now:
            reads = self._outstanding()
            self._give_up([read for read in reads if read.until <= now])
            self._earliest_until = min([read.until for read in reads if read.until > now], default=math.inf)
        for nonce in [nonce for nonce, flight in self._flights.items() if flight.due <= now]:
            self._on_overdue(nonce, now)
        self._timer.set(min([self._earliest_until, *[flight.due for flight in self._flights.values()]]), loop)

    def _on_overdue(self, nonce: int, now: float) -> None:
        flight = self._flights[nonce]
        if len(flight.collector) < self._quorums.quorum:  # the reads that wait would fare no better
            self._give_up([*self._end(nonce).undecided, *self._waiting])
            self._waiting.clear()
        elif now < flight.sent_at + TIMEOUT_S and any(map(self._connections.is_answering, self._awaited(flight, now))):
            flight.due = now + PATIENCE_MIN_S  # a large result takes time on a slow link
        else:
            late = self._not_passed_over(flight.silent, now)
            self._passed_over.extend([(replica, now + PASSED_OVER_S) for replica in late])
            self._ask_again(nonce)

    def _outstanding(self) -> list[_Read]:
        return [*[read for flight in self._flights.values() for read in flight.undecided], *self._waiting]

    def _give_up(self, reads: Iterable[_Read]) -> None:
        for read in reads:
            if not read.agreed.done():
                read.agreed.set_result(None)
                self.fallbacks += 1
