"""The probe endpoints report the health of the gateway, the cluster and the store."""

import asyncio

import aiohttp
import pytest

from bft import kv
from bft.errors import ApplicationError
from bft.gateways.etcd import health
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import free_address, serving


@pytest.fixture
def cluster():
    return HarnessCluster()


@pytest.fixture
async def get(cluster):
    address = free_address()
    async with (
        gateway_on(cluster) as gateway,
        serving(gateway, address),
        aiohttp.ClientSession(f"http://{address}") as session,
    ):

        async def page(path):
            async with session.get(path) as answer:
                return answer.status, await answer.text()

        yield page


async def test_a_gateway_with_a_cluster_is_healthy_and_ready(get):
    assert await get("/health") == (200, '{"health":"true","reason":""}')
    assert await get("/readyz") == (200, "ok\n")
    assert "etcd_server_has_leader 1" in (await get("/metrics"))[1]


async def test_a_gateway_without_a_cluster_is_alive_but_not_ready(cluster, get, monkeypatch):
    monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.002)
    monkeypatch.setattr(cluster, "query", lambda *_, **__: asyncio.Future())
    assert await get("/health") == (503, '{"health":"false","reason":"RAFT NO LEADER"}')
    assert (await get("/readyz"))[0] == 503
    assert "etcd_server_has_leader 0" in (await get("/metrics"))[1]
    assert (await get("/livez"))[0] == 200
    assert (await get("/health?serializable=true"))[0] == 200


async def test_a_full_store_fails_the_health_check_unless_nospace_is_excluded(cluster, get):
    cluster.put(b"a", bytes(5000))
    cluster.harness.add_rules(("store-limit", 1000))
    with pytest.raises(ApplicationError, match="full"):
        cluster.put(b"b")
    assert await get("/health") == (503, '{"health":"false","reason":"ALARM NOSPACE"}')
    assert (await get("/health?exclude=NOSPACE"))[0] == 200
    cluster.execute(kv.encode_delete(b"a"))
    assert (await get("/health"))[0] == 200
