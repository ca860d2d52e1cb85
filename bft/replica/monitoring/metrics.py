"""The status as Prometheus metrics.  They are computed on each scrape, so they add no cost to the hot path."""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from bft.common.config.status import JournalExtent, JournalRisks, ProcessStatus, ReportedStatus, TurnAroundStatus
from bft.consensus.effects import ViewChangeCause
from bft.protocol.rejections import Rejection

_GAUGES: Final = {
    "view": "Current view",
    "primary": "Primary of the current view",
    "transferring": "1 while the replica is fetching the state from its peers",
    "last_executed": "Last executed sequence number",
    "clients": "Open client connections",
    "clients_max": "Limit on client connections",
}
_OF_REPLICAS: Final = {
    "replicas": ("n", "Number of replicas in the cluster"),
    "quorum": ("quorum", "Number of replicas required for a quorum"),
    "voting_replicas": ("voting", "Number of replicas that this replica sees voting in one view, including itself"),
}
_COUNTERS: Final = {
    "executed_operations": "Operations executed for the first time",
    "executed_requests": "Requests in executed batches",
    "executed_batches": "Executed batches",
    "queries": "Queries answered",
    "view_changes": "View changes started",
    "view_change_seconds": "Time spent in view changes",
    "rounds": "Rounds of the event loop that ran the core",
    "frames": "Frames that were authenticated or refused",
    "redundant_votes": "Votes that arrived after the quorum was complete and were not verified",
}
_BY_LABEL: Final = {
    "complaints": ("cause", "Complaints about the primary that the replica began"),
    "view_change_causes": ("cause", "View changes started, by cause"),
    "rejections": ("reason", "Messages that the protocol rejected"),
    "invalid_frames": ("type", "Frames that were malformed or forged"),
    "received_frames": ("type", "Frames received"),
    "closed_connections": ("port", "Connections closed because of invalid input"),
}
_OF_JOURNAL: Final = {
    "first": ("first", "Sequence number of the oldest batch in the replica's journal; 0 if it has none"),
    "first_timestamp_seconds": ("since", "Time of the oldest batch in the replica's journal; 0 if it has none"),
    "missing_batches": ("missing", "Batches missing from the journal between its oldest and the stable checkpoint"),
    "signed": ("signed", "Size of the latest journal checkpoint with f+1 signatures"),
    "bytes": ("bytes", "Size of the journal's files"),
    "bytes_max": ("bytes_max", "Value of the journal_size setting"),
    "bytes_allowed": ("bytes_allowed", "The part of journal_size for which the disk has space"),
}
_OF_ARCHIVES: Final = {
    "batches": ("size", "Last batch that the archive reports having stored"),
    "lag_bytes": ("lag_bytes", "Size of the replica's segments that the archive does not have yet"),
    "report_timestamp_seconds": ("time", "Time of the archive's latest report"),
}
# Exported as zeros from the start, because Prometheus sees no increase in a series that begins at its first rejections.
_NO_REJECTIONS: Final = dict.fromkeys(map(str, Rejection), 0)
_NO_CAUSES: Final = {cause.label: 0 for cause in ViewChangeCause}


def exposition(status: ProcessStatus) -> bytes:
    """Render a status document as metrics in the Prometheus text format."""
    registry = CollectorRegistry()
    registry.register(StatusCollector(status))
    return generate_latest(registry)


def expiry_metric(ends_s: Mapping[str, int]) -> Metric:
    """Return the expiry times of certificates, by holder."""
    family = GaugeMetricFamily(
        "bft_certificate_expiry_timestamp_seconds", "When a holder's certificate expires", labels=["holder"]
    )
    for holder, end_s in ends_s.items():
        family.add_metric([holder], end_s)
    return family


def _crowded(connections: Mapping[str, int]) -> Metric:
    family = GaugeMetricFamily(
        "bft_crowded_identity_connections", "Connections of an identity that is near its limit", labels=["holder"]
    )
    for holder, count in connections.items():
        family.add_metric([holder], count)
    return family


class StatusCollector(Collector):
    """A Prometheus collector that converts a status document into metrics."""

    def __init__(self, status: ProcessStatus) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Yield a metric for each figure in the status."""
        status = self._status
        yield GaugeMetricFamily("bft_uptime_seconds", "Time since the replica started", value=status.uptime_s)
        yield GaugeMetricFamily(
            "bft_ready",
            "1 if the replica votes and hears a quorum that votes",
            value=int(not status.not_ready),
        )
        if isinstance(status, ReportedStatus):  # otherwise the replica waits to be added, or was removed
            yield from self._of_member(status)
            yield from self._waits(status)
            yield from self._delays(status)
            if status.journal and status.journal_risks:
                yield from self._journal(status.journal, status.journal_risks)

    def _of_member(self, status: ReportedStatus) -> Iterator[Metric]:
        status = replace(
            status,
            rejections=_NO_REJECTIONS | status.rejections,
            complaints=_NO_CAUSES | status.complaints,
            view_change_causes=_NO_CAUSES | status.view_change_causes,
        )
        for name, text in _GAUGES.items():
            yield GaugeMetricFamily(f"bft_{name}", text, value=getattr(status, name))
        for name, (part, text) in _OF_REPLICAS.items():
            yield GaugeMetricFamily(f"bft_{name}", text, value=getattr(status.replicas, part))
        yield GaugeMetricFamily("bft_time_seconds", "The replica's wall clock, since 1970", value=status.time)
        image = status.image
        is_outdated = image is not None and image.running != image.wanted
        yield GaugeMetricFamily(
            "bft_image_outdated", "1 if the running image differs from the last one applied", value=int(is_outdated)
        )
        yield GaugeMetricFamily("bft_active", "1 if the replica votes", value=int(status.obstacle is None))
        stable = status.stable_checkpoint.seq
        yield GaugeMetricFamily("bft_stable_checkpoint", "Sequence number of the stable checkpoint", value=stable)
        yield GaugeMetricFamily("bft_evidence", "Replicas proven faulty", value=len(status.evidence))
        if store := status.store:
            yield GaugeMetricFamily("bft_store_bytes", "Size of the service's data", value=store.bytes)
            yield GaugeMetricFamily("bft_store_bytes_max", "Size limit of the service's data", value=store.bytes_max)
        used = GaugeMetricFamily("bft_quota_used", "Usage of a quota or of a tenant's limit", labels=["scope", "unit"])
        limit = GaugeMetricFamily("bft_quota_max", "Limit of the quota", labels=["scope", "unit"])
        for quota in status.quotas:
            used.add_metric([quota.scope, quota.unit], quota.used)
            limit.add_metric([quota.scope, quota.unit], quota.limit)
        yield used
        yield limit
        queues = GaugeMetricFamily("bft_queue", "Length of each queue", labels=["queue"])
        for name, size in status.queues.items():
            queues.add_metric([name], size)
        yield queues
        yield _crowded(status.crowded_identities)
        yield expiry_metric({each.name: each.not_after for each in status.certificates})
        phases = GaugeMetricFamily(
            "bft_phase_seconds", "Median time of sampled batches from one phase to the next", labels=["phase"]
        )
        for name, us in status.phase_us.items():
            phases.add_metric([name], us / 1e6)
        yield phases
        for name, text in _COUNTERS.items():
            yield CounterMetricFamily(f"bft_{name}", text, value=getattr(status, name))
        for name, (label, text) in _BY_LABEL.items():
            family = CounterMetricFamily(f"bft_{name}", text, labels=[label])
            for value, count in getattr(status, name).items():
                family.add_metric([value], count)
            yield family
        failures = CounterMetricFamily("bft_service_failures", "Exceptions in the service's code", labels=["occasion"])
        for each in status.service_failures:
            failures.add_metric([each.occasion], each.count)
        yield failures
        connected = GaugeMetricFamily("bft_peer_connected", "1 if connected in both directions", labels=["peer"])
        dropped = CounterMetricFamily("bft_peer_dropped_frames", "Frames dropped before sending", labels=["peer"])
        clones = GaugeMetricFamily("bft_peer_clones", "Other processes that use the peer's key", labels=["peer"])
        for peer in status.peers:
            connected.add_metric([str(peer.id)], int(peer.connected))
            dropped.add_metric([str(peer.id)], peer.dropped_frames)
            clones.add_metric([str(peer.id)], len(peer.clones))
        yield connected
        yield dropped
        yield clones
        disk = status.disk
        yield GaugeMetricFamily("bft_disk_free_bytes", "Free space on the data disk", value=disk.free_bytes)
        yield GaugeMetricFamily(
            "bft_disk_free_page_bytes", "Free space inside the state's file", value=disk.free_page_bytes
        )
        yield GaugeMetricFamily("bft_disk_space_low", "1 if the data disk is nearly full", value=disk.space_low)
        yield CounterMetricFamily("bft_wal_syncs", "Group commits of the WAL", value=status.wal.syncs)
        yield CounterMetricFamily("bft_wal_sync_seconds", "Time spent in WAL syncs", value=status.wal.sync_s)
        yield CounterMetricFamily("bft_wal_bytes", "Bytes written to the WAL", value=status.wal.bytes)

    def _journal(self, journal: JournalExtent, risks: JournalRisks) -> Iterator[Metric]:
        for name, (part, text) in _OF_JOURNAL.items():
            yield GaugeMetricFamily(f"bft_journal_{name}", text, value=getattr(journal, part))
        yield CounterMetricFamily(
            "bft_journal_damaged_segments", "Segments that were found damaged", value=journal.damaged_segments
        )
        cut = GaugeMetricFamily("bft_journal_cut_short", "1 if the replica keeps less than it should", labels=["cause"])
        cut.add_metric(["disk space"], int(journal.is_full and journal.bytes_allowed < journal.bytes_max))
        cut.add_metric(["write error"], int(bool(journal.failure)))
        yield cut
        yield GaugeMetricFamily(
            "bft_journal_throttled_tenants",
            "Tenants that are throttled for adding too much to the journal",
            value=len(risks.throttled),
        )
        for name, (part, text) in _OF_ARCHIVES.items():
            family = GaugeMetricFamily(f"bft_journal_archive_{name}", text, labels=["archive"])
            for archive in risks.archives:
                family.add_metric([archive.name], getattr(archive, part))
            yield family

    def _waits(self, status: ReportedStatus) -> Iterator[Metric]:
        """Yield the wait times.  Only overdue tenants get their own series, so a healthy cluster has none."""
        waits_ms = status.waits_ms
        longest_s = max(waits_ms.values(), default=0) / 1e3
        yield GaugeMetricFamily("bft_longest_wait_seconds", "Age of the oldest pending request", value=longest_s)
        overdue = GaugeMetricFamily(
            "bft_overdue_wait_seconds", "Age of a tenant's oldest request, if above the timeout", labels=["tenant"]
        )
        for tenant, wait_ms in waits_ms.items():
            if wait_ms > status.request_timeout_ms:
                overdue.add_metric([tenant], wait_ms / 1e3)
        yield overdue

    def _delays(self, status: ReportedStatus) -> Iterator[Metric]:
        delays = status.delays
        yield GaugeMetricFamily(
            "bft_cpu_wait_ratio",
            "Recent share of the time spent waiting for a CPU",
            value=delays.cpu_wait_percent / 100,
        )
        round_trips = GaugeMetricFamily("bft_peer_round_trip_seconds", "Recent round-trip time", labels=["peer"])
        for peer in status.peers:
            round_trips.add_metric([str(peer.id)], peer.round_trip_ms / 1e3)
        yield round_trips
        measured = status.turn_around or TurnAroundStatus()
        yield GaugeMetricFamily(
            "bft_primary_turn_around_seconds", "Mean wait of a request in this term", value=measured.mean_us / 1e6
        )
        yield GaugeMetricFamily(
            "bft_primary_tolerated_seconds", "Wait that this backup tolerates", value=measured.tolerated_us / 1e6
        )
        yield GaugeMetricFamily(
            "bft_primary_lost_time_ratio",
            "Time lost to the primary; 1 means a complaint",
            value=measured.lost_percent / 100,
        )
