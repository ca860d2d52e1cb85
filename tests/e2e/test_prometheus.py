"""A real Prometheus scrapes real replicas, with the rules and the dashboard of deploy/monitoring."""

import json
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from bft.common.config import load_cluster
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, kill, wait_until
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("prometheus"), pytest.mark.timeout(300)]
MONITORING = ROOT / "deploy" / "monitoring"


class Prometheus:
    def __init__(self, port: int) -> None:
        self._port = port

    def ask(self, path: str, **query: object) -> Any:
        url = f"http://127.0.0.1:{self._port}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            error.close()
            raise

    def knows_cluster(self) -> bool:
        with suppress(OSError):
            return bool(self.ask("query", query="job:bft_reports_needed")["result"])
        return False

    def alerts(self) -> set[str]:
        """Return the alerts that are firing, or will fire once their `for` has passed."""
        return {each["labels"]["alertname"] for each in self.ask("alerts")["alerts"]}


@contextmanager
def scraping(cluster: ProcessCluster, replicas: list[int], place: Path) -> Iterator[Prometheus]:
    targets = [str(load_cluster(cluster.directory).replicas[replica].admin) for replica in replicas]
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(MONITORING / "alerts.yml")],
        "scrape_configs": [{"job_name": "bft", "static_configs": [{"targets": targets}]}],
    }
    (place / "prometheus.yml").write_text(json.dumps(settings))
    port = free_base_port(1)
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    with subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{port}"], cwd=place) as process:
        try:
            prometheus = Prometheus(port)
            wait_until(prometheus.knows_cluster)
            yield prometheus
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("scraped", "of_others"), [([0, 1, 2, 3], {"BftReplicaDown"}), ([0], set())], ids=["all", "the own replica"]
)
def test_the_alerts_follow_a_cluster_from_health_to_an_outage_and_back(running, tmp_path, scraped, of_others):
    with scraping(running, scraped, tmp_path) as prometheus:
        wait_until(lambda: prometheus.alerts() == set())
        kill(running, 3)
        wait_until(lambda: prometheus.alerts() == {"BftNoFaultTolerance"} | of_others)
        kill(running, 2)
        kill(running, 1)
        wait_until(lambda: prometheus.alerts() == {"BftNoQuorum", "BftReplicaNotReady"} | of_others)
        running.up()
        wait_until(lambda: prometheus.alerts() == set())
        assert {rule["health"] for group in prometheus.ask("rules")["groups"] for rule in group["rules"]} == {"ok"}


def test_dashboard_queries_work_over_a_time_range_that_starts_without_targets(running, tmp_path):
    """Prometheus 2.42 fails a whole range if the first argument of `topk` is NaN at a single moment."""
    panels = json.loads((MONITORING / "grafana.json").read_text())["panels"]
    with scraping(running, [0, 1, 2, 3], tmp_path) as prometheus:
        for target in [target for panel in panels for target in panel.get("targets", ())]:
            query = target["expr"].replace("$__rate_interval", "4m")
            prometheus.ask("query_range", query=query, start=time.time() - 600, end=time.time(), step=1)
