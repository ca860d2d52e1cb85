"""Runs the migrations of an upgrade to their end on a copy of the state, and reports rows that fail or collide."""

import time
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple, cast

from bft.common.escaping import plain
from bft.common.quantities import duration_text
from bft.consensus.clock import EMPTY_BATCH_GAP_NS
from bft.errors import ApplicationError, ServiceError
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.ops.progress import Report, ignore
from bft.protocol.contract.typed_hooks import MigrationReport
from bft.protocol.rules.limits import MIGRATION_RETRY_DOUBLINGS_MAX, STORE_KEY_BYTES_MAX, TIMER_RETRY_NS
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST
from bft.service import migrations
from bft.service.tables import Table
from bft.service.typed import tables_of
from bft.state.snapshot import Snapshot
from bft.state.tree_keys import application_key

_SHOWN_ROWS: Final = 5
_SHOWN_CAUSE_LENGTH: Final = 200
REPORT_EVERY_S: Final = 5.0
_CHECKPOINT_BATCHES: Final = 64  # a checkpoint lets the copy delete the blocks that it has replaced
_STALLED_BATCHES_MAX: Final = 32  # isolating a failing row takes about ten


class TableTrial(NamedTuple):
    """What a migration did to the copy of one table."""

    report: MigrationReport
    seconds: float  # the estimated time from the upgrade until the table is converted
    holds_up_inserts: bool  # the table gets a unique index
    collisions: list[tuple[str, str]]  # the store keys of the first rows that have the same value in such an index


class Trial(NamedTuple):
    """The result of `migrate`."""

    tables: list[TableTrial]
    cause: str  # the first exception, or ""

    @property
    def has_passed(self) -> bool:
        return not any(table.report.set_aside or table.collisions for table in self.tables)

    def lines(self) -> Iterator[str]:
        """Describe the result.  Keys and exceptions may contain a client's input, so they are escaped."""
        for report, seconds, holds_up_inserts, collisions in self.tables:
            inserts = "are refused with `migrating` and must wait" if holds_up_inserts else "continue"
            yield (
                f"{report.table}: converting {report.rows_done:,} rows after the upgrade takes about "
                f"{duration_text(seconds, rounded=True)} if each replica has an idle core; meanwhile, inserts {inserts}"
            )
            if report.set_aside:
                keys = plain(", ".join(report.set_aside_keys[:_SHOWN_ROWS]))
                yield f"{report.table}: rows that fail: {report.set_aside:,}, starting with {keys}"
            if collisions:
                pairs = plain("; ".join(map(" and ".join, collisions)))
                yield f"{report.table}: duplicates in a new unique index: {report.duplicates:,}, starting with {pairs}"
        if any(table.report.set_aside for table in self.tables):
            yield f"the first row failed with {plain(self.cause)}"


def migrate(state: ReplicatedState, version: int, *, report: Report = ignore) -> Trial:
    """Switch a state to a version of its service, and execute empty batches until all tables are converted.

    Raises ServiceError if the migration makes no progress.
    """
    earlier = state.in_force.versions.service
    causes: list[str] = []
    state.calls.on_bug = lambda bug: None if causes else causes.append(cause_of(bug))
    state.in_force.use_versions(Versions(NEWEST, version))
    state.timers.on_state_changed()
    seconds = _run_to_end(state, report)

    state.checkpoints.take(state.position.seq + 1)
    snapshot = cast("Snapshot", state.checkpoints.snapshot_at(state.position.seq + 1))
    reports = {each.table: each for each in state.reads.migrations()}
    tables = []
    for table in tables_of(type(state.calls.service)):
        if migrations.changes_rows(table, earlier, version):
            prefixes = migrations.new_unique_entries(table, earlier, version)
            pairs = (pair for prefix in prefixes for pair in _collisions(snapshot, table, prefix))
            collisions = list(islice(pairs, _SHOWN_ROWS)) if reports[table.name].duplicates else []
            tables.append(TableTrial(reports[table.name], seconds[table.name], bool(prefixes), collisions))
    return Trial(tables, "".join(causes))


def cause_of(bug: BaseException) -> str:
    """Describe an exception briefly.  The text may contain a client's input."""
    if isinstance(bug, ApplicationError) and bug.code == RefusalKind.STORE_KEY_LENGTH.code:
        return f"`{bug.code}`: its key and its value in a new index exceed {STORE_KEY_BYTES_MAX:,} bytes together"
    return f"{type(bug).__name__}: {bug}"[:_SHOWN_CAUSE_LENGTH]


def _run_to_end(state: ReplicatedState, report: Report) -> dict[str, float]:
    """Return the seconds after which a cluster would have converted each table, if its machines are like this one."""
    position = state.position
    time_ns = position.time_ns
    if any(each.failing_key for each in state.reads.migrations()):  # version 2 waited at such a row
        time_ns += TIMER_RETRY_NS << MIGRATION_RETRY_DOUBLINGS_MAX
    seq = position.seq + position.seq % 2
    seconds: dict[str, float] = {}
    elapsed_s = 0.0
    reported_at = time.monotonic()
    rows_left = -1
    stalled = 0
    while pending := [each for each in state.reads.migrations() if not each.is_complete]:
        rows_before = rows_left
        rows_left = sum([each.rows_left for each in pending])
        stalled = stalled + 1 if rows_left == rows_before else 0
        if stalled > _STALLED_BATCHES_MAX:
            raise ServiceError(
                f"the migration of the table {pending[0].table} makes no progress; test it with `ServiceHarness`"
            )
        if time.monotonic() > reported_at + REPORT_EVERY_S:
            reported_at = time.monotonic()
            report(f"{rows_left:,} rows are left")

        began_s = time.thread_time()
        seq += 2  # in even batches, migrations take priority over timers
        state.pass_time(seq=seq, time_ns=time_ns, now_ns=position.now_ns)
        state.finish_batch()
        if seq % (2 * _CHECKPOINT_BATCHES) == 0:
            state.checkpoints.take(seq)
            state.checkpoints.release_below(seq)
        state.checkpoints.collect_garbage()
        elapsed_s += max(time.thread_time() - began_s, EMPTY_BATCH_GAP_NS / 1e9)
        seconds |= {each.table: elapsed_s for each in pending}
    return seconds


def _collisions(snapshot: Snapshot, table: Table[Any, Any], prefix: bytes) -> Iterator[tuple[str, str]]:
    """An entry of an index consists of the value and the row's key, so entries with equal values are neighbours."""
    previous_value = previous_key = b""
    for entry, key in snapshot.items(application_key(prefix), application_key(prefix) + b"\xff"):
        value = entry.removesuffix(key)
        if value == previous_value:
            yield migrations.shown_key(table, previous_key), migrations.shown_key(table, key)
        previous_value = value
        previous_key = key
