"""On an idle cluster, a query sees a date that is not older than the query, whichever way it is sent."""

import time
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest

import bft
from bft.cli import main
from bft.gateways.http.run import listening
from bft.gateways.listener import GatewayListener
from tests.helpers.nodes.cluster import add_client, make_cluster
from tests.helpers.services.almanac import Almanac
from tests.integration.sdk_clients import cluster_on_a_thread


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, durability="memory", service="lent:Almanac")
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture(autouse=True)
def every_date_is_too_old(monkeypatch):
    monkeypatch.setattr("bft.execution.reads.DATE_AGE_MAX_NS", 0)


def test_a_blocking_client_without_a_session_sees_the_current_date(cluster):
    with bft.sync.connect(cluster, session=False) as client:
        asked_ns = time.time_ns()
        assert client.service(Almanac).date_ns() >= asked_ns


def test_the_command_line_sees_the_current_date(cluster, capfd):
    asked_ns = time.time_ns()
    main.run(["query", "date_ns", "--cluster", str(cluster)])
    assert int(capfd.readouterr().out) >= asked_ns


async def test_a_user_of_the_gateway_sees_the_current_date(cluster, tmp_path):
    async with (
        bft.connect(cluster) as client,
        listening(client, GatewayListener(f"unix:{tmp_path}/s", None)),
        aiohttp.ClientSession("http://gateway", connector=aiohttp.UnixConnector(f"{tmp_path}/s")) as http,
    ):
        asked_ns = time.time_ns()
        async with http.post("/date_ns") as response:
            assert await response.json() >= asked_ns
