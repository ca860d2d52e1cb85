"""The verifier follows its own rules where RFC 8032 leaves choices, whatever the library would accept."""

import random
from hashlib import sha512

import pytest
from nacl.bindings import crypto_core_ed25519_add, crypto_scalarmult_ed25519_base_noclamp

from bft_crypto import keys, verifier
from bft_crypto.verifier import verify

ORDER = 2**252 + 27742317777372353535851937790883648493
NEUTRAL = (1).to_bytes(32, "little")
OF_ORDER_4 = bytes(32)
SECRET, NONCE, DATA = 12345, 678, b"a request"


def point(scalar: int) -> bytes:
    return crypto_scalarmult_ed25519_base_noclamp(scalar.to_bytes(32, "little"))


def signature_with(r: bytes, nonce: int, *, added_to_s: int = 0, key: bytes | None = None) -> bytes:
    """The key's owner signs with a freely chosen R.  RFC 8032 §5.1.6"""
    k = int.from_bytes(sha512(r + (key or point(SECRET)) + DATA).digest(), "little")
    return r + ((nonce + k * SECRET) % ORDER + added_to_s).to_bytes(32, "little")


def test_a_signer_may_choose_its_nonce():
    assert verify(point(SECRET), DATA, signature_with(point(NONCE), NONCE))


def test_the_signature_point_r_must_be_in_the_prime_order_subgroup():
    outside = crypto_core_ed25519_add(point(NONCE), OF_ORDER_4)
    assert not verify(point(SECRET), DATA, signature_with(outside, NONCE))


@pytest.mark.parametrize(
    "signature",
    [NEUTRAL + bytes(32), point(NONCE) + ORDER.to_bytes(32, "little"), b"", bytes(63), bytes(65)],
    ids=["neutral R", "S too large", "empty", "short", "long"],
)
def test_a_malformed_signature_is_rejected_before_calling_the_library(monkeypatch, signature):
    monkeypatch.delattr(verifier, "crypto_sign_open")
    assert not verify(point(SECRET), DATA, signature)


def test_no_signature_verifies_under_a_key_outside_the_prime_order_subgroup():
    """With a component of order 4 in the key, about every fourth signature satisfies the equation."""
    key = crypto_core_ed25519_add(point(SECRET), OF_ORDER_4)
    assert not any(verify(key, DATA, signature_with(point(nonce), nonce, key=key)) for nonce in range(1, 65))


def test_a_signature_with_a_non_canonical_scalar_is_rejected():
    assert not verify(point(SECRET), DATA, signature_with(point(NONCE), NONCE, added_to_s=ORDER))


def test_flipping_any_bit_invalidates_a_valid_signature():
    chance = random.Random(0)
    for bit in range(512):
        key, data = keys.PrivateKey(chance.randbytes(32)), chance.randbytes(bit)
        signature = key.sign(data)
        changed = (int.from_bytes(signature) ^ 1 << bit).to_bytes(64)
        assert verify(key.public.raw, data, signature)
        assert not verify(key.public.raw, data, changed)
