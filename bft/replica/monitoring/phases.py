"""Measuring how long batches take from one phase to the next.

Only one batch is timed at a time, and at most twenty per second.  Timing every batch would add 1% to the cost of a
single operation.
"""

import time
from collections import deque
from enum import IntEnum
from typing import Final

from bft.consensus.effects import Accepted, AcceptedAgain, Committed, Prepared, Record
from bft.protocol.messages import Seq

TIMED_EVERY_NS: Final = 50_000_000
_LATEST: Final = 100


class Phase(IntEnum):
    """The phases of a batch, in order."""

    PRE_PREPARED = 0  # proposed here, or the primary's proposal accepted
    PREPARED = 1
    COMMITTED = 2
    EXECUTED = 3
    REPLIED = 4  # the records are on disk, and the replies are handed to the connections


class Phases:
    """The monotonic times at which recently sampled batches passed each phase."""

    def __init__(self) -> None:
        self.timed: Seq = 0  # the batch that is being timed; 0: none
        self._stamps_ns: list[int] = []  # that batch's timestamps, by phase
        self._next_ns = 0  # the earliest time at which the next batch may be sampled
        self._latest: deque[list[int]] = deque(maxlen=_LATEST)

    def saw(self, record: Record) -> None:
        """Note the phase that a record marks.  Call this just before the record is written."""
        if not self.timed and time.monotonic_ns() < self._next_ns:
            return
        match record:
            case Accepted() | AcceptedAgain():
                seq = record.header.message.seq
                now_ns = time.monotonic_ns()
                if seq <= self.timed or not self.timed:  # a new view restarts a batch
                    self.timed = seq
                    self._stamps_ns = [now_ns]
                    self._next_ns = now_ns + TIMED_EVERY_NS
            case Prepared(commit=commit):
                self.passed(commit.message.seq, Phase.PREPARED)
            case Committed(commits):
                self.passed(commits[0].message.seq, Phase.COMMITTED)

    def passed(self, seq: Seq, phase: Phase) -> None:
        """Note that batch `seq` has passed `phase`, along with any phases that it skipped, as a fetched batch does."""
        if not self.timed:
            return
        if seq == self.timed or (phase is Phase.REPLIED and seq > self.timed and len(self._stamps_ns) == phase):
            self._stamps_ns += [time.monotonic_ns()] * (phase + 1 - len(self._stamps_ns))
            if phase is Phase.REPLIED:
                self._latest.append(self._stamps_ns)
        if phase is Phase.REPLIED and seq >= self.timed:  # state transfer may have skipped the timed batch
            self.timed = 0

    def medians_us(self) -> dict[str, int]:
        """Return the median microseconds from each phase to the next, or {} until a sampled batch is answered."""
        middle = (len(self._latest) - 1) // 2  # importing `statistics` would cost each replica half a megabyte
        return {
            phase.name.lower(): sorted([stamps[phase] - stamps[phase - 1] for stamps in self._latest])[middle] // 1000
            for phase in Phase
            if phase and self._latest
        }
