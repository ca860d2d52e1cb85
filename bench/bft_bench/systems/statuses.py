"""Read the statuses of a cluster's replicas through their client ports, wherever they run."""

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from bft.client.admin import BadResponse, connected
from bft.common.config.status import ReportedStatus
from bft.errors import InvalidMessage
from bft.ops.status.observation import administrator_of, open_present
from bft.ops.status.replica_status import read_status

type Status = ReportedStatus | None  # None: the server has no status, or does not answer

_ANSWER_S: Final = 10.0


class StatusReader:
    """Keeps an administrator's connection to each replica, so that asking costs no handshake."""

    def __init__(self, directory: Path) -> None:
        """Raises BftError if the directory has no usable admin certificate.  It may block on the network."""
        cluster = open_present(directory)
        self.config: Final = cluster.config
        self._identity = administrator_of(cluster)
        self._connections: dict[int, Any] = {}
        self._stack = AsyncExitStack()
        #: How far each replica's wall clock leads CLOCK_MONOTONIC, too low by the time that its last status travelled.
        self.clock_leads_s: dict[int, float] = {}

    async def read(self, *, needs_root: bool = False) -> list[Status]:
        """Return each replica's status."""
        return await asyncio.gather(*(self._ask(replica.id, needs_root=needs_root) for replica in self.config.replicas))

    async def aclose(self) -> None:
        await self._stack.aclose()

    async def _ask(self, replica: int, *, needs_root: bool) -> Status:
        try:
            async with asyncio.timeout(_ANSWER_S):
                admin = self._connections.get(replica)
                if admin is None or admin.connection.lost.done():
                    admin = await self._stack.enter_async_context(connected(self.config, replica, self._identity))
                    self._connections[replica] = admin
                document = await self._connections[replica].status(needs_root=needs_root)
            received = time.monotonic()
            status = read_status(document, n=len(self.config.replicas))
        except BadResponse, InvalidMessage, OSError, ValueError:
            return None
        self.clock_leads_s[replica] = (status.time or 0.0) - received
        return status
