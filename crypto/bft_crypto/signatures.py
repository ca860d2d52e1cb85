r"""Domain-separated signatures: a signature for one cluster, epoch or message kind is not valid for any other.

The signed bytes are as follows, with integers in big-endian order:

    "bft-signature-v1\0" | u16 length of cluster | cluster (UTF-8) | u64 epoch | u8 kind | payload

Every part before the payload has a fixed or explicit length, so two different inputs never have the same encoding.
"""

from dataclasses import dataclass, field
from enum import IntEnum

from bft_crypto.keys import PrivateKey
from bft_crypto.verifier import verify as verify_raw

_TAG = b"bft-signature-v1\0"
_CLUSTER_BYTES_MAX = 2**16 - 1
_EPOCH_MAX = 2**64 - 1


class MemberStatement(IntEnum):
    """The kinds of statement that a member signs outside the protocol. They are distinct from all message kinds."""

    FIRST_START = 251  # by the administrator's key: a replica on this volume has never signed anything
    POSSESSION = 252  # by a replica's key: the member holds the key
    CARD = 253  # by the administrator's key
    APPROVAL = 254  # by the administrator's key: of the digest of a proposal, or of a withdrawal


@dataclass(frozen=True, slots=True)
class Domain:
    """The cluster and epoch in which a signature is valid. Raises ValueError if either is too large to encode."""

    cluster: str
    epoch: int  # 0 <= epoch < 2**64
    _prefix: bytes = field(init=False, repr=False, compare=False)  # everything before the kind, built once

    def __post_init__(self) -> None:
        cluster = self.cluster.encode()
        if len(cluster) > _CLUSTER_BYTES_MAX:
            raise ValueError(f"a cluster id must be at most {_CLUSTER_BYTES_MAX} bytes long, got {len(cluster)}")
        if not 0 <= self.epoch <= _EPOCH_MAX:
            raise ValueError(f"an epoch must be an unsigned 64-bit number, got {self.epoch}")
        prefix = _TAG + len(cluster).to_bytes(2, "big") + cluster + self.epoch.to_bytes(8, "big")
        object.__setattr__(self, "_prefix", prefix)

    def signing_input(self, kind: int, payload: bytes) -> bytes:
        """Return the exact bytes to sign for a message of `kind`. Raises ValueError unless `kind` is 0 to 255."""
        if not 0 <= kind <= 255:
            raise ValueError(f"a message kind must fit in one byte, got {kind}")
        return self._prefix + kind.to_bytes() + payload


def sign(key: PrivateKey, domain: Domain, kind: int, payload: bytes) -> bytes:
    """Sign `payload` as a message of `kind` in `domain`, and return the 64-byte signature."""
    return key.sign(domain.signing_input(kind, payload))


def verify(public_raw: bytes, domain: Domain, kind: int, payload: bytes, signature: bytes) -> bool:
    """Return whether `signature` is a valid signature by `public_raw` of `payload`, for this `kind` and `domain`."""
    return verify_raw(public_raw, domain.signing_input(kind, payload), signature)
