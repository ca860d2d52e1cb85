"""The other end of a connection, as both replicas and clients see it."""

from msgspec import Struct

from bft.protocol.messages import ReplicaId
from bft_crypto.certificates import Subject


class Remote(Struct, frozen=True):
    """The identity of the other end of a connection, according to its verified certificate."""

    subject: Subject
    key: bytes
    authority: bytes  # the key of the CA
    serial: int
    replica: ReplicaId | None  # the replica for which the members pinned this key, if any
    not_after: int = 0  # when the certificate expires, in ns since 1970
    not_before: int = 0
