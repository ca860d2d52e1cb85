"""Nothing that is polled does work that grows with the state or the load.  Work is counted in lines of our code."""

import asyncio
import json
import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import bft
from bft.client.admin import inspect
from bft.gateways.etcd.calls import Calls
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.monitoring import Monitoring
from bft.gateways.probes import why_not_ready
from bft.ops.directory import ClusterDirectory
from bft.ops.status.health import cluster_status
from bft.ops.status.observation import Observer
from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.replica.monitoring.server import MonitoringServer
from bft.replica.node import Node
from tests.helpers.nodes.cluster import PATIENT, identity_of, make_cluster, running_cluster, until_all_executed

OURS = str(Path(bft.__file__).parent)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    make_cluster(tmp_path, 1, journal_interval_ns=3600 * SECOND, **PATIENT)
    async with running_cluster(tmp_path, 1) as (node,):
        yield node


@pytest.fixture
async def server(node: Node) -> AsyncIterator[MonitoringServer]:
    server = MonitoringServer(node.config.listen_admin, node, node.network.strangers)
    await server.start()
    yield server
    await server.stop()


async def write(directory: Path, node: Node, keys: int) -> None:
    async with bft.connect(directory, identity="test", timeout=60) as client:
        await asyncio.gather(*[client.put(random.randbytes(8), bytes(100), ttl=3600) for _ in range(keys)])
    await until_all_executed([node])


async def fetch(node: Node, request: str) -> bytes:
    reader, writer = await asyncio.open_connection(node.config.listen_admin.host, node.config.listen_admin.port)
    writer.write(f"{request}\r\n\r\n".encode())
    response = await reader.read()
    writer.close()
    return response.partition(b"\r\n\r\n")[2]


async def lines_of(action: Callable[[], object]) -> int:
    count = 0

    def trace(frame: FrameType, *_: object) -> Any:
        nonlocal count
        if not frame.f_code.co_filename.startswith(OURS):
            return None
        count += 1
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        result = action()
        if isinstance(result, Awaitable):
            await result
    finally:
        sys.settrace(earlier)
    return count


async def test_the_cost_of_replica_monitoring_does_not_grow_with_load(tmp_path, node, server):
    pages = {path: page for path, page in server._server._pages.items() if path != "/status?root"}
    await write(tmp_path, node, 1)
    before = {path: await lines_of(page) for path, page in pages.items()}
    await write(tmp_path, node, 2000)
    pool = node.core._pending.pool
    for number in range(2000):
        request = Request(bytes(32), 1, number, 0, RequestKind.QUERY, ())
        pool.add(Authenticated(request, b"", b""), "busy", 0)
    growth = {path: await lines_of(page) - before[path] for path, page in pages.items()}
    pool.drop_queued("busy", bytes(32))
    assert max(growth.values()) < 1000, growth


async def test_the_cost_of_gateway_monitoring_does_not_grow_with_changed_keys(tmp_path, node):
    async with bft.connect(tmp_path, identity="test", timeout=60) as client:
        maintenance = MaintenanceService(Gateway(client, name="test", address="http://localhost"))
        of_etcd = Monitoring(maintenance, Calls(maintenance.probe)).pages
        pages: dict[str, Callable[[], object]] = {path: partial(page, {}) for path, page in of_etcd.items()}
        pages["/readyz of the admin ports and of the HTTP gateway"] = partial(why_not_ready, client)

        async def least_lines() -> dict[str, int]:
            """The replica's timers run during some of the attempts."""
            return {path: min([await lines_of(page) for _ in range(20)]) for path, page in pages.items()}

        before = await least_lines()
        await write(tmp_path, node, 2000)
        unhashed_bytes = node.executor.unhashed_bytes
        growth = {path: lines - before[path] for path, lines in (await least_lines()).items()}
        assert max(growth.values()) < 1000, growth
        assert node.executor.unhashed_bytes >= unhashed_bytes  # only a first attempt would have done that work


async def test_dashboard_polling_does_not_compute_an_expensive_state_root(tmp_path, node, server):
    await write(tmp_path, node, 1000)
    (local,) = await asyncio.to_thread(Observer(ClusterDirectory.open(tmp_path)).observe)
    remote = await inspect(node.config.cluster, 0, identity_of(tmp_path, "admin"))
    assert (local.reachable, local.status.state_root, remote["state_root"]) == (True, None, None)


async def test_the_dashboard_asks_for_the_state_root_only_while_a_replica_is_idle(tmp_path, node, server):
    observer = Observer(ClusterDirectory.open(tmp_path))

    async def polled_root() -> str | None:
        (observation,) = await asyncio.to_thread(observer.observe)
        return observation.status.state_root

    for keys in (1000, 1, 1):
        await write(tmp_path, node, keys)
        assert await polled_root() is None
    roots = [await polled_root() for _ in range(4)]
    assert roots[-1] == node.core.state_root.hex()


async def test_commands_receive_the_live_state_root(tmp_path, node, server):
    await write(tmp_path, node, 1000)
    statuses = [
        json.loads(await fetch(node, "GET /status?root HTTP/1.0")),
        await inspect(node.config.cluster, 0, identity_of(tmp_path, "admin"), needs_root=True),
        (await asyncio.to_thread(cluster_status, ClusterDirectory.open(tmp_path)))["replicas"][0],
    ]
    assert {status["state_root"] for status in statuses} == {node.core.state_root.hex()}
