"""HTTP for operators and monitoring: /healthz, /status and /metrics.

The port serves plain HTTP without login, and so should listen on 127.0.0.1.  No request changes anything or shows
stored data.
"""

import asyncio
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final, TypeAlias

from bft.config import Address
from bft.net.http import PATIENCE_S, Document, HttpServer
from bft.net.tcp import cannot_listen

_METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"
StatusSource: TypeAlias = Callable[[], dict[str, Any]]


class MonitoringServer:
    """Serves the document that `status` returns."""

    def __init__(self, address: Address, status: StatusSource, disk_wait_ns: Callable[[], int] = lambda: 0) -> None:
        """`disk_wait_ns` is called on another thread, because a write may block the event loop."""
        self._disk_wait_ns = disk_wait_ns
        self._address = address
        self._status = status
        self._server = HttpServer(
            {
                "/healthz": self._on_healthz,
                "/status": self._on_status,
                "/metrics": self._on_metrics,
            },
            obstacle=self._obstacle,
        )

    async def start(self) -> None:
        """Begin to serve.  Raises EnvironmentFailure when the address cannot be had."""
        try:
            self._server.start(self._address)
        except OSError as error:
            raise cannot_listen("admin", self._address, error) from error

    async def stop(self) -> None:
        """Stop serving; idempotent."""
        await self._server.stop()

    def _obstacle(self) -> str:
        wait_s = self._disk_wait_ns() / 1e9
        return f"waits for its disk: a write has not finished for {wait_s:.0f} s" if wait_s >= PATIENCE_S else ""

    async def _on_healthz(self) -> Document:
        """An answer as long as the replica serves, even if the *cluster* makes no progress."""
        return Document.of({"status": "ok"})

    async def _on_status(self) -> Document:
        return Document.of(self._status())

    async def _on_metrics(self) -> Document:
        # Only a monitored replica loads the library, and on a thread: the protocol does not wait for the disk.
        metrics = await asyncio.to_thread(import_module, "bft.node.metrics")
        return Document(_METRICS, metrics.exposition(self._status()))
