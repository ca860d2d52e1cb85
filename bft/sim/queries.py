"""Reads without ordering, as the SDK sends them (docs/reads.md); the results become part of the history.

The reads have their own random generator and change no replica, so a run has the same trace with and without reads.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from bft.client.protocol.read_collector import ROUNDS_MAX, ReadCollector
from bft.core.quorum import Quorums
from bft.protocol.messages import ClientKey, ReplicaId, Seq
from bft.service.results import Ok, decode_result
from bft.sim.history import Operation, RangeAction, decoded, encoded
from bft.sim.hosts import Host
from bft.sim.options import SimOptions
from bft.sim.scheduler import Scheduler

_ALL_KEYS = RangeAction(b"key-", b"key-~")  # so that a read shows any write that it misses
_OPERATION = encoded(_ALL_KEYS)


@dataclass(slots=True)
class _Read:
    client: ClientKey
    invoked_ns: int
    collector: ReadCollector
    asked: Counter[ReplicaId] = field(default_factory=Counter)
    is_done: bool = False


class Readers:
    """The queries of all correct clients.  A read on which no quorum agrees has no result."""

    def __init__(self, options: SimOptions, scheduler: Scheduler, hosts: Sequence[Host]) -> None:
        self.history: list[Operation] = []
        self._options = options
        self._scheduler = scheduler
        self._hosts = hosts
        self._random = random.Random(f"queries {options.seed}")

    def after_result(self, client: ClientKey) -> None:
        """The client has a result, and reads at once, or during a view change that may follow."""
        pause_ns = self._random.choice((1, self._random.randrange(2 * self._options.request_timeout_ns)))
        self._scheduler.after(pause_ns, self._read, client)

    def _read(self, client: ClientKey) -> None:
        read = _Read(client, self._scheduler.now_ns, ReadCollector(Quorums.of(self._options.n)))
        for replica in range(self._options.n):
            self._ask(read, replica)

    def _delay_ns(self) -> int:
        return int(self._options.delay_ns * self._random.expovariate(1))

    def _ask(self, read: _Read, replica: ReplicaId) -> None:
        read.asked[replica] += 1
        self._scheduler.after(self._delay_ns(), self._arrive, read, self._hosts[replica])

    def _arrive(self, read: _Read, host: Host) -> None:
        """A Byzantine replica backs the correct replica that is furthest behind, which is the most dangerous lie."""
        send = partial(self._send_answer, read, host.id)
        if host.correct:
            host.query(_OPERATION, read.client, send)
        elif host.up and (correct := [other for other in self._hosts if other.correct and other.up]):
            send(*min(correct, key=lambda other: other.executor.last_executed).read(_OPERATION, read.client))

    def _send_answer(self, read: _Read, replica: ReplicaId, seq: Seq, result: bytes) -> None:
        self._scheduler.after(self._delay_ns(), self._on_answer, read, replica, seq, result)

    def _on_answer(self, read: _Read, replica: ReplicaId, seq: Seq, result: bytes) -> None:
        if read.is_done:
            return
        agreed = read.collector.add(replica, seq, result)
        if agreed is None:
            for behind in read.collector.behind:
                if read.asked[behind] < ROUNDS_MAX:
                    self._ask(read, behind)
            return
        read.is_done = True
        answer = decode_result(agreed.result)
        if isinstance(answer, Ok):  # otherwise the client may not read the keys
            observed, _ = decoded(_ALL_KEYS, answer.value)
            self.history.append(Operation("reader", _ALL_KEYS, read.invoked_ns, self._scheduler.now_ns, observed))
