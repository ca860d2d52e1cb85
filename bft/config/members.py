"""The public facts of the members and their replicas, and the rules that all of them must meet together."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from bft.config.addresses import Address
from bft_crypto.certificates import Authority
from bft_crypto.keys import PublicKey
from bft_crypto.names import OWNER, is_member_name

MEMBERS_MAX: Final = 64
REPLICAS_MAX: Final = 64
AUTHORITIES_MAX: Final = 2  # of a member: the old and the new CA, while the clients get new certificates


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
        raise ValueError("two members have the same name")
    if len(set(keys)) < len(keys):
        raise ValueError("a key is there twice: each replica, CA and administrator needs its own")
    if len(members) > MEMBERS_MAX or not 1 <= len(replicas) <= REPLICAS_MAX:
        raise ValueError(f"a cluster has at most {MEMBERS_MAX} members, and 1 to {REPLICAS_MAX} replicas")
    if not 1 <= threshold <= len(members):
        raise ValueError(f"the threshold is from 1 to the number of members, {len(members)}")
    for replica in replicas:
        if replica.member not in names:
            raise ValueError(f"replica {replica.id} is of no member")
