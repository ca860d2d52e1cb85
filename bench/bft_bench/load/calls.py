"""The records of all calls of a run, from which every figure about throughput and latency is derived.

In calls.csv.gz, times are negative during the warm-up, and `queued` means that a call waited for `--concurrency`.  The
outcome is ok, refused or failed.  One `--timeout` after the end, the remaining calls become unfinished or unsent.
"""

import csv
import gzip
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, Self

import numpy as np
from numpy.typing import NDArray

from bft_bench.load.record_writer import Kind, Outcome

type Numbers = NDArray[np.float64]

_TIMES: Final = ("due_s", "sent_s", "ended_s")
_OTHERS: Final = [("client", "<u2"), ("queued", "?"), ("kind", "<u2")]
_WRITTEN: Final = np.dtype([*[(name, "<i8") for name in _TIMES], *_OTHERS])  # by `RecordWriter`, in nanoseconds
_ROW: Final = np.dtype([*[(name, "<f8") for name in _TIMES], *_OTHERS])
_COLUMNS: Final = (*_TIMES, "client", "queued", "operation", "outcome", "error")
_CHUNK_ROWS: Final = 65_536


class Calls:
    """Calls in the order in which they were due.  Times are in seconds from the start of the measurement."""

    def __init__(self, rows: NDArray[Any], kinds: Sequence[Kind]) -> None:
        self._rows = rows
        self._kinds = kinds
        self.due_s: Numbers = rows["due_s"]
        self.sent_s: Numbers = rows["sent_s"]
        self.ended_s: Numbers = rows["ended_s"]
        self.was_queued: NDArray[np.bool_] = rows["queued"]  # because too many calls were in flight
        is_success = np.array([outcome == Outcome.OK for _, outcome, _ in kinds], dtype=bool)
        self.is_ok: NDArray[np.bool_] = is_success[rows["kind"]]

    @classmethod
    def of_generators(cls, parts: Iterable[tuple[bytes, Iterable[Kind]]], origin_ns: int) -> Self:
        """Merge the files and kinds of several `RecordWriter` objects."""
        kinds: list[Kind] = []
        tables = []
        for content, own_kinds in parts:
            written = np.frombuffer(content, _WRITTEN)
            table = written.astype(_ROW)
            for name in _TIMES:
                table[name] = (written[name] - origin_ns) / 1e9
            table["kind"] += len(kinds)
            kinds.extend(own_kinds)
            tables.append(table)
        rows = np.concatenate(tables)
        return cls(rows[np.argsort(rows["due_s"])], kinds)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a file that `save` has written.  Raises OSError, EOFError or ValueError."""
        kinds: dict[Kind, int] = {}

        def rows(lines: Iterator[list[str]]) -> Iterator[tuple[float, ...]]:
            for due, sent, ended, client, queued, operation, outcome, error in lines:
                kind = kinds.setdefault((operation, outcome, error), len(kinds))
                yield float(due), float(sent), float(ended), int(client), queued == "True", kind

        with gzip.open(path, "rt", newline="", encoding="utf-8") as file:
            lines = csv.reader(file)
            if tuple(next(lines, ())) != _COLUMNS:
                raise ValueError(f"expected the columns {', '.join(_COLUMNS)}")
            return cls(np.fromiter(rows(lines), _ROW), list(kinds))

    def save(self, path: Path) -> None:
        """Write the records as compressed CSV, without losing precision."""
        with gzip.open(path, "wt", compresslevel=1, newline="", encoding="utf-8") as file:
            # Readers guess the quoting from the first rows, in which no error may need quotes.
            writer = csv.writer(file, quoting=csv.QUOTE_NONNUMERIC)
            writer.writerow(_COLUMNS)
            for first in range(0, len(self), _CHUNK_ROWS):
                chunk = self._rows[first : first + _CHUNK_ROWS].tolist()
                writer.writerows((*fields, *self._kinds[kind]) for *fields, kind in chunk)

    def __len__(self) -> int:
        return len(self._rows)

    def where(self, is_selected: NDArray[np.bool_]) -> Calls:
        return Calls(self._rows[is_selected], self._kinds)

    def in_flight_between(self, begin_s: float, end_s: float) -> Calls:
        """Return the calls that were due or in flight at any time in this period."""
        return self.where((self.ended_s >= begin_s) & (self.due_s < end_s))

    def succeeded_between(self, begin_s: float, end_s: float) -> Calls:
        return self.where(self.is_ok & (self.ended_s >= begin_s) & (self.ended_s < end_s))

    @property
    def elapsed_ms(self) -> Numbers:
        """For each call, the time from when it was due until it ended."""
        return (self.ended_s - self.due_s) * 1000

    @property
    def latency_ms(self) -> Numbers:
        """Like `elapsed_ms`, but an unsuccessful call counts as at least as slow as the slowest successful one.

        Otherwise a system could improve its percentiles by failing quickly.
        """
        elapsed_ms = self.elapsed_ms
        slowest_ms = elapsed_ms[self.is_ok].max(initial=0.0)
        return np.where(self.is_ok, elapsed_ms, np.maximum(elapsed_ms, slowest_ms))

    @property
    def outcomes(self) -> Counter[str]:
        """The number of calls with each outcome."""
        found: Counter[str] = Counter()
        for (_, outcome, _), count in self._counts():
            found[outcome] += count
        return found

    @property
    def errors(self) -> Counter[str]:
        """The number of unsuccessful calls with each error."""
        found: Counter[str] = Counter()
        for (_, outcome, error), count in self._counts():
            if outcome != Outcome.OK:
                found[error] += count
        return found

    def _counts(self) -> Iterator[tuple[Kind, int]]:
        for number, count in zip(*np.unique(self._rows["kind"], return_counts=True), strict=True):
            yield self._kinds[number], int(count)
