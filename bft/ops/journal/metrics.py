"""How far an archive has come, as a file for Prometheus (the text files of its node exporter)."""

import time
from pathlib import Path

from prometheus_client import CollectorRegistry, Gauge, write_to_textfile

from bft.errors import EnvironmentFailure
from bft.ops.journal.sync import Synced


def write_metrics(path: Path, synced: Synced) -> None:
    """Replace the file after a sync that has succeeded.  Raises EnvironmentFailure."""
    try:
        write_to_textfile(str(path), registry_of(synced))
    except OSError as error:
        raise EnvironmentFailure.of_file(path, error) from error


def registry_of(synced: Synced) -> CollectorRegistry:
    """The metrics after a sync that has just ended."""
    size, batches = (0, 0) if synced.coverage is None else (synced.coverage.checkpoint.size, synced.coverage.batches)
    registry = CollectorRegistry()
    for name, text, value in (
        ("size", "The last batch under the archive's checkpoint", size),
        ("missing_batches", "Earlier batches that the archive lacks", size - batches),
        ("missing_cosignatures", "Witnesses that have not cosigned that checkpoint", len(synced.not_cosigned)),
        ("success_timestamp_seconds", "When a sync last had all that its source offered", time.time()),
    ):
        Gauge(f"bft_archive_{name}", text, registry=registry).set(value)
    return registry
