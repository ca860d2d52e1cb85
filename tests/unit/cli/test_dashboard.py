"""The cluster in the browser: the page and the server."""

import asyncio
import json
import re
import time
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops import dashboard
from bft.ops.dashboard import server
from bft.ops.directory import ClusterDirectory
from bft.ops.status.observation import Observation, Observer
from tests.helpers.processes.dashboard import fetch, served
from tests.helpers.status.reports import down, up

PARTS = ("page.html", "page.css", "page.js")


def test_the_dashboard_serves_the_same_data_as_cluster_status(bft, cluster):
    with served(cluster) as address:
        policy, page = fetch(address, "/")
        _, condition = fetch(address, "/cluster.json")
    assert policy is not None
    assert policy.startswith("default-src 'self'")
    assert "page.js" in page
    shown = json.loads(condition)
    del shown["time"], shown["figures"]
    assert shown == json.loads(bft("cluster", "status", cluster, "--json").out)


async def test_the_dashboard_shows_no_key_that_the_administrator_can_see(cluster, monkeypatch):
    figures = {"version": 2, "is_complete": True, "rows_done": 9, "rows_left": 0, "duplicates": 0, "set_aside": 1}
    migration = figures | {"failing_key": "patients/ada", "set_aside_keys": ["patients/ada"]}
    service = {"version": 2, "operations": {}, "migrations": {"patients": migration}}
    monkeypatch.setattr(Observer, "observe", lambda _: [up(replica, service=service) for replica in range(4)])
    shown = await server._Condition(ClusterDirectory.open(cluster)).document()
    assert shown["service"]["migrations"]["patients"]["set_aside"] == 1
    assert "patients/ada" not in str(shown)


def test_a_port_conflict_produces_a_one_line_error(bft, cluster):
    with served(cluster) as address:
        port = address.rpartition(":")[2]
        result = bft("cluster", "dashboard", cluster, "--port", port)
    assert result.code == ExitCode.ENVIRONMENT
    assert result.err.startswith(f"error: could not listen on 127.0.0.1:{port}: Address already in use; choose")


@pytest.mark.parametrize("part", PARTS)
def test_the_page_references_no_external_urls(part):
    text = (Path(dashboard.__file__).parent / part).read_text()
    assert set(re.findall(r"https?://[^\"]+", text)) <= {"http://www.w3.org/2000/svg"}


def test_the_page_never_inserts_replica_data_as_html():
    script = (Path(dashboard.__file__).parent / "page.js").read_text()
    assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|eval\(|DOMParser", script)


async def test_concurrent_page_requests_share_one_poll_of_the_replicas(cluster, monkeypatch):
    asked = []

    def observe(observer: Observer) -> list[Observation]:
        asked.append(observer)
        return [down(replica) for replica in range(4)]

    monkeypatch.setattr(Observer, "observe", observe)
    monkeypatch.setattr(server, "describe", lambda directory, observations: {"replicas": observations})
    condition = server._Condition(ClusterDirectory.open(cluster))
    await asyncio.gather(*[condition.document() for _ in range(5)])
    assert len(asked) == 1


async def test_the_dashboard_still_refreshes_after_the_clock_is_set_back(cluster, monkeypatch):
    """Regression: the page showed an hour-old state as live."""
    monkeypatch.setattr(Observer, "observe", lambda _: [down(replica) for replica in range(4)])
    monkeypatch.setattr(server, "describe", lambda directory, observations: {"replicas": observations})
    monkeypatch.setattr(server, "_FRESH_S", 0)
    condition = server._Condition(ClusterDirectory.open(cluster))
    before = await condition.document()
    monkeypatch.setattr(time, "time", lambda: 0.0)
    assert await condition.document() is not before
