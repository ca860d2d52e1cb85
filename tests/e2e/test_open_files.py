"""Connections never take the files that a replica needs for its own work."""

import asyncio
import socket
import subprocess
import sys
from contextlib import AsyncExitStack
from functools import partial

import pytest

from bft import connect
from bft.common.config import load_cluster
from bft.errors import NoQuorum
from bft.ops.status.observation import fetch_json
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.processes.cluster import ENVIRONMENT, issue_granted, make, make_patient, stop, wait_until

pytestmark = pytest.mark.e2e

FILES = 96


async def test_a_replica_with_few_open_files_refuses_clients_and_keeps_files_for_itself(tmp_path):
    cluster = make(tmp_path / "c")
    make_patient(cluster)
    issue_granted(cluster, "worker")
    replica = load_cluster(cluster.directory).replicas[0]
    worker = partial(connect, cluster.directory, identity="worker")
    async with AsyncExitStack() as stack:
        stack.callback(stop, cluster)
        up = f'ulimit -n {FILES} && "$0" -m bft.cli.main cluster up "$1"'
        await asyncio.to_thread(
            subprocess.check_call, ["sh", "-c", up, sys.executable, cluster.directory], env=ENVIRONMENT
        )
        clients_max = fetch_json(replica.admin, "/status", timeout_s=30)["clients_max"]
        assert clients_max < FILES
        clients = [await stack.enter_async_context(worker()) for _ in range(clients_max)]
        await until(lambda: all(each.connected for client in clients for each in client.status().replicas))
        with pytest.raises(NoQuorum, match="at its connection limit"):
            await stack.enter_async_context(worker(timeout=2))
        for _ in range(FILES):
            stack.enter_context(socket.create_connection((replica.client.host, replica.client.port)))

        def refusals() -> dict[str, int]:
            return dict(fetch_json(replica.admin, "/status", timeout_s=30)["refused_connections"]["client"])

        await asyncio.to_thread(wait_until, lambda: sum(refusals().values()) >= FILES // 2)
        assert "Too many open files" not in refusals()
        await clients[0].put(b"key", b"value")
