"""Writes a command's metrics to a file for the textfile collector of Prometheus's node exporter.

The file keeps the lies that earlier runs have detected, so a restart does not silence an alert.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest

from bft.client.lie_metrics import lie_exposition, split_exposition
from bft.client.lies import LIES
from bft.common.escaping import plain
from bft.errors import EnvironmentFailure
from bft.ops.progress import Report

_WRITING: Final = threading.Lock()


def write_metrics(path: Path, registry: CollectorRegistry | None = None) -> None:
    """Add new lies to the file, and replace its other metrics with `registry`, if any.  Raises EnvironmentFailure."""
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    with _WRITING:
        try:
            lies, others = split_exposition(path.read_text("utf-8", "replace") if path.is_file() else "")
            if registry is not None:
                others = generate_latest(registry)
            temporary.write_bytes(others + lie_exposition(plain(path.name), lies))
            temporary.replace(path)
        except OSError as error:
            with suppress(OSError):
                temporary.unlink()
            raise EnvironmentFailure.of_file(path, error) from error


@contextmanager
def exporting_lies(path: Path, report: Report) -> Iterator[None]:
    """Write each lie to the file immediately, because the command may exit or never make progress again."""

    def on_lie() -> None:
        try:
            write_metrics(path)
        except EnvironmentFailure as error:
            report(f"warning: could not write the metrics: {error}")

    LIES.listeners.append(on_lie)
    try:
        yield
    finally:
        LIES.listeners.remove(on_lie)
