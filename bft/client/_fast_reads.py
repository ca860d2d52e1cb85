"""Fast reads: all replicas answer, nothing is ordered, and still the read is linearizable.

Equal results of a quorum are not enough.  Say a key was written and then written back: a replica that executed neither
write agrees with a replica that executed both, and the read misses the completed first write.  So an answer counts only
if the answer's state is at least as new as the states of *some* quorum of replicas.  docs/reads.md has the proof, after
Berger et al., SRDS 2021.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from itertools import count
from typing import Final, NamedTuple

from bft.client._ports import Connections
from bft.codec import Query, QueryAnswer, encode_frame
from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq

ROUNDS_MAX: Final = 4  # queries to each replica for a read
TIMEOUT_MIN_S: Final = 0.1  # after `fast_read_timeout` a read is ordered instead
TIMEOUT_MAX_S: Final = 1.0
_ROUND_TRIPS: Final = 4  # the timeout, in round trips of ordered operations
_PAUSE_S: Final = 0.002  # until replicas that are behind are asked again


class Agreed(NamedTuple):
    """The answer of a quorum, from states at `seq` or later."""

    result: bytes
    seq: Seq


class ReadCollector:
    """The answers to one read, the latest of each replica."""

    def __init__(self, quorums: Quorums) -> None:
        self._quorums = quorums
        self._answers: dict[ReplicaId, tuple[Seq, bytes]] = {}

    def add(self, sender: ReplicaId, seq: Seq, result: bytes) -> Agreed | None:
        """Take an answer that the replica gave after the read began; return the result if a quorum now agrees."""
        self._answers[sender] = seq, result
        floor = self._floor
        if floor is None:
            return None
        recent = [(at, said) for at, said in self._answers.values() if at >= floor]
        said, votes = Counter(said for _, said in recent).most_common(1)[0]
        return Agreed(said, min(at for at, each in recent if each == said)) if votes >= self._quorums.quorum else None

    @property
    def _floor(self) -> Seq | None:
        """The newest state of the least advanced quorum. Faulty replicas cannot raise the floor with high numbers.

        The floor is at least as new as every result that a client knew before the read began (docs/reads.md).
        """
        seqs = sorted([seq for seq, _ in self._answers.values()])
        return seqs[self._quorums.quorum - 1] if len(seqs) >= self._quorums.quorum else None

    @property
    def behind(self) -> list[ReplicaId]:
        """The replicas that answered from too old a state."""
        floor = self._floor
        return [] if floor is None else [replica for replica, (seq, _) in self._answers.items() if seq < floor]

    @property
    def is_split(self) -> bool:
        """Whether all replicas answered, none is behind, and still no quorum agrees."""
        return len(self._answers) == self._quorums.n and not self.behind


class _PendingRead:
    """An outstanding read."""

    __slots__ = ("agreed", "asked", "awaited", "collector", "frame")

    def __init__(self, quorums: Quorums, frame: bytes, agreed: "asyncio.Future[Agreed | None]") -> None:
        self.collector = ReadCollector(quorums)
        self.frame = frame
        self.agreed = agreed
        self.asked = [0] * quorums.n  # questions to each replica
        self.awaited: set[ReplicaId] = set()  # replicas that have not answered the latest question

    @property
    def to_ask_again(self) -> list[ReplicaId]:
        return [at for at in self.collector.behind if at not in self.awaited and self.asked[at] < ROUNDS_MAX]


class FastReader:
    """The fast reads of one client."""

    def __init__(self, quorums: Quorums, connections: Connections, nonces: "count[int]") -> None:
        self._quorums = quorums
        self._connections = connections
        self._nonces = nonces  # shared with the watches, because both get the same type of answer
        self._reads: dict[int, _PendingRead] = {}  # by nonce
        self.accepted = 0
        self.fallbacks = 0  # reads that were ordered instead

    async def read(self, operation: bytes, *, timeout_s: float) -> Agreed | None:
        """The answer of a quorum; None if no quorum agrees in time, and the read must be ordered."""
        nonce = next(self._nonces)
        loop = asyncio.get_running_loop()
        reading = _PendingRead(self._quorums, encode_frame(Query(nonce, operation)), loop.create_future())
        self._reads[nonce] = reading
        try:
            self._ask(reading, range(self._quorums.n))
            async with asyncio.timeout(timeout_s):
                agreed = await reading.agreed
        except TimeoutError:
            agreed = None
        finally:
            del self._reads[nonce]
        if agreed is None:
            self.fallbacks += 1
        else:
            self.accepted += 1
        return agreed

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with other replicas; the outstanding reads are ordered instead."""
        self._quorums = quorums
        for reading in self._reads.values():
            if not reading.agreed.done():
                reading.agreed.set_result(None)

    def on_answer(self, replica: ReplicaId, answer: QueryAnswer) -> None:
        """Take an answer that came on `replica`'s connection, if a read awaits the answer."""
        reading = self._reads.get(answer.nonce)
        if reading is None or reading.agreed.done() or replica not in reading.awaited:
            return
        reading.awaited.remove(replica)
        agreed = reading.collector.add(replica, answer.seq, answer.result)
        if agreed is not None:
            reading.agreed.set_result(agreed)
        elif reading.collector.is_split:
            reading.agreed.set_result(None)
        elif reading.to_ask_again:
            asyncio.get_running_loop().call_later(_PAUSE_S, self._ask_again, reading)

    def _ask_again(self, reading: _PendingRead) -> None:
        if not reading.agreed.done():
            self._ask(reading, reading.to_ask_again)

    def _ask(self, reading: _PendingRead, replicas: Iterable[ReplicaId]) -> None:
        for replica in replicas:
            reading.asked[replica] += 1
            reading.awaited.add(replica)
            self._connections.send(replica, reading.frame)


def fast_read_timeout(round_trip_s: float | None) -> float:
    """Seconds to wait until a quorum agrees."""
    expected = TIMEOUT_MIN_S if round_trip_s is None else _ROUND_TRIPS * round_trip_s
    return min(max(expected, TIMEOUT_MIN_S), TIMEOUT_MAX_S)
