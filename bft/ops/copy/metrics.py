"""The metrics of a copy."""

import time

from prometheus_client import CollectorRegistry, Gauge

from bft.ops.copy.copier import CopyStatus


def registry_of(status: CopyStatus) -> CollectorRegistry:
    """Return a registry with the current metrics of a copy."""
    gauges = {
        "seq": ("The last batch that the copy contains", status.head.seq),
        "lag_seconds": ("The copy contains every write that is older than this", status.lag_s),
        "current_timestamp_seconds": ("The copy contains every write before this time", time.time() - status.lag_s),
        "set_aside_rows": ("Rows that are listed instead of copied", status.set_aside),
        "repaired_rows": ("Rows that another program had changed, since the copier started", status.repaired),
    }
    registry = CollectorRegistry()
    for name, (text, value) in gauges.items():
        Gauge(f"bft_copy_{name}", text, registry=registry).set(value)
    return registry
