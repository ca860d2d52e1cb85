"""When the latest batches passed each phase.  A benchmark combines these times with its clients' clocks.

The times are of CLOCK_MONOTONIC, which all processes of a machine share.  Those of two machines cannot be compared.
"""

import time
from collections import OrderedDict
from enum import IntEnum
from itertools import islice
from typing import Any, Final

from bft.core.effects import Accepted, Committed, Prepared, Record

KEPT: Final = 4096  # batches: about a megabyte
_LATEST: Final = 100


class Phase(IntEnum):
    """The phases of a batch, in order."""

    PRE_PREPARED = 0  # proposed here, or the primary's proposal accepted
    PREPARED = 1
    COMMITTED = 2
    EXECUTED = 3
    REPLIED = 4  # its records are on disk, its replies handed to the links


_PHASES: Final = len(Phase)


class Phases:
    """The times of each batch.  Marking one costs a dictionary access and a look at the clock."""

    def __init__(self) -> None:
        self._stamps: OrderedDict[int, list[int]] = OrderedDict()  # by sequence number, oldest first
        self._proposed: dict[int, bytes] = {}  # the digest of the batch that the stamps are of, by sequence number

    def saw(self, record: Record) -> None:
        """A record is about to be written."""
        if type(record) is Accepted:
            header = record.proposal.header.message
            stamps = self._stamps.get(header.seq)
            if stamps and not stamps[Phase.EXECUTED] and self._proposed.get(header.seq) != header.digest:
                del self._stamps[header.seq]  # of a batch that a view change replaced
            self.passed(header.seq, Phase.PRE_PREPARED)
            self._proposed[header.seq] = header.digest
        elif type(record) is Prepared:
            self.passed(record.commit.message.seq, Phase.PREPARED)
        elif type(record) is Committed:
            self.passed(record.commits[0].message.seq, Phase.COMMITTED)

    def passed(self, seq: int, phase: Phase) -> None:
        """The batch passes this phase now, and with it all earlier ones that it skipped, as a fetched batch does.

        Only the first time counts: in a later view a batch may pass a phase again.
        """
        stamps = self._stamps.get(seq)
        if stamps is None:
            stamps = self._stamps[seq] = [0] * _PHASES
            if len(self._stamps) > KEPT:
                oldest, _ = self._stamps.popitem(last=False)
                self._proposed.pop(oldest, None)
        if not stamps[phase]:
            stamps[phase] = now_ns = time.monotonic_ns()
            earlier = phase - 1
            while earlier >= 0 and not stamps[earlier]:
                stamps[earlier] = now_ns
                earlier -= 1

    def medians_us(self) -> dict[str, int]:
        """The median time from each phase to the next, of the latest answered batches; {} without any."""
        latest = [stamps for stamps in islice(reversed(self._stamps.values()), _LATEST) if stamps[Phase.REPLIED]]
        if not latest:
            return {}
        middle = (len(latest) - 1) // 2  # to import `statistics` would cost each replica half a megabyte
        return {
            phase.name.lower(): sorted([stamps[phase] - stamps[phase - 1] for stamps in latest])[middle] // 1000
            for phase in Phase
            if phase
        }

    def document(self) -> dict[str, Any]:
        """For `/phases`: nanoseconds, 0 where a phase was not seen."""
        return {
            "phases": [phase.name.lower() for phase in Phase],
            "batches": {str(seq): stamps for seq, stamps in self._stamps.items()},
        }
