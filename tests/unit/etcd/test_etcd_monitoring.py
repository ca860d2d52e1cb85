"""The pages for probes say whether the gateway, the cluster and the store are well."""

import asyncio

import aiohttp
import pytest

from bft.etcd import calls
from bft.etcd import messages as m
from bft.etcd.maintenance import MaintenanceService
from tests.unit.etcd.served import served


@pytest.fixture
async def get():
    async with served() as address, aiohttp.ClientSession(f"http://{address}") as session:

        async def page(path):
            async with session.get(path) as answer:
                return answer.status, await answer.text()

        yield page


async def test_a_gateway_with_a_cluster_is_healthy_and_ready(get):
    assert await get("/health") == (200, '{"health":"true","reason":""}')
    assert await get("/readyz") == (200, "ok\n")
    assert "etcd_server_has_leader 1" in (await get("/metrics"))[1]


async def test_a_gateway_without_a_cluster_is_alive_but_not_ready(get, monkeypatch):
    monkeypatch.setattr(calls, "PROBE_INTERVAL_S", 0.002)
    monkeypatch.setattr(MaintenanceService, "status", lambda *_: asyncio.Future())
    assert await get("/health") == (503, '{"health":"false","reason":"RAFT NO LEADER"}')
    assert (await get("/readyz"))[0] == 503
    assert "etcd_server_has_leader 0" in (await get("/metrics"))[1]
    assert (await get("/livez"))[0] == 200
    assert (await get("/health?serializable=true"))[0] == 200


async def test_a_full_store_is_unhealthy_unless_the_probe_excludes_that(get, monkeypatch):
    async def alarm(*_):
        return m.AlarmResponse(alarms=[m.AlarmMember(alarm=m.AlarmType.NOSPACE)])

    monkeypatch.setattr(MaintenanceService, "alarm", alarm)
    assert await get("/health") == (503, '{"health":"false","reason":"ALARM NOSPACE"}')
    assert (await get("/health?exclude=NOSPACE"))[0] == 200
