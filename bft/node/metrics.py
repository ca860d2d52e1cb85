"""The status as Prometheus metrics.  They are computed when Prometheus asks, so the hot path pays nothing."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from bft.core.effects import Rejection

_GAUGES: Final = {
    "view": "View the replica is in",
    "primary": "Primary of that view",
    "last_executed": "Last executed sequence number",
    "uptime_s": "Seconds since the start",
    "clients": "Open client connections",
}
_COUNTERS: Final = {
    "executed_operations": "Operations executed for the first time",
    "executed_requests": "Requests in executed batches",
    "executed_batches": "Executed batches",
    "queries": "Queries answered",
    "view_changes": "Views left",
    "rounds": "Rounds of the core",
    "frames": "Frames that were authenticated or refused",
    "redundant_votes": "Votes that came when the quorum was complete, and were not verified",
}
_BY_LABEL: Final = {
    "rejections": ("reason", "Messages that the protocol rejected"),
    "invalid_frames": ("type", "Frames that were malformed or forged"),
    "received_frames": ("type", "Frames received"),
    "closed_connections": ("port", "Connections closed for what came on them"),
}
# Told from the start, because Prometheus sees no increase in a series that begins with the first rejections.
_NO_REJECTIONS: Final = dict.fromkeys(map(str, Rejection), 0)


def exposition(status: dict[str, Any]) -> bytes:
    """The metrics of a `status()`, as Prometheus reads them."""
    registry = CollectorRegistry()
    registry.register(StatusCollector(lambda: status))
    return generate_latest(registry)


class StatusCollector(Collector):
    """Turns `status()` into metrics."""

    def __init__(self, status: Callable[[], dict[str, Any]]) -> None:
        self._status = status

    def describe(self) -> Iterator[Metric]:
        """Nothing, because registering must not ask for the status."""
        yield from ()

    def collect(self) -> Iterator[Metric]:
        """One metric for each number of the status."""
        status = self._status()
        status = status | {"rejections": _NO_REJECTIONS | status["rejections"]}
        for name, text in _GAUGES.items():
            yield GaugeMetricFamily(f"bft_{name}", text, value=status[name])
        active = status["active"] and not status["silence"]
        yield GaugeMetricFamily(
            "bft_active", "1 if it votes, 0 in a view change and while it rejoins", value=int(active)
        )
        stable = status["stable_checkpoint"]["seq"]
        yield GaugeMetricFamily("bft_stable_checkpoint", "Sequence number of the stable checkpoint", value=stable)
        yield GaugeMetricFamily("bft_evidence", "Replicas proven faulty", value=len(status["evidence"]))
        store = status["store"]
        yield GaugeMetricFamily("bft_store_bytes", "What the service holds", value=store["bytes"])
        yield GaugeMetricFamily("bft_store_bytes_max", "What it may hold", value=store["bytes_max"])
        used = GaugeMetricFamily(
            "bft_quota_used", "Bytes or keys under a prefix, or leases of a name", labels=["of", "unit"]
        )
        most = GaugeMetricFamily("bft_quota_max", "How many there may be", labels=["of", "unit"])
        for quota in status["quotas"]:
            used.add_metric([quota["of"], quota["unit"]], quota["used"])
            most.add_metric([quota["of"], quota["unit"]], quota["most"])
        yield used
        yield most
        queues = GaugeMetricFamily("bft_queue", "What waits, by queue", labels=["queue"])
        for name, size in status["queues"].items():
            queues.add_metric([name], size)
        yield queues
        phases = GaugeMetricFamily(
            "bft_phase_seconds", "Median time of sampled batches from one phase to the next", labels=["phase"]
        )
        for name, us in status["phase_us"].items():
            phases.add_metric([name], us / 1e6)
        yield phases
        for name, text in _COUNTERS.items():
            yield CounterMetricFamily(f"bft_{name}", text, value=status[name])
        for name, (label, text) in _BY_LABEL.items():
            family = CounterMetricFamily(f"bft_{name}", text, labels=[label])
            for value, count in status[name].items():
                family.add_metric([value], count)
            yield family
        connected = GaugeMetricFamily("bft_peer_connected", "1 if connected both ways", labels=["peer"])
        dropped = CounterMetricFamily("bft_peer_dropped_frames", "Frames given up", labels=["peer"])
        for peer in status["peers"]:
            connected.add_metric([str(peer["id"])], int(peer["connected"]))
            dropped.add_metric([str(peer["id"])], peer["dropped_frames"])
        yield connected
        yield dropped
        disk = status["disk"]
        yield GaugeMetricFamily("bft_disk_free_bytes", "Free room on the disk with the data", value=disk["free_bytes"])
        yield GaugeMetricFamily("bft_disk_short", "1 if large requests are refused to keep it", value=disk["short"])
        yield CounterMetricFamily("bft_log_syncs", "Group commits of the log", value=status["log"]["syncs"])
        yield CounterMetricFamily("bft_log_sync_seconds", "Time that they took", value=status["log"]["sync_s"])
        yield CounterMetricFamily("bft_log_bytes", "Bytes written to the log", value=status["log"]["bytes"])
