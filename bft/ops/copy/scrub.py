"""Keeps comparing a copy with its certified state and repairing it, in a bounded share of the copier's time."""

import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from bft.ops.copy.comparison import described
from bft.ops.copy.writer import Copied, CopyWriter
from bft.ops.progress import Report

_SHARE: Final = 0.1
_SLICE_S: Final = 0.2  # a tenth of the pause between two polls


class Scrub:
    """One pass after another over all tables.  A pass continues across updates, always against the copied state."""

    def __init__(
        self, interval_s: float, report: Report, progress: Report, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._interval_s: Final = interval_s
        self._report: Final = report
        self._progress: Final = progress
        self._clock: Final = clock
        self._position = b""  # the key in the tree at which the current pass continues
        self._pass_began = self._due = clock()
        self._counts: Counter[str] = Counter()  # in the current table
        self._has_completed = False
        self.repaired = 0  #: rows

    def run_if_due(self, writer: CopyWriter) -> None:
        """Do the whole first pass, or a slice of a later one.  Raises the same errors as `CopyWriter.write`."""
        began = self._clock()
        copied = writer.copied
        if copied is None or began < self._due:
            return
        if not self._position:
            self._pass_began = began
        is_first = not self._has_completed
        is_left = True
        while is_left and (is_first or self._clock() < began + _SLICE_S):
            is_left = self._step(writer, copied)
        self._due = began + (self._clock() - began) / _SHARE
        if not is_left:
            self._has_completed = True
            self._position = b""
            self._due = max(self._due, self._pass_began + self._interval_s)

    def _step(self, writer: CopyWriter, copied: Copied) -> bool:
        """Repair the next range of keys.  Return False if there was none."""
        skipped = () if self._has_completed else copied.loaded
        left = [each for each in copied.tables if self._position < each.end and each.sql.name not in skipped]
        if not left:
            return False
        table = min(left, key=lambda each: each.prefix)
        if not self._has_completed:
            self._progress(f"comparing {table.sql.name} with the certified state")
        end, counts = writer.repair(copied, table, max(self._position, table.prefix))
        self._position = end or table.end
        self._counts += counts
        self.repaired += counts.total()
        if end is None and self._counts:
            self._report(f"repaired {described(table, self._counts)}: another program has changed the copy")
            self._counts.clear()
        return True
