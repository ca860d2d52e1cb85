"""etcd's Lease service.  Leases are kept in the store, so every gateway knows every lease."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from bft import kv
from bft.errors import ApplicationError, Overloaded
from bft.gateways.etcd.descriptors import added
from bft.gateways.etcd.errors import LEASE_TOO_LONG
from bft.gateways.etcd.gateway import Gateway, Send
from bft.gateways.etcd.messages import (
    Empty,
    HeaderOnly,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    ResponseHeader,
)
from bft.gateways.limits import Hold, Limited, current

TTL_MIN_S: Final = 2
TTL_MAX_S: Final = kv.TTL_NS_MAX // 10**9
_RENEWALS_MAX: Final = 1024  # concurrent renewals on one stream
_REVISION_S: Final = 0.25  # how long the answer about a missing lease may hold up the later answers of its stream
_NO_LEASE: Final = "no_lease"  # the service's error code for a lease that has expired or never existed

type _Renewal = tuple[Hold, asyncio.Task[LeaseKeepAliveResponse]]  # counts as a call until it is answered


class LeaseService:
    """Grants, renews, revokes and lists leases.  Even reads are ordered, because only a batch advances the clock."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    async def grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        """Grant a lease.  The cluster chooses the ID if the client does not specify one."""
        if request.TTL > TTL_MAX_S:
            raise LEASE_TOO_LONG
        ttl = max(request.TTL, TTL_MIN_S)
        if lease := request.ID:
            revision = kv.decode_lease_grant(await self._gateway.call(kv.encode_lease_grant(lease, ttl))).revision
        else:
            granted = kv.decode_lease_new(await self._gateway.call(kv.encode_lease_new(ttl)))
            lease = granted.lease
            revision = granted.revision
        return LeaseGrantResponse(header=self._gateway.header(revision), ID=lease, TTL=ttl)

    async def revoke(self, request: LeaseRequest) -> HeaderOnly:
        """Revoke a lease, and respond once all of its keys have been deleted."""
        operation = kv.encode_lease_revoke(request.ID)
        revoked = kv.decode_lease_revoke(await self._gateway.call(operation))
        while revoked.more:
            result = await self._call_if_exists(operation)
            if result is None:  # the replicas have deleted the remaining keys in the meantime
                return HeaderOnly(header=await self._gateway.current_header())
            revoked = kv.decode_lease_revoke(result)
        return HeaderOnly(header=self._gateway.header(revoked.revision))

    async def keep_alive(self, requests: AsyncIterator[LeaseRequest], send: Send) -> None:
        """Renew leases concurrently, and respond in the order of the requests."""
        renewals: asyncio.Queue[_Renewal] = asyncio.Queue(_RENEWALS_MAX)

        async def answer() -> None:
            with suppress(asyncio.QueueShutDown):
                while True:
                    hold, response = await renewals.get()
                    with hold:
                        await send(await response)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(answer())
            async for request in requests:
                await renewals.put((current.get().child(Limited.CALL), tasks.create_task(self._renew(request.ID))))
            renewals.shutdown()

    async def _renew(self, lease: int) -> LeaseKeepAliveResponse:
        """Renew one lease.  A TTL of 0 in the response means that the lease does not exist."""
        result = await self._call_if_exists(kv.encode_lease_keep_alive(lease))
        if result is None:
            return LeaseKeepAliveResponse(header=await self._prompt_header(), ID=lease)
        renewed = kv.decode_lease_keep_alive(result)
        return LeaseKeepAliveResponse(header=self._gateway.header(renewed.revision), ID=lease, TTL=round(renewed.ttl))

    async def time_to_live(self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL and its attached keys.  A TTL of -1 means that the lease does not exist."""
        answer = LeaseTimeToLiveResponse(ID=request.ID)
        following: bytes | None = b""
        while following is not None:
            limit = kv.RANGE_LIMIT_MAX if request.keys else 0
            result = await self._call_if_exists(kv.encode_lease_status(request.ID, following, limit))
            if result is None:
                return LeaseTimeToLiveResponse(header=await self._gateway.current_header(), ID=request.ID, TTL=-1)
            status = kv.decode_lease_status(result)
            answer.TTL = int(status.remaining)
            answer.grantedTTL = round(status.ttl)
            answer.keys.extend(status.keys)
            following = status.next if request.keys else None
        answer.header.CopyFrom(await self._gateway.current_header())
        return answer

    async def leases(self, _: Empty) -> LeaseLeasesResponse:
        """List all leases in order of expiry, as etcd does."""
        found: list[tuple[int, int]] = []
        following: int | None = 1
        while following is not None:
            page = kv.decode_leases(await self._gateway.call(kv.encode_leases(following)))
            found += zip(page.expires_ns, page.leases, strict=True)
            following = page.next
        answer = LeaseLeasesResponse(header=await self._gateway.current_header())
        for _expires_ns, lease in sorted(found):
            added(answer.leases).ID = lease
        return answer

    async def _call_if_exists(self, operation: bytes) -> bytes | None:
        """Execute an operation on a lease and return its result, or None if the lease does not exist."""
        try:
            return await self._gateway.call(operation)
        except ApplicationError as error:
            if error.code != _NO_LEASE:
                raise
        return None

    async def _prompt_header(self) -> ResponseHeader:
        """Return a header, with the last known revision if reading the current one has to wait behind other calls."""
        try:
            async with asyncio.timeout(_REVISION_S):
                return await self._gateway.current_header()
        except Overloaded, TimeoutError:
            return self._gateway.header(self._gateway.latest_revision)
