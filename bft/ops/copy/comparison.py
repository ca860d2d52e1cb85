"""Compares the rows in a database with a certified state, one range of keys at a time."""

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from bft.ops.copy.tables import ID_BYTES_MAX, SET_ASIDE, SourceTable, rows_of
from bft.ops.sql.database import Database, Row, SqlTable
from bft.state.snapshot import Snapshot

_RANGE_ROWS: Final = 2000


class KeyRange(NamedTuple):
    """The keys of one table with start <= key < end.  An id sorts on the same side of each bound as its key."""

    start: bytes
    end: bytes | None  # None for the table's last range
    keys: list[bytes]  # in the tree


def range_from(table: SourceTable, state: Snapshot, start: bytes) -> KeyRange:
    """Return the next range of a table.  The first one starts at the table's prefix."""
    keys: list[bytes] = []
    for leaf, places in state.runs(start, table.end):
        for at in places:
            key = leaf.keys[at]
            if len(keys) >= _RANGE_ROWS and key[:ID_BYTES_MAX] != keys[-1][:ID_BYTES_MAX]:
                return KeyRange(start, key[:ID_BYTES_MAX], keys)
            keys.append(key)
    return KeyRange(start, None, keys)


def id_ranges(table: SourceTable, keys: KeyRange) -> Iterator[tuple[SqlTable, bytes, bytes | None]]:
    """Yield the two SQL tables that have rows for these keys, each with the range of their ids."""
    skipped = len(table.prefix)
    yield table.sql, keys.start[skipped:], None if keys.end is None else keys.end[skipped:]
    yield SET_ASIDE, keys.start, keys.end or table.end


def differences_in(database: Database, table: SourceTable, state: Snapshot, keys: KeyRange) -> Counter[str]:
    """Count the rows that are "missing", "extra" or "changed".  Call this within a transaction."""
    set_aside: list[Row] = []
    expected = rows_of(table, state, keys.keys, set_aside), set_aside
    counts: Counter[str] = Counter()
    for (sql, start, end), rows in zip(id_ranges(table, keys), expected, strict=True):
        stored = database.keys_between(sql, start, end)
        total, unequal = database.compare(sql, rows)
        missing = len(set(unequal) - set(stored))
        counts += Counter(missing=missing, changed=len(unequal) - missing, extra=len(stored) - (total - missing))
    state.blocks.clear_cache()
    return counts


def described(table: SourceTable, counts: Counter[str]) -> str:
    """Return words such as "3 missing and 1 extra rows in orders"."""
    parts = [f"{counts[kind]:,} {kind}" for kind in ("missing", "extra", "changed") if counts[kind]]
    return f"{' and '.join(parts)} rows in {table.sql.name}"
