"""FROZEN: the progress of a table's migration, stored under `$migrations/TABLE`."""

from typing import Final, NamedTuple

from bft.messagepack import pack_strict, typed_reader
from bft.rules.limits import MIGRATION_ROWS_MAX
from bft.service.state_machine import ReadStore, ReadWriteStore

_PREFIX: Final = b"$migrations/"


class Progress(NamedTuple):
    """The state of a table's migration.  If none is stored, all of the table's rows belong to the first generation."""

    complete: int = 1  # every row has at least this generation
    target: int = 1  # the generation that the latest pass over the table converts to
    start: bytes = b""  # the key at which the pass continues, without the table's name
    rows: int = 0  # the number of rows that the pass has visited
    duplicates: int = 0  # rows that it added to a unique index although another row had the same value
    slice_rows: int = MIGRATION_ROWS_MAX  # reduced after a failure, in order to isolate the failing row
    failures: int = 0  # consecutive failures of the row at `start`
    retry_ns: int = 0  # when to try again, on the agreed clock


_read: Final = typed_reader(Progress)


def progress_of(store: ReadStore, table: str) -> Progress:
    """Read the progress of a table's migration from the store."""
    record = store.get(_PREFIX + table.encode())
    return Progress() if record is None else _read(record)


def note_progress(store: ReadWriteStore, table: str, progress: Progress) -> None:
    """Write the progress of a table's migration to the store."""
    store.put(_PREFIX + table.encode(), pack_strict(progress))
