"""The metrics of a copy."""

import time

from prometheus_client.core import GaugeMetricFamily, Metric

from bft.ops.copy.copier import CopyStatus


def metrics_of(status: CopyStatus | None) -> list[Metric]:
    """Return the current metrics of a copy, or those before its first load."""
    current_s = 0 if status is None else time.time() - status.lag_s
    gauges = {"current_timestamp_seconds": ("The copy contains every write before this time", current_s)}
    if status is not None:
        gauges |= {
            "seq": ("The last batch that the copy contains", status.head.seq),
            "lag_seconds": ("The copy contains every write that is older than this", status.lag_s),
            "set_aside_rows": ("Rows that are listed instead of copied", status.set_aside),
            "repaired_rows": ("Rows that another program had changed, since the copier started", status.repaired),
        }
    return [GaugeMetricFamily(f"bft_copy_{name}", text, value) for name, (text, value) in gauges.items()]
