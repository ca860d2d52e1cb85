"""Checks that one order of all operations explains every answer.

A store's revisions claim that order, so that even millions of operations can be checked by sorting.  Only the keys at
which a read found a write without a known revision need the simulator's search.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, Self

import numpy as np
from numpy.typing import NDArray

from bft.kv import Entry
from bft.sim.linearizability.checks import Judgement, check
from bft.sim.linearizability.history import GetAction, PutAction, RecordedCall
from bft_bench.load.operations import ABSENT, NO_REVISION, Fate

type Operations = NDArray[Any]

SEARCHED_MAX: Final = 100_000  # operations, which takes a few seconds on one core
_OPERATION: Final = np.dtype(  # as `operations.OPERATION` packs it
    [
        ("key", "<i4"),
        ("is_put", "?"),
        ("fate", "u1"),
        *[(name, "<i8") for name in ("number", "revision", "invoked_ns", "returned_ns")],
    ]
)
_WITHOUT_EFFECT: Final = (Fate.NOT_EXECUTED, Fate.REFUSED)


class Contradiction(Exception):
    """Raised when the answers cannot all be true.  The message shows why."""


class History:
    """All operations of a run."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        puts = operations[operations["is_put"]]
        self._puts = puts[np.argsort(puts["number"])]
        self._reads = operations[~operations["is_put"] & (operations["fate"] == Fate.DONE)]

    @classmethod
    def of(cls, parts: Iterable[bytes]) -> Self:
        """Merge what the load processes have written."""
        return cls(np.frombuffer(b"".join(parts), _OPERATION))

    def extended(self, part: bytes) -> Self:
        return self.of([self._operations.tobytes(), part])

    def __len__(self) -> int:
        return len(self._operations)

    def count(self, *fates: Fate) -> int:
        return int(np.isin(self._operations["fate"], fates).sum())

    @property
    def keys(self) -> list[int]:
        return [int(key) for key in np.unique(self._operations["key"])]

    def check(self) -> str:
        """Return what could not be checked, or "".  Raises Contradiction."""
        sources = self._sources()
        written = self._puts[self._puts["revision"] != NO_REVISION]
        self._check_revisions(written)
        is_placed = (sources["revision"] != NO_REVISION) | (self._reads["number"] == ABSENT)
        reads = self._reads[is_placed]
        reads["revision"] = sources["revision"][is_placed]
        placed = np.concatenate((written, reads))
        _check_real_time(placed, placed["key"])
        unplaced = self._puts[np.isin(self._puts["fate"], (Fate.DONE, Fate.RESULT_LOST))]
        unplaced = unplaced[unplaced["revision"] == NO_REVISION]
        return self._search(np.union1d(self._reads["key"][~is_placed], unplaced["key"]))

    def _sources(self) -> Operations:
        """Return the put that each read has found, with zeros where it found none."""
        reads = self._reads
        puts = np.concatenate((self._puts, np.zeros(1, _OPERATION)))
        places = np.searchsorted(self._puts["number"], reads["number"])
        sources = puts[np.where(reads["number"] == ABSENT, len(self._puts), places)]
        is_written = (sources["number"] == reads["number"]) & (sources["key"] == reads["key"])
        for read in reads[~is_written & (reads["number"] != ABSENT)][:1]:
            raise Contradiction(f"a read of key {read['key']} found a value that nobody has written there")
        for read in reads[np.isin(sources["fate"], _WITHOUT_EFFECT)][:1]:
            raise Contradiction(f"{_described(read)}, although that was reported as not executed")
        return np.asarray(sources)

    @staticmethod
    def _check_revisions(written: Operations) -> None:
        ordered = written[np.argsort(written["revision"])]
        for at in np.flatnonzero(np.diff(ordered["revision"]) == 0)[:1]:
            raise Contradiction(f"{_described(ordered[at])}, and also {_described(ordered[at + 1])}")
        _check_real_time(written, np.zeros(len(written), np.int64))

    def _search(self, keys: Operations) -> str:
        """Search for an order at as many of these keys as possible, and return what remains unchecked."""
        effective = self._puts[~np.isin(self._puts["fate"], _WITHOUT_EFFECT)]
        wanted = np.concatenate((effective, self._reads))
        wanted = wanted[np.isin(wanted["key"], keys)]
        searched = wanted
        if len(wanted) > SEARCHED_MAX:
            searched = wanted[wanted["key"] < np.sort(wanted["key"])[SEARCHED_MAX]]
        if len(wanted) and not len(searched):  # take the reads up to a moment, and every write that they could see
            decisive_ns = np.where(wanted["is_put"], wanted["invoked_ns"], wanted["returned_ns"])
            searched = wanted[decisive_ns < np.sort(decisive_ns)[SEARCHED_MAX]]
        result = check(_recorded_calls(searched))
        if result.judgement is Judgement.NOT_LINEARIZABLE:
            raise Contradiction(str(result))
        if result.judgement is Judgement.NO_VERDICT:
            return "too many operations on one key overlap to search all their orders; use more --keys"
        if len(searched) < len(wanted):
            return f"only {len(searched):,} of the {len(wanted):,} operations that no revision orders were searched"
        return ""

    def check_entries(self, entries: Iterable[tuple[int, int, Entry]]) -> None:
        """Compare each key's final entry, given with the number of its write, with the puts.  Raises Contradiction."""
        puts = self._puts
        size = int(self._operations["key"].max(initial=0)) + 1
        fewest = np.bincount(puts["key"][np.isin(puts["fate"], (Fate.DONE, Fate.RESULT_LOST))], minlength=size)
        most = np.bincount(puts["key"][~np.isin(puts["fate"], _WITHOUT_EFFECT)], minlength=size)
        numbers = puts["number"].copy()  # contiguous, so that a search does not copy them
        for key, number, entry in entries:
            if not (0 <= key < size and fewest[key] <= entry.version <= most[key]):
                raise Contradiction(f"key {key} was written {entry.version} times, which the clients' answers exclude")
            for put in puts[np.searchsorted(numbers, number) :][:1]:
                if put["number"] == number and put["revision"] not in (NO_REVISION, entry.mod_revision):
                    raise Contradiction(f"{_described(put)}, but the store has it at revision {entry.mod_revision}")


def _check_real_time(operations: Operations, groups: Operations) -> None:
    """Check that no operation is ordered before one of its group that had returned when it began.

    A read is ordered directly after the put with its revision.
    """
    count = len(operations)
    _, ranks = np.unique(operations["revision"], return_inverse=True)
    places = groups.astype(np.int64) * count + ranks  # so that no place exceeds those of a later group
    times_ns = np.concatenate((operations["invoked_ns"], operations["returned_ns"]))
    events = np.lexsort((times_ns, np.tile(groups, 2)))  # stable, so equal times imply no order
    has_returned = events >= count
    owners = events % max(1, count)
    reached = np.maximum.accumulate(np.where(has_returned, places[owners], -1))
    is_overtaken = (reached > places[owners]) | ((reached == places[owners]) & operations["is_put"][owners])
    for at in np.flatnonzero(is_overtaken & ~has_returned)[:1]:
        earlier = operations[owners[np.argmax(reached == reached[at])]]
        raise Contradiction(f"{_described(earlier)}, and afterwards {_described(operations[owners[at]])}")


def _described(operation: Any) -> str:
    revision = f" at revision {operation['revision']}" if operation["revision"] else ""
    if operation["is_put"]:
        return f"put {operation['number']} wrote key {operation['key']}{revision}"
    found = "nothing" if operation["number"] == ABSENT else f"put {operation['number']}{revision}"
    return f"a read of key {operation['key']} found {found}"


def _recorded_calls(operations: Operations) -> Iterator[RecordedCall]:
    for key, is_put, fate, number, _, invoked_ns, returned_ns in operations.tolist():
        name = b"%d" % key
        value = None if number == ABSENT else b"%d" % number
        if is_put:
            yield RecordedCall("writer", PutAction(name, value or b""), invoked_ns, None if fate else returned_ns)
        else:
            yield RecordedCall("reader", GetAction(name), invoked_ns, returned_ns, value)
