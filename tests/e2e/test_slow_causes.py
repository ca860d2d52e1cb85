"""The doctor reports why real replicas are slow."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from bft.common.config import Address
from bft.ops.directory import ClusterDirectory
from bft.ops.doctor.diagnosis import diagnose
from bft.ops.free_addresses import free_base_port
from bft.ops.status.finding import Finding, Kind
from tests.helpers.nodes.cluster import PATIENT, make_cluster, replica_config, running
from tests.helpers.nodes.proxy import proxy
from tests.helpers.processes.cluster import wait_until
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.processes.shop import Found, ShopCode, call

pytestmark = pytest.mark.e2e


def findings_of(directory: Path, kind: Kind) -> list[Finding]:
    verdict, _ = diagnose(ClusterDirectory.open(directory))
    return [finding for finding in verdict.findings if finding.kind is kind]


@one_replica
def test_the_doctor_reports_an_operation_much_slower_than_its_charged_cost(found: Found, code: ShopCode):
    code.install(refund="library.sleep(0.5)")
    shop = found()
    shop.up()

    def is_reported() -> bool:
        for _ in range(3):
            call(shop, "refund", "item=vase")
        return any('"refund"' in finding.text for finding in findings_of(shop.directory, Kind.SLOW_SERVICE))

    wait_until(is_reported)


@pytest.mark.slow
async def test_the_doctor_reports_a_slow_link(tmp_path):
    cluster = make_cluster(tmp_path, **PATIENT)
    inner = Address("127.0.0.1", free_base_port(1))
    configs = [*[replica_config(tmp_path, each) for each in range(3)], replica_config(tmp_path, 3, listen_peer=inner)]
    async with AsyncExitStack() as stack:
        link = await stack.enter_async_context(proxy(cluster.replicas[3].peer, inner))
        link.pause_s = 0.9
        for config in configs:
            await stack.enter_async_context(running(config))
        while not (findings := await asyncio.to_thread(findings_of, tmp_path, Kind.SLOW_LINK)):
            pass
    assert all("and 3 is slow" in finding.text for finding in findings)
