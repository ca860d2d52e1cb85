"""The progress of a table's migration, stored under `$migrations/TABLE`."""

from typing import Final, NamedTuple

from bft.protocol.contract.stores import ReadStore, ReadWriteStore
from bft.protocol.messagepack import pack_strict, typed_reader
from bft.protocol.rules.limits import MIGRATION_ROWS_MAX, SET_ASIDE_LISTED_MAX

_PREFIX: Final = b"$migrations/"
_SET_ASIDE: Final = b"$set-aside/"


class Progress(NamedTuple):
    """The state of a table's migration.  If none is stored, all of the table's rows belong to the first generation."""

    complete: int = 1  # every row that was not set aside has been converted for this version
    target: int = 1  # the version for which the latest pass over the table converts
    start: bytes = b""  # the key at which the pass continues, without the table's name
    rows: int = 0  # the number of rows that the pass has visited
    duplicates: int = 0  # rows that it added to a unique index although another row had the same value
    slice_rows: int = MIGRATION_ROWS_MAX  # reduced after a failure, in order to isolate the failing row
    failures: int = 0  # consecutive failures of the row at `start`
    retry_ns: int = 0  # when to try again, on the agreed clock
    set_aside: int = 0  # the number of rows that the pass could not convert; stored only if there are any


_read: Final = typed_reader(Progress)
_read_keys: Final = typed_reader(list[bytes])


def progress_of(store: ReadStore, table: str) -> Progress:
    """Read the progress of a table's migration from the store."""
    record = store.get(_PREFIX + table.encode())
    return Progress() if record is None else _read(record)


def note_progress(store: ReadWriteStore, table: str, progress: Progress) -> None:
    """Write the progress of a table's migration to the store."""
    store.put(_PREFIX + table.encode(), pack_strict(progress if progress.set_aside else progress[:-1]))


def keys_set_aside(store: ReadStore, table: str, progress: Progress) -> list[bytes]:
    """Return the keys of the first rows that the latest pass has set aside, without the table's name."""
    record = store.get(_SET_ASIDE + table.encode()) if progress.set_aside else None
    return [] if record is None else _read_keys(record)


def list_as_set_aside(store: ReadWriteStore, table: str, progress: Progress, key: bytes) -> None:
    """Add a key to `keys_set_aside`, unless that list is full.  `progress` does not count the row yet."""
    if progress.set_aside < SET_ASIDE_LISTED_MAX:
        store.put(_SET_ASIDE + table.encode(), pack_strict([*keys_set_aside(store, table, progress), key]))
