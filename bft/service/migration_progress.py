"""How far the rows of a table have been brought to its newest generation: the record `$migrations/TABLE`."""

from typing import Final, NamedTuple

from bft.messagepack import pack_strict, typed_reader
from bft.rules.limits import MIGRATION_ROWS_MAX
from bft.service.state_machine import ReadStore, ReadWriteStore

_PREFIX: Final = b"$migrations/"


class Progress(NamedTuple):
    """A table without a record has only rows of the first generation."""

    complete: int = 1  # every row has at least this generation
    target: int = 1  # the generation of the latest pass over the table
    start: bytes = b""  # the pass continues at this key, which lacks the table's name
    rows: int = 0  # that the pass has visited
    duplicates: int = 0  # rows that it has entered into a unique index beside another row with the same value
    slice_rows: int = MIGRATION_ROWS_MAX  # fewer after a failure, in order to find the row that fails
    failures: int = 0  # of the row at `start`, in a row
    retry_ns: int = 0  # on the agreed clock


_read: Final = typed_reader(Progress)


def progress_of(store: ReadStore, table: str) -> Progress:
    """Read the record of a table."""
    record = store.get(_PREFIX + table.encode())
    return Progress() if record is None else _read(record)


def note_progress(store: ReadWriteStore, table: str, progress: Progress) -> None:
    """Write the record of a table."""
    store.put(_PREFIX + table.encode(), pack_strict(progress))
