"""The administrator's signed order that a replica has its first start (docs/consensus.md, The first start)."""

from typing import NamedTuple

from bft.config import ClusterConfig
from bft.messagepack import pack
from bft_crypto.signatures import MemberStatement


class FirstStartOrder(NamedTuple):
    """Valid for one replica on one volume, in one epoch of one cluster."""

    replica_key: bytes
    volume: str  #: the id of the blank volume
    state_bytes: int  #: the size of the file `genesis` that is sent with the order; 0: none
    state_digest: bytes  #: the SHA-256 of that file

    def signing_input(self, cluster: ClusterConfig) -> bytes:
        """The bytes that the administrator's key signs."""
        return cluster.domain.signing_input(MemberStatement.FIRST_START, pack(tuple(self)))
