"""HTTP for operators and monitoring: /healthz, /readyz, /status and /metrics.

The port serves plain HTTP without login, and so should listen on 127.0.0.1.  No request changes anything or shows
stored data.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from importlib import import_module
from typing import Any, Final, Protocol

from bft.config import Address
from bft.net.http import PATIENCE_S, Document, HttpServer
from bft.net.tcp import cannot_listen
from bft.node.supervisor import report_readiness
from bft.rounds.strangers import Strangers

_METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"
_METRICS_MODULE: Final = "bft.node.monitoring.metrics"


class Monitored(Protocol):
    """A replica, whether or not it is part of the current epoch."""

    def status(self) -> dict[str, Any]:
        """The status document."""
        ...

    def figures(self) -> dict[str, Any]:
        """The parts of the status that exist already, so that reading them costs no work on the state."""
        ...

    def why_not_ready(self) -> str:
        """Empty if the replica votes, has caught up and hears a quorum; otherwise the reason."""
        ...


class MonitoringServer:
    """Serves the admin port, and reports the same readiness to systemd."""

    def __init__(
        self,
        address: Address,
        replica: Monitored,
        strangers: Strangers,
        disk_wait_ns: Callable[[], int] = lambda: 0,
        hang: Callable[[], str] = lambda: "",
    ) -> None:
        """`disk_wait_ns` and `hang` are called on another thread, because a write or the service may block the loop."""
        self._hang = hang
        self._disk_wait_ns = disk_wait_ns
        self._address = address
        self._replica = replica
        self._has_metrics = False
        self._reporting: asyncio.Task[None] | None = None
        self._server = HttpServer(
            {
                "/healthz": self._on_healthz,
                "/readyz": self._on_readyz,
                "/status": self._on_status,
                "/metrics": self._on_metrics,
            },
            strangers,
            obstacle=self._obstacle,
        )

    async def start(self) -> None:
        """Begin to serve.  Raises EnvironmentFailure when the address cannot be had."""
        try:
            self._server.start(self._address)
        except OSError as error:
            raise cannot_listen("admin", self._address, error) from error
        self._reporting = asyncio.ensure_future(report_readiness(self._replica.why_not_ready))

    async def stop(self) -> None:
        """Stop serving; idempotent."""
        if self._reporting is not None:
            self._reporting.cancel()
        await self._server.stop()

    def _obstacle(self) -> str:
        wait_s = self._disk_wait_ns() / 1e9
        return (
            f"waits for its disk: a write has not finished for {wait_s:.0f} s" if wait_s >= PATIENCE_S else self._hang()
        )

    def _on_healthz(self) -> Document:
        """An answer as long as the replica serves, even if the *cluster* makes no progress."""
        return Document.of({"status": "ok"})

    def _on_readyz(self) -> Document:
        return Document.of_probe(self._replica.why_not_ready())

    def _on_status(self) -> Document:
        return Document.of(self._replica.status())

    def _on_metrics(self) -> Document | Awaitable[Document]:
        if not self._has_metrics:
            return self._load_metrics()
        return Document(_METRICS, sys.modules[_METRICS_MODULE].exposition(self._replica.figures()))

    async def _load_metrics(self) -> Document:
        """Only a monitored replica loads the library, and on a thread: the protocol does not wait for the disk."""
        metrics = await asyncio.to_thread(import_module, _METRICS_MODULE)
        self._has_metrics = True
        return Document(_METRICS, metrics.exposition(self._replica.figures()))
