"""etcd's service Lease.  The leases are in the store, so every gateway knows every lease."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from bft import kv
from bft.errors import ApplicationError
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
_RENEWALS_MAX: Final = 1024  # of one stream at a time
_NO_LEASE: Final = "no_lease"  # the service's code for a lease that is over, or never was

_Renewal = tuple[Hold, asyncio.Task[LeaseKeepAliveResponse]]  # counts as a call until it is answered


class LeaseService:
    """Grants, keeps, revokes and lists leases.  Reads are ordered too, because only a batch advances the clock."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    async def grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        """Grant a lease; the cluster chooses the ID if the client gives none."""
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
        """End a lease, and answer when all its keys are removed."""
        operation = kv.encode_lease_revoke(request.ID)
        revoked = kv.decode_lease_revoke(await self._gateway.call(operation))
        while revoked.more:
            result = await self._call_if_exists(operation)
            if result is None:  # the replicas have removed the rest meanwhile
                return HeaderOnly(header=await self._header())
            revoked = kv.decode_lease_revoke(result)
        return HeaderOnly(header=self._gateway.header(revoked.revision))

    async def keep_alive(self, requests: AsyncIterator[LeaseRequest], send: Send) -> None:
        """Renew the leases side by side, and answer in the order of the requests."""
        renewals: asyncio.Queue[_Renewal | None] = asyncio.Queue(_RENEWALS_MAX)

        async def answer() -> None:
            while (renewal := await renewals.get()) is not None:
                with renewal[0]:
                    await send(await renewal[1])

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(answer())
            async for request in requests:
                await renewals.put((current.get().child(Limited.CALL), tasks.create_task(self._renew(request.ID))))
            await renewals.put(None)

    async def _renew(self, lease: int) -> LeaseKeepAliveResponse:
        """A TTL of 0 says that there is no such lease."""
        result = await self._call_if_exists(kv.encode_lease_keep_alive(lease))
        if result is None:
            return LeaseKeepAliveResponse(header=await self._header(), ID=lease)
        renewed = kv.decode_lease_keep_alive(result)
        return LeaseKeepAliveResponse(header=self._gateway.header(renewed.revision), ID=lease, TTL=round(renewed.ttl))

    async def time_to_live(self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse:
        """The remaining TTL of a lease, and the attached keys; a TTL of -1 says that there is no such lease."""
        answer = LeaseTimeToLiveResponse(ID=request.ID)
        following: bytes | None = b""
        while following is not None:
            limit = kv.RANGE_LIMIT_MAX if request.keys else 0
            result = await self._call_if_exists(kv.encode_lease_status(request.ID, following, limit))
            if result is None:
                return LeaseTimeToLiveResponse(header=await self._header(), ID=request.ID, TTL=-1)
            status = kv.decode_lease_status(result)
            answer.TTL, answer.grantedTTL = int(status.remaining), round(status.ttl)
            answer.keys.extend(status.keys)
            following = status.next if request.keys else None
        answer.header.CopyFrom(await self._header())
        return answer

    async def leases(self, _: Empty) -> LeaseLeasesResponse:
        """All leases; as in etcd, the lease that ends first comes first."""
        found: list[tuple[int, int]] = []
        following: int | None = 1
        while following is not None:
            page = kv.decode_leases(await self._gateway.call(kv.encode_leases(following)))
            found += zip(page.expires_ns, page.leases, strict=True)
            following = page.next
        answer = LeaseLeasesResponse(header=await self._header())
        for _expires_ns, lease in sorted(found):
            added(answer.leases).ID = lease
        return answer

    async def _call_if_exists(self, operation: bytes) -> bytes | None:
        """The result of an operation on a lease; None if there is no such lease."""
        try:
            return await self._gateway.call(operation)
        except ApplicationError as error:
            if error.code != _NO_LEASE:
                raise
        return None

    async def _header(self) -> ResponseHeader:
        return self._gateway.header((await self._gateway.status()).revision)
