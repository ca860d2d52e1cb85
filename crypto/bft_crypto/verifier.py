"""The one Ed25519 verifier of replicas, clients and offline checks: libsodium, by PyNaCl.

Everybody has to accept the same signatures.  Otherwise a client could sign a request that the primary accepts and the
backups refuse.  RFC 8032 §5.1.7 leaves choices, and libraries choose differently, so the rules stand here:

1. The key is the canonical encoding of a point of the prime-order subgroup, and not the neutral element.
   `bft_crypto.keys.PublicKey` checks that.
2. S is below the order of that subgroup, and R is not the neutral element.  `verify` checks that.
3. R is the encoding of [S]B - [k]A, without the cofactor.  The library checks that.

By rules 1 and 3, R can be no other point of small order.  No third party can turn a valid signature into another one.
"""

from functools import lru_cache
from typing import Final

from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from bft_crypto.keys import SIGNATURE_SIZE, InvalidKey, PublicKey

_ORDER: Final = (2**252 + 27742317777372353535851937790883648493).to_bytes(32, "big")  # S is compared backwards
_NEUTRAL: Final = (1).to_bytes(32, "little")
_KEYS_CACHED_MAX: Final = 16_384  # checked, so that a signer pays for that once


def verify(public_raw: bytes, data: bytes, signature: bytes) -> bool:
    """Whether `signature` is `public_raw`'s over `data`; an invalid key or a malformed signature is simply False."""
    if len(signature) != SIGNATURE_SIZE or signature[:32] == _NEUTRAL or signature[:31:-1] >= _ORDER:
        return False
    if not _is_key(public_raw):
        return False
    try:
        crypto_sign_open(signature + data, public_raw)
    except BadSignatureError:
        return False
    return True


@lru_cache(maxsize=_KEYS_CACHED_MAX)
def _is_key(raw: bytes) -> bool:
    """Whether the key follows rule 1."""
    try:
        PublicKey(raw)
    except InvalidKey:
        return False
    return True
