"""The administrator's signed order for a replica's first start (see "The first start" in docs/consensus.md)."""

from typing import NamedTuple

from bft.common.config import ClusterConfig
from bft.protocol.messagepack import pack
from bft_crypto.signatures import MemberStatement


class FirstStartOrder(NamedTuple):
    """An order that is valid only for one replica, on one volume, in one epoch of one cluster."""

    replica_key: bytes
    volume: str  #: The id of the blank volume.
    state_bytes: int  #: The size of the `genesis` file sent with the order, or 0 if there is none.
    state_digest: bytes  #: The SHA-256 digest of that file.

    def signing_input(self, cluster: ClusterConfig) -> bytes:
        """Return the bytes to be signed with the administrator's key."""
        return cluster.domain.signing_input(MemberStatement.FIRST_START, pack(tuple(self)))
