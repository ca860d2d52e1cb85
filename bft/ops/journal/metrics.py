"""The metrics of an archive."""

import time

from prometheus_client.core import GaugeMetricFamily, Metric

from bft.ops.journal.sync import Synced


def metrics_of(synced: Synced | None) -> list[Metric]:
    """Return the metrics of a sync that has just finished, or those before the first one."""
    success_s = 0 if synced is None else time.time()
    gauges = [("success_timestamp_seconds", "When a sync last fetched everything that its source offered", success_s)]
    if synced is not None:
        size = 0 if synced.coverage is None else synced.coverage.checkpoint.size
        batches = 0 if synced.coverage is None else synced.coverage.batches
        not_cosigned = len(synced.not_cosigned)
        gauges += [
            ("size", "The last batch covered by the archive's checkpoint", size),
            ("missing_batches", "Earlier batches that are missing from the archive", size - batches),
            ("missing_cosignatures", "Witnesses that have not cosigned the archive's checkpoint", not_cosigned),
        ]
    return [GaugeMetricFamily(f"bft_archive_{name}", text, value) for name, text, value in gauges]
