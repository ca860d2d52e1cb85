"""The public facts of the members and their replicas, and the rules that all of them must meet together."""

from collections.abc import Sequence
from dataclasses import dataclass

from bft.config.addresses import Address
from bft.rules.limits import AUTHORITIES_MAX, MEMBERS_MAX, REPLICAS_MAX
from bft.rules.refusals import RefusalKind
from bft_crypto.certificates import Authority
from bft_crypto.keys import PublicKey
from bft_crypto.names import OWNER, is_member_name


@dataclass(frozen=True, slots=True)
class Member:
    """An organisation with one vote.  Raises ValueError."""

    name: str
    administrator: bytes  # the raw Ed25519 key that signs the member's card and approvals
    authorities: tuple[Authority, ...]  # the CAs that certify the member's names, the newest last

    def __post_init__(self) -> None:
        if not is_member_name(self.name):
            raise ValueError("a member's name is 1 to 32 of a-z 0-9 -, and begins with a letter")
        PublicKey(self.administrator)
        if not 1 <= len(self.authorities) <= AUTHORITIES_MAX or any(ca.member != self.name for ca in self.authorities):
            raise ValueError(f"{self.name} needs one or two CAs that bear its name")


@dataclass(frozen=True, slots=True)
class ReplicaEntry:
    """The public facts of a replica: the pinned key, the advertised addresses, and the member that runs it."""

    id: int
    public_key: bytes  # raw Ed25519, 32 bytes
    peer: Address
    client: Address
    admin: Address
    member: str = OWNER


def validate_members(members: Sequence[Member], replicas: Sequence[ReplicaEntry], threshold: int) -> None:
    """Raise ValueError unless the members can govern a cluster.  No address counts, because proxies may differ."""
    names = {member.name for member in members}
    keys = [replica.public_key for replica in replicas]
    for member in members:
        keys += [member.administrator, *[authority.public_raw for authority in member.authorities]]
    if len(names) < len(members):
        raise ValueError(RefusalKind.MEMBER_TWICE.error())
    if len(set(keys)) < len(keys):
        raise ValueError(RefusalKind.PUBLIC_KEY_TWICE.error())
    if len(members) > MEMBERS_MAX or not 1 <= len(replicas) <= REPLICAS_MAX:
        raise ValueError(RefusalKind.CLUSTER_SIZE.error(members_max=MEMBERS_MAX, replicas_max=REPLICAS_MAX))
    if not 1 <= threshold <= len(members):
        raise ValueError(RefusalKind.THRESHOLD_RANGE.error(members=len(members)))
    for replica in replicas:
        if replica.member not in names:
            raise ValueError(RefusalKind.REPLICA_WITHOUT_MEMBER.error(replica=replica.id))
