"""etcd's services Cluster, Maintenance and Auth, as far as clients use the services to learn about the server."""

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from bft.etcd.descriptors import added
from bft.etcd.errors import AUTH_OFF, NO_ROOT, SERVICE_NOT_FOUND
from bft.etcd.gateway import RAFT_TERM, Gateway, member_id
from bft.etcd.messages import (
    AlarmResponse,
    Empty,
    HashKVRequest,
    HashKVResponse,
    HeaderOnly,
    HealthRequest,
    HealthResponse,
    MemberListResponse,
    StatusResponse,
)
from bft.etcd.transactions import view_at

VERSION: Final = "3.5.24"  # of etcd; kubeadm 1.34 refuses an older version


class MaintenanceService:
    """The gateway answers as a member, and as the leader, because every gateway serves every call."""

    def __init__(self, gateway: Gateway, members: Iterable[str] = ()) -> None:
        """`members` are the URLs of the other gateways; the gateway's own URL may be among them."""
        self._gateway = gateway
        self._members = sorted({gateway.address, *members})

    # --- Maintenance --------------------------------------------------------------------------------------------------

    async def status(self, _: Empty) -> StatusResponse:
        """The store's size and revision."""
        await self._gateway.follower.catch_up()
        mirror = self._gateway.mirror
        size = max(mirror.size, 1)
        index = max(mirror.revision, 1)
        return StatusResponse(
            header=self._gateway.header(),
            version=VERSION,
            dbSize=size,
            dbSizeInUse=size,
            leader=self._gateway.member_id,
            raftIndex=index,
            raftAppliedIndex=index,
            raftTerm=RAFT_TERM,
        )

    async def alarm(self, _: Empty) -> AlarmResponse:
        """No alarms."""
        return AlarmResponse()

    async def hash_kv(self, request: HashKVRequest) -> HashKVResponse:
        """A checksum of the store at a revision, to compare gateways."""
        await self._gateway.follower.catch_up()
        mirror = self._gateway.mirror
        checksum = 0
        for key, entry in view_at(mirror, request.revision).range(b"", None):
            for part in (key, entry.value, b"%d %d %d" % (entry.mod_revision, entry.version, entry.lease)):
                checksum = crc32(part, checksum)
        return HashKVResponse(header=self._gateway.header(), hash=checksum, compact_revision=mirror.oldest)

    async def hash(self, _: Empty) -> HashKVResponse:
        """The same checksum, at the current revision."""
        answer = await self.hash_kv(HashKVRequest())
        answer.compact_revision = 0
        return answer

    async def health(self, request: HealthRequest) -> HealthResponse:
        """Report SERVING if the cluster answers."""
        if request.service:
            raise SERVICE_NOT_FOUND
        await self._gateway.follower.catch_up()
        return HealthResponse(status=1)

    async def defragment(self, _: Empty) -> HeaderOnly:
        """Nothing to do."""
        return HeaderOnly()

    # --- Cluster ------------------------------------------------------------------------------------------------------

    async def member_list(self, _: Empty) -> MemberListResponse:
        """List the gateways, because some clients replace their endpoints with this list."""
        answer = MemberListResponse(header=self._gateway.header(0))
        for url in self._members:
            member = added(answer.members)
            member.ID = member_id(self._gateway.name, url)
            member.name = f"{self._gateway.name}-{member.ID:x}"
            member.peerURLs.append(url)
            member.clientURLs.append(url)
        return answer

    # --- Auth: certificates identify the client, and there are no passwords -------------------------------------------

    async def authenticate(self, _: Empty) -> HeaderOnly:
        """Refuse passwords, as etcd does while authentication is off."""
        raise AUTH_OFF

    async def auth_enable(self, _: Empty) -> HeaderOnly:
        """Refuse to begin with passwords."""
        raise NO_ROOT

    async def no_auth(self, _: Empty) -> HeaderOnly:
        """There are no users and no roles, and authentication is off."""
        return HeaderOnly(header=self._gateway.header())
