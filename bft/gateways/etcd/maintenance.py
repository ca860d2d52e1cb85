"""etcd's services Cluster, Maintenance and Auth, as far as clients use the services to learn about the server."""

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from bft import kv
from bft.gateways.etcd.descriptors import added
from bft.gateways.etcd.errors import AUTH_OFF, NO_DEFRAGMENTATION, NO_ROOT, ONLY_NOSPACE
from bft.gateways.etcd.gateway import RAFT_TERM, Gateway, member_id
from bft.gateways.etcd.messages import (
    AlarmAction,
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    AuthStatusResponse,
    Empty,
    HashKVRequest,
    HashKVResponse,
    HeaderOnly,
    MemberListResponse,
    StatusResponse,
)
from bft.gateways.limits import current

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
        status = await self._gateway.status()
        size = max(status.size, 1)
        return StatusResponse(
            header=self._gateway.header(status.revision),
            version=VERSION,
            dbSize=size,
            dbSizeInUse=size,
            leader=self._gateway.member_id,
            raftIndex=status.revision,
            raftAppliedIndex=status.revision,
            raftTerm=RAFT_TERM,
            errors=[f"memberID:{member} alarm:NOSPACE " for member in self._alarms(status)],
        )

    async def alarm(self, request: AlarmRequest) -> AlarmResponse:
        """List the alarms, or set or clear one.  The alarm of a full store goes only when the store has more space."""
        members: list[int] = []
        if request.action != AlarmAction.GET and request.alarm == AlarmType.NOSPACE:
            is_set = request.action == AlarmAction.ACTIVATE
            was_set = kv.decode_alarm(await self._gateway.call(kv.encode_alarm(request.memberID, is_set=is_set)))
            members = [request.memberID] if is_set or was_set else []
        elif request.action == AlarmAction.ACTIVATE and request.alarm != AlarmType.NONE:
            raise ONLY_NOSPACE
        elif request.action == AlarmAction.GET and request.alarm != AlarmType.CORRUPT:
            members = self._alarms(await self._gateway.status())
        return AlarmResponse(alarms=[AlarmMember(memberID=member, alarm=AlarmType.NOSPACE) for member in members])

    def _alarms(self, status: kv.StoreStatus) -> list[int]:
        """The members that have the alarm NOSPACE."""
        return sorted({*status.alarms, *[self._gateway.member_id] * status.is_full})

    async def hash_kv(self, request: HashKVRequest) -> HashKVResponse:
        """A checksum of the store at a revision, to compare gateways."""
        checksum = 1  # as in etcd, an empty store's checksum is not 0
        pages = self._gateway.pages(kv.Range(revision=max(request.revision, 0)))
        while True:
            with current.get().child():  # only one page is in memory
                page = await anext(pages, None)
                if page is None:
                    break
            for key, entry in page.items:
                for part in (key, entry.value, b"%d %d %d" % (entry.mod_revision, entry.version, entry.lease)):
                    checksum = crc32(part, checksum)
        status = await self._gateway.status()
        return HashKVResponse(
            header=self._gateway.header(status.revision), hash=checksum, compact_revision=status.compacted
        )

    async def hash(self, _: Empty) -> HashKVResponse:
        """The same checksum, at the current revision."""
        answer = await self.hash_kv(HashKVRequest())
        answer.compact_revision = 0
        return answer

    async def defragment(self, _: Empty) -> HeaderOnly:
        """Refuse, because only a replica's own administrator may have the replica copy its state."""
        raise NO_DEFRAGMENTATION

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

    async def auth_status(self, _: Empty) -> AuthStatusResponse:
        """Authentication is off, and its settings are at their first revision."""
        return AuthStatusResponse(header=self._gateway.header((await self._gateway.status()).revision), authRevision=1)

    async def no_auth(self, _: Empty) -> HeaderOnly:
        """There are no users and no roles, and authentication is off."""
        return HeaderOnly(header=self._gateway.header((await self._gateway.status()).revision))
