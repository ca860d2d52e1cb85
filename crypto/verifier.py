"""Verifies the signatures of messages with ed25519-dalek, which needs a fifth less time than libsodium.

Every replica has to accept the same signatures, whichever library it asks.  Otherwise a client could sign a request
that the primary accepts and the backups refuse.  RFC 8032 §5.1.7 leaves choices, so the rules stand here:

1. The key is a point of the prime-order subgroup.  `crypto.keys.PublicKey` checks that.
2. S is below the order of that subgroup, and R is not the neutral element.  `verify` checks that.
3. R is the encoding of [S]B - [k]A, without the cofactor.  The library checks that.

These are libsodium's rules for such a key: by rules 1 and 3, R can be no other point of small order.
"""

from binascii import b2a_base64
from functools import lru_cache
from typing import Final

from vodozemac import Ed25519PublicKey, Ed25519Signature, SignatureException

from crypto.keys import SIGNATURE_SIZE

_ORDER: Final = (2**252 + 27742317777372353535851937790883648493).to_bytes(32, "big")  # S is compared backwards
_NEUTRAL: Final = (1).to_bytes(32, "little")
_KEYS_KEPT: Final = 4096  # decoded, so that a signer pays for that once


def verify(public_raw: bytes, data: bytes, signature: bytes) -> bool:
    """As `crypto.keys.verify`, for a key that `PublicKey` accepts.  Holds the GIL, so threads gain nothing."""
    if len(signature) != SIGNATURE_SIZE:
        return False
    if signature[:32] == _NEUTRAL or signature[:31:-1] >= _ORDER:
        return False
    try:
        _decoded_key(public_raw).verify_signature(data, Ed25519Signature.from_base64(_base64(signature)))
    except SignatureException:
        return False
    return True


@lru_cache(maxsize=_KEYS_KEPT)
def _decoded_key(raw: bytes) -> Ed25519PublicKey:
    return Ed25519PublicKey.from_base64(_base64(raw))


def _base64(raw: bytes) -> str:
    return b2a_base64(raw, newline=False).decode()
