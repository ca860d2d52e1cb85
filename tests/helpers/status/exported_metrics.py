"""The metrics that a replica, an archive and a copy export."""

from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from bft.client.lie_metrics import lie_exposition
from bft.client.lies import Lie, LieKind
from bft.common.config.status import JournalExtent
from bft.ops.copy import metrics as copy_metrics
from bft.ops.copy.copier import CopyStatus
from bft.ops.copy.writer import Head
from bft.ops.journal.sync import Synced, metrics_of
from bft.replica.monitoring import metrics
from tests.helpers.status.reports import up

JOURNAL = dict.fromkeys(JournalExtent.__struct_fields__, 0) | {"is_full": False, "failure": ""}


def exported(**changes: Any) -> CollectorRegistry:
    """The metrics of a replica that did nothing yet, but for these parts of its status."""
    status: dict[str, Any] = {"journal": JOURNAL, "time": 0}
    status |= {"store": {"bytes": 0, "bytes_max": 1}, "quotas": [{"scope": "a", "unit": "keys", "used": 0, "limit": 1}]}
    status |= {"waits_ms": {}, "request_timeout_ms": 2000}
    status |= {"certificates": [{"name": "alice", "not_after": 1}]}
    status |= {"service_failures": [{"occasion": "timer", "count": 0, "latest": "", "age_s": 0}]}
    archive = {"name": "auditor", "size": 0, "time": 0, "lag_bytes": 0}
    status |= {"journal_risks": {"archives": [archive], "throttled": [], "has_all_hashes": True}}
    registry = CollectorRegistry()
    registry.register(metrics.StatusCollector(up(0, **status | changes).status))
    return registry


def all_names() -> set[str]:
    return {name for name, _, _ in all_metrics()}


def all_metrics() -> list[tuple[str, str, str]]:
    """The name, the labels and the help text of each metric.  The manual's table is made from them."""
    some = {name: {"any": 1} for name in (*metrics._BY_LABEL, "queues", "phase_us", "crowded_identities")}
    registry = exported(**some, waits_ms={"alice": 3000}, peers=[{"id": 1, "connected": True, "error": ""}])
    families = [*registry.collect(), *metrics_of(Synced(0, 0, None, 0, ""))]
    head = Head(cluster="", service="", version=1, seq=0, time_ns=0, next_offset=1, root="")
    families += copy_metrics.metrics_of(CopyStatus("copy.db", head, 0, 0.0))
    families += text_string_to_metric_families(lie_exposition("gateway", {Lie(LieKind.STATE, "any"): 1.0}).decode())
    samples = [(family.samples[0], family.documentation) for family in families]  # fails if the status above lacks one
    return sorted((sample.name, ", ".join(sample.labels), text) for sample, text in samples)
