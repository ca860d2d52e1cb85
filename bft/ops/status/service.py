"""Combines what the replicas report about a typed service: its version, its calls and its migrations."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec import Struct

from bft.common.config.status import MigrationStatus, OperationCounts
from bft.ops.status.observation import Observation
from bft.protocol.quorum import Quorums


class ServiceReport(Struct, frozen=True):
    """What the replicas agree on about a typed service."""

    version: int
    operations: dict[str, OperationCounts]
    migrations: dict[str, MigrationStatus]  # by table


def service_report(observations: Sequence[Observation], quorums: Quorums) -> ServiceReport | None:
    """Combine the replicas' reports about the service, or return None if fewer than f + 1 replicas sent one.

    Each number in the result is the highest value that f + 1 replicas reach.
    """
    reports = [o.status.service for o in observations if o.status.service]
    if len(reports) < quorums.weak:
        return None
    counts: dict[str, list[OperationCounts]] = defaultdict(list)
    migrations: dict[tuple[str, int], list[MigrationStatus]] = defaultdict(list)
    for report in reports:
        for name, each in report.operations.items():
            counts[name].append(each)
        for table, migration in report.migrations.items():
            migrations[table, migration.version].append(migration)
    return ServiceReport(
        version=quorums.vouched([report.version for report in reports]),
        operations={name: _counts(each, quorums) for name, each in sorted(counts.items()) if len(each) >= quorums.weak},
        migrations={
            table: _migration(each, quorums)
            for (table, _), each in sorted(migrations.items())
            if len(each) >= quorums.weak
        },
    )


def _counts(reports: Sequence[OperationCounts], quorums: Quorums) -> OperationCounts:
    return OperationCounts(
        calls=quorums.vouched([report.calls for report in reports]),
        refusals=quorums.vouched([report.refusals for report in reports]),
    )


def _migration(reports: Sequence[MigrationStatus], quorums: Quorums) -> MigrationStatus:
    failing = quorums.agreed([[report.failing_key] for report in reports if report.failing_key])
    return MigrationStatus(
        version=reports[0].version,
        is_complete=quorums.vouched([report.is_complete for report in reports]),
        rows_done=quorums.vouched([report.rows_done for report in reports]),
        rows_left=quorums.vouched([report.rows_left for report in reports]),
        duplicates=quorums.vouched([report.duplicates for report in reports]),
        failing_key=failing[0] if failing else "",
        set_aside=quorums.vouched([report.set_aside for report in reports]),
        set_aside_keys=sorted(quorums.agreed([report.set_aside_keys for report in reports])),
    )


def migration_notes(report: ServiceReport | None) -> list[str]:
    """Return a line for each migration in a `service_report` that is in progress or has left rows to look at."""
    if report is None:
        return []
    notes = []
    for table, each in report.migrations.items():
        if not each.is_complete:
            total = each.rows_done + each.rows_left
            notes.append(f"migrating the table {table} to version {each.version}: {each.rows_done:,} of {total:,} rows")
        if each.duplicates:
            notes.append(
                f"when version {each.version} built a unique index on the table {table}, {each.duplicates:,} "
                "of its rows had duplicate values and were kept; the index's `items` lists them side by side"
            )
        if each.set_aside:
            listed = f" ({', '.join(each.set_aside_keys)})" if each.set_aside_keys else ""
            notes.append(
                f"the migration of the table {table} has set aside {each.set_aside:,} of its rows{listed}, which "
                "are missing from new indexes; overwrite or delete them, or convert them in a new version"
            )
    return notes
