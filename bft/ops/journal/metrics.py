"""The metrics of an archive."""

import time

from prometheus_client import CollectorRegistry, Gauge

from bft.ops.journal.sync import Synced


def registry_of(synced: Synced) -> CollectorRegistry:
    """Return a registry with the metrics of a sync that has just finished."""
    size = 0
    batches = 0
    if synced.coverage is not None:
        size = synced.coverage.checkpoint.size
        batches = synced.coverage.batches
    registry = CollectorRegistry()
    for name, text, value in (
        ("size", "The last batch covered by the archive's checkpoint", size),
        ("missing_batches", "Earlier batches that are missing from the archive", size - batches),
        ("missing_cosignatures", "Witnesses that have not cosigned the archive's checkpoint", len(synced.not_cosigned)),
        ("success_timestamp_seconds", "When a sync last fetched everything that its source offered", time.time()),
    ):
        Gauge(f"bft_archive_{name}", text, registry=registry).set(value)
    return registry
