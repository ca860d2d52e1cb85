"""A digest covers every part of a message, so a replica cannot substitute another message with the same digest."""

import pytest

from bft.protocol.messages import Authenticated, Batch, Commit, Evidence, Request, RequestKind


def signed(payload: bytes) -> Authenticated[Commit]:
    return Authenticated(Commit(0, 1, bytes(32), 0), payload, bytes(64))


def request(payload: bytes, signature: bytes = bytes(64)) -> Authenticated[Request]:
    return Authenticated(Request(bytes(32), 1, 1, 0, RequestKind.APPLICATION, (payload,)), payload, signature)


LONG = bytes(1 << 20)
A, B = request(LONG + b"a"), request(LONG + b"b")
PROOF = Evidence(signed(b"a"), signed(b"b"))
OTHERS = {
    "time": Batch(2, (A, B), (PROOF,), 5),
    "clock reading": Batch(1, (A, B), (PROOF,), 6),
    "order of the requests": Batch(1, (B, A), (PROOF,), 5),
    "last byte of a request": Batch(1, (A, A), (PROOF,), 5),
    "signature of a request": Batch(1, (A, request(B.payload, b"s" * 64)), (PROOF,), 5),
    "first statement of evidence": Batch(1, (A, B), (Evidence(signed(b"c"), PROOF.second),), 5),
    "second statement of evidence": Batch(1, (A, B), (Evidence(PROOF.first, signed(b"c")),), 5),
}


@pytest.mark.parametrize("part", OTHERS)
def test_batches_that_differ_in_one_part_have_different_digests(part):
    assert OTHERS[part].digest != Batch(1, (A, B), (PROOF,), 5).digest
