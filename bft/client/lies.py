"""Records the lies that this process has detected, so that each one reaches the log and the metrics.

A *lie* is an answer that a correct replica with an intact disk never gives. Silence, a refusal and an old state are not
lies. Like the log, the record belongs to the process, and so outlives its connections.
"""

import _thread
import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.net.forks import unpatched
from bft.protocol.messages import ReplicaId

REPEAT_S: Final = 600.0  # a liar must not be able to flood the log or keep the disk busy
CLUSTER: Final = "the cluster"  # the source of a lie that requires more than f replicas
_log: Final = logging.getLogger("bft.client")


class LieKind(StrEnum):
    """The values of the metric's label `kind`."""

    STATE = "state"
    JOURNAL = "journal"
    PROOF = "proof"
    REPLY = "reply"
    EVENT = "event"
    WITNESS = "witness"
    TWO_HISTORIES = "two_histories"
    ROLLBACK = "rollback"


_FORGED: Final = "so it is faulty or its disk is damaged: run `bft doctor`, and repair or replace it"
_CONTRADICTED: Final = "so it is faulty or the service is not deterministic: run `bft doctor`"
_TEXTS: Final = {
    LieKind.STATE: f"sent blocks of the state that fail verification, {_FORGED}",
    LieKind.JOURNAL: f"sent entries, records or hashes that are not in the signed journal, {_FORGED}",
    LieKind.PROOF: f"sent a checkpoint, a state proof or a receipt that fails verification, {_FORGED}",
    LieKind.REPLY: f"sent a result that f + 1 replicas contradict, {_CONTRADICTED}",
    LieKind.EVENT: f"sent an event that f + 1 replicas contradict, {_CONTRADICTED}",
    LieKind.WITNESS: "reports a fork of the cluster's history: tell all members",
    LieKind.TWO_HISTORIES: "has signed two histories: tell all members",
    LieKind.ROLLBACK: "has lost writes that it had acknowledged: tell all members",
}


class Lie(NamedTuple):
    """A kind of lie, and the replica that told it or the witness that reported it."""

    kind: str
    source: str


class LieRecord:
    """The time of the latest report of each lie. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = unpatched(_thread, "allocate_lock")()
        self._times: dict[Lie, float] = {}
        self.listeners: Final[list[Callable[[], None]]] = []  # called after each change; they must not raise

    def times(self) -> dict[Lie, float]:
        """Return when each lie was last reported, in seconds since 1970."""
        with self._lock:
            return dict(self._times)

    def report(self, kind: LieKind, source: str) -> None:
        """Record and log a lie, unless the same one was reported within `REPEAT_S`."""
        lie = Lie(kind.value, source)
        with self._lock:
            now = time.time()
            if lie in self._times and abs(now - self._times[lie]) < REPEAT_S:
                return
            self._times[lie] = now
        for listener in self.listeners:
            listener()
        _log.warning("%s %s", source, _TEXTS[kind])

    def accuse(self, kind: LieKind, config: ClusterConfig, replica: ReplicaId) -> None:
        """Report a lie by a replica of this epoch."""
        self.report(kind, f"replica {replica} of epoch {config.epoch} ({config.replicas[replica].member})")

    def clear(self) -> None:
        """Forget all lies."""
        with self._lock:
            self._times.clear()


LIES: Final = LieRecord()


@contextmanager
def expecting_lies(replicas: Iterable[ReplicaId]) -> Iterator[None]:
    """Give no advice about these replicas during the block, because they were told to lie."""
    sources = tuple([f"replica {replica} of epoch " for replica in replicas])

    def is_news(record: logging.LogRecord) -> bool:
        return not record.getMessage().startswith(sources)

    _log.addFilter(is_news)
    try:
        yield
    finally:
        _log.removeFilter(is_news)
