"""A decoded message stays within its estimated footprint, and decoding a frame does not use much more memory."""

from contextlib import suppress
from typing import Any

import pytest

from bft.common.codec import Limits, MessageType, decode_body, encode_body, encode_payload
from bft.common.codec.limits import PREPARE
from bft.common.codec.signer import VerifiedStatements
from bft.consensus.memory import answer_bytes_max
from bft.errors import InvalidMessage
from bft.protocol import footprint
from bft.protocol import messages as m
from bft.protocol.messagepack import pack
from bft.protocol.parameters import Parameters
from tests.helpers.traced import traced

PARAMETERS = Parameters(n=4)
LIMITS = Limits.of(PARAMETERS)
BIG = 1 << 62  # Python shares small numbers


def signed(message: Any, signature: int = 0) -> m.Authenticated[Any]:
    return m.Authenticated(message, encode_payload(message), signature.to_bytes(64))


def batch_of(requests: int, operations: int, size: int) -> m.Batch:
    request = m.Request(bytes(32), BIG, BIG, BIG, m.RequestKind.APPLICATION, (bytes(size),) * operations)
    return m.Batch(BIG, (signed(request),) * requests)


def largest_view_change(view: int) -> m.Authenticated[m.ViewChange]:
    """The primary gave each backup a header with a different signature."""
    certificates = []
    for seq in range(BIG, BIG + PARAMETERS.window):
        headers = [signed(m.PrePrepare(view, seq, bytes(32), 0), signature) for signature in range(4)]
        prepares = tuple([signed(m.Prepare(headers[backup], backup)) for backup in (1, 2, 3)])
        certificates.append(m.PreparedCertificate(headers[0], prepares))
    return signed(m.ViewChange(BIG + 8, m.GENESIS, tuple(certificates), 0))


BATCHES = {
    "the largest request": lambda: batch_of(1, 1, PARAMETERS.request_bytes_max - 100),
    "tiny requests": lambda: batch_of(256, 1, 2),
    "tiny operations": lambda: batch_of(16, 1024, 2),
    "operations just above a size class": lambda: batch_of(16, 1024, 16),
    "operations too long for the small allocator": lambda: batch_of(2, 1024, 512),
    "evidence": lambda: m.Batch(BIG, (), (m.Evidence(largest_view_change(BIG), largest_view_change(BIG + 4)),)),
}


@pytest.mark.parametrize("name", BATCHES)
def test_a_decoded_batch_stays_within_its_estimated_memory_footprint(name: str) -> None:
    kind, body = encode_body(m.Bodies((BATCHES[name](),)))
    decode_body(kind, body, LIMITS)  # fills the codec's caches
    with traced() as memory:
        (batch,) = decode_body(kind, body, LIMITS).unverified.batches
        assert batch.digest
        assert batch.size
    assert memory.kept <= footprint.of_batch(batch) <= footprint.of_batch_max(PARAMETERS)


def test_a_cached_outcome_stays_within_its_estimated_memory_footprint() -> None:
    with traced() as memory:
        results = [tuple([bytes(16) for _ in range(count)]) for count in (1, 1, 1, 1024)]
        status = m.ReplyStatus.EXECUTED
        outcomes = [
            m.Outcome(
                client=bytes(32),
                session=BIG + 1,
                number=BIG + 2,
                request_digest=bytes(32),
                seq=BIG,
                status=status,
                results=each,
                name="",
                time_ns=BIG,
            )
            for each in results
        ]
        size = sum([footprint.of_outcome(outcome) for outcome in outcomes if outcome.leaf])
    assert memory.kept <= size


def test_the_verification_cache_stays_within_its_memory_limit() -> None:
    with traced() as memory:
        verified = VerifiedStatements(Parameters(n=4))
        for kind, length in ((MessageType.REQUEST, 32), (MessageType.PREPARE, 1 + 64 + PREPARE)):
            table = verified.table(kind)
            for number in range(table.capacity):
                table.add(number.to_bytes(length))
    assert memory.kept <= verified.memory_bytes_max


def test_only_a_single_batch_may_exceed_the_transfer_size_limit() -> None:
    large, small = batch_of(1, 1, PARAMETERS.transfer_bytes_max), batch_of(1, 1, PARAMETERS.transfer_bytes_max // 3)
    for batches in ((large,), (small, small)):
        assert decode_body(*encode_body(m.Bodies(batches)), LIMITS).unverified.batches == batches
    with pytest.raises(InvalidMessage, match="several batches must be at most"):
        decode_body(*encode_body(m.Bodies((small, large))), LIMITS)


@pytest.mark.parametrize("kind", [MessageType.BATCHES, MessageType.BODIES])
def test_decoding_a_frame_of_many_tiny_items_uses_bounded_memory(kind: MessageType) -> None:
    """Each three-byte item would use sixty bytes of memory."""
    block = (("ab",) * 256,) * 256
    body = pack(((block,) * (LIMITS.peer[kind] // len(pack(block))),))
    with traced() as memory, suppress(InvalidMessage):
        decode_body(kind, body, LIMITS)
    assert memory.peak < answer_bytes_max(PARAMETERS)
