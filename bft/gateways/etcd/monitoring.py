"""etcd's pages for probes and monitoring systems: /version, /health, /livez, /readyz and /metrics."""

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from bft.client.lie_metrics import lie_exposition
from bft.gateways.etcd.calls import Calls
from bft.gateways.etcd.errors import NO_LEADER, GrpcStatus
from bft.gateways.etcd.health import obstacle
from bft.gateways.etcd.maintenance import VERSION, MaintenanceService
from bft.gateways.etcd.messages import AlarmRequest, AlarmType, Empty, StatusResponse
from bft.gateways.probes import METRICS_TYPE

JSON: Final = "application/json"
TEXT: Final = "text/plain; charset=utf-8"

type Query = Mapping[str, list[str]]


class Page(NamedTuple):
    """A complete HTTP response."""

    status: HTTPStatus
    content_type: str
    body: bytes


class Monitoring:
    """Generates the monitoring pages.  A page that needs the cluster waits at most about three seconds for it."""

    def __init__(self, maintenance: MaintenanceService, calls: Calls) -> None:
        self._maintenance = maintenance
        self._calls = calls
        self.pages: Final[Mapping[str, Callable[[Query], Awaitable[Page]]]] = {
            "/version": self._version,
            "/health": self._health,
            "/livez": self._livez,
            "/readyz": self._readyz,
            "/metrics": self._metrics,
        }

    async def _version(self, _: Query) -> Page:
        return json_page({"etcdserver": VERSION, "etcdcluster": f"{VERSION.rpartition('.')[0]}.0"})

    async def _health(self, query: Query) -> Page:
        """Report the cluster's health or, with `serializable=true` as in a liveness probe, only the gateway's."""
        reasons: list[str] = []

        async def read_alarms() -> None:
            names = [AlarmType(member.alarm).name for member in (await self._maintenance.alarm(AlarmRequest())).alarms]
            reasons.extend(f"ALARM {name}" for name in names if name not in query.get("exclude", []))

        if query.get("serializable") != ["true"]:
            refused = await obstacle(read_alarms)
            if refused is not None:
                reasons.append("RAFT NO LEADER" if refused is NO_LEADER else refused.text)
        if reasons:
            return json_page({"health": "false", "reason": reasons[0]}, HTTPStatus.SERVICE_UNAVAILABLE)
        return json_page({"health": "true", "reason": ""})

    async def _livez(self, _: Query) -> Page:
        """Report liveness without contacting the cluster, because restarting the gateway would not fix the cluster."""
        return Page(HTTPStatus.OK, TEXT, b"ok\n")

    async def _readyz(self, _: Query) -> Page:
        refused = await obstacle(self._maintenance.probe)
        if refused is None:
            return Page(HTTPStatus.OK, TEXT, b"ok\n")
        why = "the cluster is not responding" if refused is NO_LEADER else refused.text
        return Page(HTTPStatus.SERVICE_UNAVAILABLE, TEXT, f"[-]linearizable_read failed: {why}\n".encode())

    async def _metrics(self, _: Query) -> Page:
        statuses: list[StatusResponse] = []

        async def read_status() -> None:
            statuses.append(await self._maintenance.status(Empty()))

        has_leader = await obstacle(read_status) is None
        registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        registry.register(_Metrics(self._calls, next(iter(statuses), None), has_leader=has_leader))
        return Page(HTTPStatus.OK, METRICS_TYPE, generate_latest(registry) + lie_exposition("gateway"))


class _Metrics(Collector):
    """The etcd metrics that are meaningful for a gateway, under their etcd names."""

    def __init__(self, calls: Calls, status: StatusResponse | None, *, has_leader: bool) -> None:
        self._calls = calls
        self._status = status
        self._has_leader = has_leader

    def collect(self) -> Iterator[Metric]:
        version = GaugeMetricFamily("etcd_server_version", "The version of the etcd API.", labels=["server_version"])
        version.add_metric([VERSION], 1)
        yield version
        yield GaugeMetricFamily("etcd_server_has_leader", "1 if the cluster is responding.", int(self._has_leader))
        if self._status is not None:
            yield GaugeMetricFamily("etcd_mvcc_db_total_size_in_bytes", "The store's size.", self._status.dbSize)
            revision = self._status.header.revision
            yield GaugeMetricFamily("etcd_debugging_mvcc_current_revision", "The store's revision.", revision)
        labels = ["grpc_service", "grpc_method", "grpc_code"]
        handled = CounterMetricFamily("grpc_server_handled", "Calls that the gateway answered.", labels=labels)
        for (path, status), count in self._calls.handled.items():
            code = status.name if status is GrpcStatus.OK else status.name.title().replace("_", "")
            handled.add_metric([*path.split("/"), code], count)
        yield handled


def json_text(document: object) -> str:
    """Encode a document as JSON without spaces, as etcd does."""
    return json.dumps(document, separators=(",", ":"))


def json_page(document: object, status: HTTPStatus = HTTPStatus.OK) -> Page:
    """Return a response that contains one JSON document."""
    return Page(status, JSON, json_text(document).encode())
