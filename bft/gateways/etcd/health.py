"""Checks whether the cluster is responding, and reports this to clients and proxies through gRPC's Health service."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from bft.client import NotAuthorised
from bft.errors import ApplicationError, BftError, Overloaded, RolledBack
from bft.gateways.etcd.errors import NO_LEADER, SERVICE_NOT_FOUND, Refused, refusal_of
from bft.gateways.etcd.gateway import Send
from bft.gateways.etcd.messages import HealthRequest, HealthResponse

PROBE_INTERVAL_S: Final = 1.0
_SILENT_INTERVALS_MAX: Final = 3  # etcd, too, waits for three election timeouts
_SERVING = 1
_NOT_SERVING = 2
_SERVICE_UNKNOWN = 3

type Probe = Callable[[], Awaitable[object]]


async def obstacle(probe: Probe) -> Refused | None:
    """Probe the cluster, and return None if it responds within about three seconds, or else the error for clients.

    A refusal counts as a response.
    """

    async def ask() -> Refused | None:
        while True:
            try:
                await probe()
            except Refused, ApplicationError, Overloaded:
                return None
            except (NotAuthorised, RolledBack) as error:  # retrying would not help
                return refusal_of(error)
            except BftError:
                await asyncio.sleep(PROBE_INTERVAL_S / 2)
            else:
                return None

    asking = asyncio.create_task(ask())
    try:
        for _ in range(_SILENT_INTERVALS_MAX):  # in steps, so that a pause of this process counts as one interval
            await asyncio.wait([asking], timeout=PROBE_INTERVAL_S)
            if asking.done():
                return asking.result()
        return NO_LEADER
    finally:
        asking.cancel()


class HealthService:
    """gRPC's Health service.  The gateway reports that it is serving as long as the cluster responds."""

    def __init__(self, probe: Probe) -> None:
        self._probe = probe
        self._watches = 0
        self._next: asyncio.Task[Refused | None] | None = None  # one probe for all watches

    async def check(self, request: HealthRequest) -> HealthResponse:
        """Report SERVING if the cluster responds."""
        if request.service:
            raise SERVICE_NOT_FOUND
        await self._probe()
        return HealthResponse(status=_SERVING)

    async def watch(self, request: HealthRequest, send: Send) -> None:
        """Send the current status, and then every change to it."""
        if request.service:  # the protocol keeps the call open, because the service might appear later
            await send(HealthResponse(status=_SERVICE_UNKNOWN))
            await asyncio.Future()
        self._watches += 1
        try:
            last_sent = 0
            refused = await obstacle(self._probe)
            while True:
                status = _NOT_SERVING if refused else _SERVING
                if status != last_sent:
                    last_sent = status
                    await send(HealthResponse(status=status))
                if self._next is None or self._next.done():
                    self._next = asyncio.create_task(self._probe_later())
                refused = await asyncio.shield(self._next)
        finally:
            self._watches -= 1
            if self._next is not None and not self._watches:
                self._next.cancel()
                self._next = None

    async def _probe_later(self) -> Refused | None:
        await asyncio.sleep(PROBE_INTERVAL_S)
        return await obstacle(self._probe)
