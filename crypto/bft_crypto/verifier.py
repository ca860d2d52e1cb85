"""The one Ed25519 verifier of replicas, clients and offline checks: ed25519-dalek, by vodozemac.

Everybody has to accept the same signatures.  Otherwise a client could sign a request that the primary accepts and the
backups refuse.  RFC 8032 §5.1.7 leaves choices, and libraries choose differently, so the rules stand here:

1. The key is the canonical encoding of a point of the prime-order subgroup, and not the neutral element.
   `bft_crypto.keys.PublicKey` checks that.
2. S is below the order of that subgroup, and R is not the neutral element.  `verify` checks that.
3. R is the encoding of [S]B - [k]A, without the cofactor.  The library checks that.

By rules 1 and 3, R can be no other point of small order.  No third party can turn a valid signature into another one.
"""

from binascii import b2a_base64
from functools import lru_cache
from typing import Final

from vodozemac import Ed25519PublicKey, Ed25519Signature, SignatureException

from bft_crypto.keys import SIGNATURE_SIZE, InvalidKey, PublicKey

_ORDER: Final = (2**252 + 27742317777372353535851937790883648493).to_bytes(32, "big")  # S is compared backwards
_NEUTRAL: Final = (1).to_bytes(32, "little")
_KEYS_CACHED_MAX: Final = 16_384  # checked and decoded, so that a signer pays for that once


def verify(public_raw: bytes, data: bytes, signature: bytes) -> bool:
    """Whether `signature` is `public_raw`'s over `data`; an invalid key or a malformed signature is simply False.

    Holds the GIL, so threads gain nothing.
    """
    if len(signature) != SIGNATURE_SIZE or signature[:32] == _NEUTRAL or signature[:31:-1] >= _ORDER:
        return False
    key = _decoded_key(public_raw)
    if key is None:
        return False
    try:
        key.verify_signature(data, Ed25519Signature.from_base64(_base64(signature)))
    except SignatureException:
        return False
    return True


@lru_cache(maxsize=_KEYS_CACHED_MAX)
def _decoded_key(raw: bytes) -> Ed25519PublicKey | None:
    """The key as the library takes it; None if the key breaks rule 1."""
    try:
        PublicKey(raw)
    except InvalidKey:
        return None
    return Ed25519PublicKey.from_base64(_base64(raw))


def _base64(raw: bytes) -> str:
    return b2a_base64(raw, newline=False).decode()
