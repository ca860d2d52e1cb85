"""A primary whose process is killed."""

import asyncio

import pytest

from bft.client import connect
from bft.consensus.effects import ViewChangeCause
from tests.helpers.processes.cluster import ProcessCluster, causes_of_view_changes, kill, make_patient, wait_until

pytestmark = pytest.mark.e2e


async def test_a_killed_primary_is_replaced_because_its_port_is_closed(cluster: ProcessCluster) -> None:
    make_patient(cluster)
    cluster.up()
    await asyncio.to_thread(wait_until, lambda: cluster.status()["tolerates"] == 1)
    async with connect(cluster.directory, timeout=60.0) as client:
        await client.put("before", "1")
        await asyncio.to_thread(kill, cluster, 0)
        await client.put("after", "2")
    backups = (await asyncio.to_thread(cluster.status))["replicas"][1:]
    assert sum(backup["complaints"].get("unreachable_primary", 0) for backup in backups) >= 2
    causes = causes_of_view_changes(cluster)
    assert ViewChangeCause.UNREACHABLE_PRIMARY in causes
    assert ViewChangeCause.REQUEST_TIMEOUT not in causes
