"""The leases that a client has to revoke before it disconnects."""

import asyncio
from typing import Final, Protocol

CLEAN_UP_S: Final = 5.0  # how long a caller waits for a revocation; a lease that is not revoked expires by itself


class _Lease(Protocol):
    async def end(self) -> None: ...


class HeldLeases:
    """The leases of a client's `lease` and `lock` blocks, including those whose revocation is still in flight."""

    def __init__(self) -> None:
        self.is_closed = False
        self._held: set[_Lease] = set()
        self._revoking: dict[_Lease, asyncio.Task[None]] = {}

    def add(self, lease: _Lease) -> None:
        self._held.add(lease)

    async def release(self, lease: _Lease) -> None:
        """Revoke a lease. If that takes too long or the caller is cancelled, it continues in the background."""
        if lease in self._held:
            self._revoke(lease)
        if revoking := self._revoking.get(lease):
            await asyncio.wait([revoking], timeout=CLEAN_UP_S)

    async def close(self) -> None:
        """Revoke all leases, and wait at most `CLEAN_UP_S` for the cluster to confirm it."""
        self.is_closed = True
        for lease in list(self._held):
            self._revoke(lease)
        if self._revoking:
            await asyncio.wait(self._revoking.values(), timeout=CLEAN_UP_S)

    def _revoke(self, lease: _Lease) -> None:
        self._held.remove(lease)
        revoking = asyncio.create_task(lease.end(), name="bft client revocation")
        self._revoking[lease] = revoking
        revoking.add_done_callback(lambda _: self._revoking.pop(lease))
