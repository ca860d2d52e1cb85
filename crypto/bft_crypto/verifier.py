"""The single Ed25519 verifier shared by replicas, clients and offline checks. It uses libsodium through PyNaCl.

Everyone must accept exactly the same signatures. Otherwise a client could sign a request that the primary accepts but
the backups reject. RFC 8032 §5.1.7 leaves some choices open, and libraries differ, so the rules are spelled out here:

1. The key is the canonical encoding of a point of the prime-order subgroup, and not the neutral element.
   `bft_crypto.keys.PublicKey` checks that.
2. S is below the order of that subgroup, and R is not the neutral element.  `verify` checks that.
3. R is the encoding of [S]B - [k]A, without the cofactor.  The library checks that.

By rules 1 and 3, R cannot be any other point of small order. No third party can turn a valid signature into another.
"""

from functools import lru_cache
from typing import Final

from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from bft_crypto.keys import SIGNATURE_SIZE, InvalidKey, PublicKey

_ORDER: Final = (2**252 + 27742317777372353535851937790883648493).to_bytes(32, "big")  # S is compared backwards
_NEUTRAL: Final = (1).to_bytes(32, "little")
_KEYS_CACHED_MAX: Final = 16_384  # keys that have been checked, so that the cost is paid once per signer


def verify(public_raw: bytes, data: bytes, signature: bytes) -> bool:
    """Return whether `signature` is a valid signature of `data` by `public_raw`. Malformed input returns False."""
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
    """Return whether the key satisfies rule 1."""
    try:
        PublicKey(raw)
    except InvalidKey:
        return False
    return True
