"""etcd's service Lease. The leases are in the store, so every gateway knows every lease."""

import secrets
from collections.abc import AsyncIterator
from typing import Final

from bft import kv
from bft.errors import ApplicationError
from bft.etcd.descriptors import added
from bft.etcd.errors import LEASE_NOT_FOUND, LEASE_TOO_LONG
from bft.etcd.gateway import Gateway, Send
from bft.etcd.messages import (
    Empty,
    HeaderOnly,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from bft.kv.types import LEASE_MAX, TTL_NS_MAX

TTL_MIN_S: Final = 2
TTL_MAX_S: Final = 9_000_000_000
_NO_LEASE: Final = "no_lease"  # the service's code for a lease that is over, or never was


class LeaseService:
    """Grants, keeps, revokes and lists leases."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    async def grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        """Grant a lease; the gateway chooses the ID if the client gives none."""
        if request.TTL > TTL_MAX_S:
            raise LEASE_TOO_LONG
        ttl = max(request.TTL, TTL_MIN_S)
        lease = request.ID or 1 + secrets.randbelow(LEASE_MAX)
        await self._gateway.ask(kv.encode_lease_grant(lease, min(ttl, TTL_NS_MAX // 10**9)))
        return LeaseGrantResponse(header=self._gateway.header(), ID=lease, TTL=ttl)

    async def revoke(self, request: LeaseRequest) -> HeaderOnly:
        """End a lease and remove the attached keys."""
        if not _is_number(request.ID):
            raise LEASE_NOT_FOUND
        revoked = kv.decode_lease_revoke(await self._gateway.ask(kv.encode_lease_revoke(request.ID)))
        self._gateway.follower.observe_revision(revoked.revision)
        return HeaderOnly(header=self._gateway.header())

    async def keep_alive(self, requests: AsyncIterator[LeaseRequest], send: Send) -> None:
        """Renew each lease; a TTL of 0 says that there is no such lease."""
        async for request in requests:
            answer = LeaseKeepAliveResponse(ID=request.ID)
            if _is_number(request.ID):
                try:
                    ttl = kv.decode_lease_keep_alive(await self._gateway.ask(kv.encode_lease_keep_alive(request.ID)))
                    answer.TTL = int(ttl)
                except ApplicationError as error:
                    if error.code != _NO_LEASE:
                        raise
            answer.header.CopyFrom(self._gateway.header())
            await send(answer)

    async def time_to_live(self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse:
        """The remaining TTL of a lease, and the attached keys; a TTL of -1 says that there is no such lease."""
        answer = LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        following: bytes | None = b"" if _is_number(request.ID) else None
        try:
            while following is not None:
                status = kv.decode_lease_status(await self._gateway.ask(kv.encode_lease_status(request.ID, following)))
                answer.TTL, answer.grantedTTL = int(status.remaining), int(status.ttl)
                following = None
                if request.keys:
                    answer.keys.extend(status.keys)
                    following = status.next
        except ApplicationError as error:
            if error.code != _NO_LEASE:
                raise
        answer.header.CopyFrom(self._gateway.header())
        return answer

    async def leases(self, _: Empty) -> LeaseLeasesResponse:
        """All leases."""
        answer = LeaseLeasesResponse()
        following: int | None = 1
        while following is not None:
            page = kv.decode_leases(await self._gateway.ask(kv.encode_leases(following)))
            for lease in page.leases:
                added(answer.leases).ID = lease
            following = page.next
        answer.header.CopyFrom(self._gateway.header())
        return answer


def _is_number(lease: int) -> bool:
    return 1 <= lease <= LEASE_MAX
