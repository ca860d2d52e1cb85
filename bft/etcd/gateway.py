"""The parts that all of etcd's services share: the cluster, the mirror of the store, and the response header."""

from collections.abc import Awaitable, Callable
from hashlib import sha256
from typing import Final

from bft.etcd.descriptors import Message
from bft.etcd.errors import TOO_LARGE
from bft.etcd.follower import ClusterClient, Follower
from bft.etcd.messages import ResponseHeader
from bft.etcd.mirror import Mirror

Send = Callable[[Message], Awaitable[None]]  # the server's side of a stream
RAFT_TERM: Final = 1  # any value above 0 will do for clients


class Gateway:
    """A client of the cluster on behalf of etcd's clients. All state is in the cluster, so many gateways may run."""

    def __init__(self, cluster: ClusterClient, *, name: str, address: str) -> None:
        """`name` is the cluster's, and `address` where clients reach this gateway."""
        self.name = name
        self.address = address
        self.cluster_id = _number(name)
        self.member_id = member_id(name, address)
        self.mirror = Mirror()
        self.follower = Follower(cluster, self.mirror)
        self._cluster = cluster

    async def ask(self, operation: bytes) -> bytes:
        """Have the cluster execute an operation. Raises Refused if the operation is too large, and BftError."""
        try:
            return (await self._cluster.call(operation)).value
        except ValueError:
            raise TOO_LARGE from None

    def header(self, revision: int | None = None) -> ResponseHeader:
        """The header of a response; the default revision is the latest that the gateway knows."""
        at = max(self.follower.known, 1) if revision is None else revision
        return ResponseHeader(cluster_id=self.cluster_id, member_id=self.member_id, raft_term=RAFT_TERM, revision=at)


def member_id(cluster: str, url: str) -> int:
    """The ID of the gateway at a URL, which all gateways of a cluster agree on."""
    return _number(f"{cluster} {url}")


def _number(name: str) -> int:
    """An id above 0 that is the same each time, and below 2**63, as not every client knows unsigned numbers."""
    return int.from_bytes(sha256(name.encode()).digest()[:8], "big") >> 1 or 1
