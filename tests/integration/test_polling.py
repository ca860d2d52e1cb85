"""Nothing that is polled does work that grows with the state or the load.  Work is counted in lines of our code."""

import asyncio
import json
import random
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import bft
from bft.client.admin import inspect
from bft.node import Node
from bft.node.monitoring.server import MonitoringServer
from bft.ops.directory import ClusterDirectory
from bft.ops.status.health import cluster_status
from bft.ops.status.observation import Observer
from bft.protocol.messages import Authenticated, Request, RequestKind
from tests.integration.harness import PATIENT, identity_of, make_cluster, running_cluster, until_all_executed

OURS = str(Path(bft.__file__).parent)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    make_cluster(tmp_path, 1, **PATIENT)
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


def lines_of(action: Callable[[], object]) -> int:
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
        action()
    finally:
        sys.settrace(earlier)
    return count


async def test_no_page_does_more_work_with_many_changed_keys_and_waiting_requests(tmp_path, node, server):
    pages = {path: page for path, page in server._server._pages.items() if path != "/status?root"}
    await write(tmp_path, node, 1)
    before = {path: lines_of(page) for path, page in pages.items()}
    await write(tmp_path, node, 2000)
    pool = node.core._pending.pool
    for number in range(2000):
        request = Request(bytes(32), 1, number, 0, RequestKind.QUERY, ())
        pool.add(Authenticated(request, b"", b""), "busy", 0)
    growth = {path: lines_of(page) - before[path] for path, page in pages.items()}
    pool.drop_queued("busy", bytes(32))
    assert max(growth.values()) < 1000, growth


async def test_the_dashboard_gets_no_expensive_root_on_either_port(tmp_path, node, server):
    await write(tmp_path, node, 1000)
    (local,) = await asyncio.to_thread(Observer(ClusterDirectory.open(tmp_path)).observe)
    remote = await inspect(node.config.cluster, 0, identity_of(tmp_path, "admin"))
    assert (local.reachable, local.status.state_root, remote["state_root"]) == (True, None, None)


async def test_commands_of_this_release_and_of_0_2_get_the_live_root(tmp_path, node, server):
    await write(tmp_path, node, 1000)
    statuses = [
        json.loads(await fetch(node, "GET /status HTTP/1.0\r\nHost: 127.0.0.1:7300")),
        await inspect(node.config.cluster, 0, identity_of(tmp_path, "admin"), needs_root=True),
        (await asyncio.to_thread(cluster_status, ClusterDirectory.open(tmp_path)))["replicas"][0],
    ]
    assert {status["state_root"] for status in statuses} == {node.core.state_root.hex()}
