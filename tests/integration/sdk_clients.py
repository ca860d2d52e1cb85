"""Clients of the SDK for a cluster that runs in this process."""

import asyncio
import threading
from contextlib import contextmanager
from typing import Any

import bft
from tests.helpers.nodes.cluster import (
    running_cluster,
)

QUICK: dict[str, Any] = {"request_timeout_ns": 500_000_000, "view_change_timeout_ns": 500_000_000}


def client_of(directory, identity: str = "test") -> bft.Client:
    return bft.connect(directory, identity=identity, timeout=60)


@contextmanager
def cluster_on_a_thread(directory):
    """Run the nodes on a separate thread, because the test's own thread blocks."""
    ready, stop = threading.Event(), threading.Event()

    async def serve() -> None:
        async with running_cluster(directory):
            ready.set()
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    try:
        assert ready.wait(20)
        yield
    finally:
        stop.set()
        thread.join()
