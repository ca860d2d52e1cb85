"""Both verifiers accept and display a receipt, whatever the client signed and the service returned."""

from collections.abc import Iterator
from random import Random
from typing import Any

import msgpack
import pytest

from bft import kv
from bft.errors import ExitCode
from bft.protocol.contract.results import encode_error, encode_ok
from tests.helpers.proofs.vectors import PUT, Consortium
from tests.helpers.proofs.verifiers import by_bft, by_page, verify

VALUES: list[Any] = [
    *[0, -1, 2**53 + 1, 2**64 - 1, -(2**63), True, None, 1.5, float("nan"), "", "\ufeff\x1b", b"", b"\xff"],
    *[[], [[]], [None] * 6, [-1] * 6, {}, {"a": 1}, msgpack.Timestamp(2**62), msgpack.ExtType(1, b"")],
]
RAW = [b"", b"\xc1", b"\x91" * 5000 + b"\x90", b"\xdd\xff\xff\xff\xff", b"\x91\xa1\xff", b"[" * 5000, b'["a",1e999]']


def odd_calls() -> Iterator[tuple[bytes, bytes]]:
    """Operations, each with a result."""
    random = Random(0)

    def some() -> list[Any]:
        return random.choices(VALUES, k=random.randrange(7))

    for raw in RAW:
        yield raw or b"\0", encode_ok(raw)
        yield PUT, encode_ok(raw)
    for opcode in kv.Opcode:
        for _ in range(3):
            yield msgpack.packb([int(opcode), *some()]), encode_ok(msgpack.packb(some()))
    for operation in (PUT, kv.encode_get(b"k"), kv.encode_delete(b"k"), kv.encode_cas(b"k", None, b"v")):
        yield from ((operation, encode_ok(msgpack.packb(value))) for value in VALUES)
    yield from ((PUT, encode_error("odd", text)) for text in ("", "\ufeff\x1b\n", "\U0010ffff"))


@pytest.mark.needs("node")
def test_both_verifiers_accept_and_display_receipts_with_arbitrary_operations_and_results(tmp_path):
    world = Consortium(tmp_path)
    vectors = [world.true(world.receipt(0, world.request(call), results=(result,))) for call, result in odd_calls()]
    for at, (vector, of_page) in enumerate(zip(vectors, by_page(vectors), strict=True)):
        assert of_page.facts == by_bft(vector, tmp_path / f"json-{at}").facts is not None, of_page.text
        code, text = verify(vector, tmp_path / f"text-{at}")
        assert (code, text.replace("\n", "").isprintable()) == (ExitCode.OK, True), text
