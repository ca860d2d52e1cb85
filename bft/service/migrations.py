"""FROZEN: converts the rows of a table to its newest generation after an upgrade, one slice in each batch.

A table's *generation* is the latest version of the service that added a migration or an index to it, or retired one of
its indexes.  Each row is stamped with its generation.  Older rows are converted on the fly when they are read, so
operations never wait for this background work unless they read a new index.

Each slice is a transaction.  If it raises, the next slice is half as long, until only the failing row is left.  That
row is then retried after a delay, until an operation replaces it or a later version is able to convert it.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from bft.rules.limits import MIGRATION_RETRY_DOUBLINGS_MAX, MIGRATION_ROWS_MAX, MIGRATION_WORK_MAX, TIMER_RETRY_NS
from bft.service.migration_progress import Progress, note_progress, progress_of
from bft.service.state_machine import Context, ReadStore
from bft.service.tables import Table


class Pending(NamedTuple):
    """A table that may still have rows of an earlier generation."""

    table: Table[Any, Any]
    progress: Progress


def next_pending(tables: Iterable[Table[Any, Any]], store: ReadStore, version: int) -> Pending | None:
    """Return the table whose next slice is due first.  The order of the declarations does not matter."""
    pending = []
    for table in tables:
        generation = table._generation(version)
        if generation == 1:
            continue
        progress = progress_of(store, table.name)
        if progress.target < generation:
            progress = Progress(complete=progress.complete, target=generation)
        if progress.complete < generation:
            pending.append(Pending(table, progress))
    return min(pending, key=lambda each: (each.progress.retry_ns, each.table.name), default=None)


def migrate_slice(ctx: Context, pending: Pending) -> None:
    """Convert the next slice of rows.  Exceptions from a migration or an index function are propagated."""
    table, progress = pending
    start = progress.start
    rows = 0
    duplicates = 0
    complete = progress.target
    for key, data in table._stored(ctx.store, progress.start):
        if rows == progress.slice_rows or (rows and ctx.store.work + ctx.store.keeping_work >= MIGRATION_WORK_MAX):
            start = key
            complete = progress.complete
            break
        duplicates += table._migrate_row(ctx, key, data)
        rows += 1
    advanced = Progress(
        complete=complete,
        target=progress.target,
        start=start,
        rows=progress.rows + rows,
        duplicates=progress.duplicates + duplicates,
        slice_rows=min(2 * progress.slice_rows, MIGRATION_ROWS_MAX),
    )
    note_progress(ctx.store, table.name, advanced)


def note_failure(ctx: Context, pending: Pending) -> None:
    """Record that a slice raised and was rolled back, by halving the next slice or scheduling a retry."""
    table, progress = pending
    if progress.slice_rows > 1:
        progress = progress._replace(slice_rows=progress.slice_rows // 2)
    else:
        pause_ns = TIMER_RETRY_NS << min(progress.failures, MIGRATION_RETRY_DOUBLINGS_MAX)
        failing, _ = next(table._stored(ctx.store, progress.start), (progress.start, b""))
        progress = progress._replace(start=failing, failures=progress.failures + 1, retry_ns=ctx.time_ns + pause_ns)
    note_progress(ctx.store, table.name, progress)


class Report(NamedTuple):
    """The status of a table's migration, for display to operators."""

    table: str
    version: int  # the version of the service that the migration belongs to
    is_complete: bool
    rows_done: int
    rows_left: int
    duplicates: int
    failing_key: str  # the store key of the row that the migration is stuck on, or "" if it is not stuck


def report_on(table: Table[Any, Any], store: ReadStore, version: int) -> Report | None:
    """Return the status of a table's migration, or None if the table needs no migration."""
    generation = table._generation(version)
    if generation == 1:
        return None
    pending = next_pending([table], store, version)
    progress = progress_of(store, table.name) if pending is None else pending.progress
    left = 0 if pending is None else table._count_stored(store, progress.start)
    failing_key = f"{table.name}/{progress.start.decode(errors='replace')}" if progress.failures else ""
    return Report(table.name, generation, pending is None, progress.rows, left, progress.duplicates, failing_key)
