"""Fast reads: all replicas answer, nothing is ordered, and still the read is linearizable."""

import asyncio
from collections.abc import Iterable
from itertools import count
from typing import Final

from bft.client._ports import Connections
from bft.client.protocol.read_collector import ROUNDS_MAX, Agreed, ReadCollector
from bft.codec import Query, QueryAnswer, encode_frame
from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId

TIMEOUT_MIN_S: Final = 0.1  # after `fast_read_timeout` a read is ordered instead
TIMEOUT_MAX_S: Final = 1.0
_ROUND_TRIPS: Final = 4  # the timeout, in round trips of ordered operations
_PAUSE_S: Final = 0.002  # until replicas that are behind are asked again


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
