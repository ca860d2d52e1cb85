"""Record the operations of a run, and check that they are linearizable.

All tasks write and read the same keys, and every written value is unique.  Lost writes, duplicated writes and stale
reads can therefore all be detected without trusting anything that the system under test reports.
"""

from collections.abc import Iterable
from typing import Any, Final, TypeAlias

from bft.sim.linearizability.checks import CheckResult, check
from bft.sim.linearizability.history import GetAction, PutAction, RecordedCall

OPERATIONS_MAX: Final = 100_000  # the number that are checked, which takes a few seconds on one core

# key, client, name of the write (None: a read), of the write that was read, invoked, returned (None: unknown outcome)
Row: TypeAlias = tuple[int, int, str | None, str | None, int, int | None]


def value_of(name: str, size: int) -> bytes:
    """Return the value to write: the write's name, padded to `size` bytes."""
    return name.encode().ljust(size, b".")


def name_of(value: bytes | None, size: int) -> str | None:
    """Return the name of the write that produced `value`.  A corrupted value is returned whole, matching no write."""
    if value is None:
        return None
    stripped = value.rstrip(b".")
    if stripped.ljust(size, b".") == value:
        return stripped.decode(errors="replace")
    return value.decode(errors="replace")


class OperationLog:
    """A bounded log of the operations performed by one load process.

    Whenever the log grows too large, the upper half of the keys is dropped.  A long run is therefore checked on a
    subset of the keys, but with the complete history of each key in that subset.  If a single key is too much, the log
    ends at `until_ns`.
    """

    def __init__(self, keys: int, operations_max: int) -> None:
        self.keys = keys  # keys with a lower number are checked
        self.until_ns: int | None = None  # the log contains the operations that were invoked up to then
        self.rows: list[Row] = []
        self._operations_max = operations_max

    def add(self, row: Row) -> None:
        if row[0] >= self.keys:
            return
        if self.until_ns is not None:
            if row[4] <= self.until_ns:
                self.rows.append(row)
            return
        self.rows.append(row)
        if len(self.rows) <= self._operations_max:
            return
        if self.keys == 1:
            self.until_ns = row[4]
        else:
            self.keys //= 2
            self.rows = [kept for kept in self.rows if kept[0] < self.keys]


def beginning_of(rows: Iterable[Row], until_ns: int) -> list[Row]:
    """Return the history up to a moment: the reads that had returned, and every write that they could have seen."""
    kept = []
    for row in rows:
        _, _, written, _, invoked_ns, returned_ns = row
        decisive_ns = returned_ns if written is None else invoked_ns
        if decisive_ns is not None and decisive_ns <= until_ns:
            kept.append(row)
    return kept


def judge(rows: Iterable[Row]) -> CheckResult:
    """Check whether some order of the operations explains every result and is consistent with real time."""
    return check(map(_operation, rows))


def _operation(row: Any) -> RecordedCall:
    key, client, written, found, invoked_ns, returned_ns = row
    name = b"%d" % key
    action = GetAction(name) if written is None else PutAction(name, written.encode())
    return RecordedCall(f"client {client}", action, invoked_ns, returned_ns, None if found is None else found.encode())
