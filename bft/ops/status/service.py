"""Combines what the replicas report about a typed service: its version, its calls and its migrations."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

from bft.core.quorum import Quorums
from bft.ops.status.observation import Observation


def service_report(observations: Sequence[Observation], quorums: Quorums) -> dict[str, Any] | None:
    """Combine the replicas' reports about the service, or return None if fewer than f + 1 replicas sent one.

    Each number in the result is the highest value that f + 1 replicas reach.
    """
    reports = [o.get("service") for o in observations if o.get("service")]
    if len(reports) < quorums.weak:
        return None
    counts: dict[str, list[dict[str, int]]] = defaultdict(list)
    migrations: dict[tuple[str, int], list[dict[str, Any]]] = defaultdict(list)
    for report in reports:
        for name, each in report["operations"].items():
            counts[name].append(each)
        for table, each in report["migrations"].items():
            migrations[table, each["version"]].append(each)
    return {
        "version": _reached(reports, "version", quorums),
        "operations": {
            name: {key: _reached(each, key, quorums) for key in ("calls", "refusals")}
            for name, each in sorted(counts.items())
            if len(each) >= quorums.weak
        },
        "migrations": {
            table: _migration(version, each, quorums)
            for (table, version), each in sorted(migrations.items())
            if len(each) >= quorums.weak
        },
    }


def _reached(reports: Sequence[dict[str, Any]], key: str, quorums: Quorums) -> Any:
    return quorums.vouched([report[key] for report in reports])


def _migration(version: int, reports: Sequence[dict[str, Any]], quorums: Quorums) -> dict[str, Any]:
    figures = {key: _reached(reports, key, quorums) for key in ("is_complete", "rows_done", "rows_left", "duplicates")}
    keys = [report["failing_key"] for report in reports]
    failing_key = next((key for key in keys if key and keys.count(key) >= quorums.weak), "")
    listed = Counter([key for report in reports for key in set(report.get("set_aside_keys", ()))])
    return {
        "version": version,
        **figures,
        "failing_key": failing_key,
        "set_aside": quorums.vouched([report.get("set_aside", 0) for report in reports]),
        "set_aside_keys": sorted([key for key, count in listed.items() if count >= quorums.weak]),
    }


def migration_findings(observations: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Return a finding for each migration that cannot continue, with its remedy."""
    migrations = (service_report(observations, quorums) or {}).get("migrations", {})
    return [
        f"the migration of the table {table} fails at the row {each['failing_key']}, which was left unchanged; see the "
        "replicas' logs for the cause, and fix the migration in a new version"
        for table, each in migrations.items()
        if each["failing_key"]
    ]


def migration_notes(report: dict[str, Any] | None) -> list[str]:
    """Return a line for each migration in a `service_report` that is in progress or has left rows to look at."""
    notes = []
    for table, each in (report or {}).get("migrations", {}).items():
        if not each["is_complete"]:
            total = each["rows_done"] + each["rows_left"]
            notes.append(
                f"migrating the table {table} to version {each['version']}: {each['rows_done']:,} of {total:,} rows"
            )
        if each["duplicates"]:
            notes.append(
                f"when version {each['version']} built a unique index on the table {table}, {each['duplicates']:,} "
                "of its rows had duplicate values and were kept; the index's `items` lists them side by side"
            )
        if each["set_aside"]:
            listed = f" ({', '.join(each['set_aside_keys'])})" if each["set_aside_keys"] else ""
            notes.append(
                f"the migration of the table {table} has set aside {each['set_aside']:,} of its rows{listed}, which "
                "are missing from new indexes; overwrite or delete them, or convert them in a new version"
            )
    return notes
