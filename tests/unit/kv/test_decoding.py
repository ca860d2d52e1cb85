"""Results are replicated, so hostile bytes must have the same result with or without msgpack's C extension."""

from unittest.mock import patch

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgpack import fallback

from bft import kv
from bft.execution.replicated_state import ReplicatedState

OPERATIONS = [
    kv.encode_put(b"k", b"v", 5),
    kv.encode_get(b"k"),
    kv.encode_range(b"a", None, 5),
    kv.encode_cas(b"k", None, b"v"),
    kv.encode_txn([kv.Compare.exists(b"k")], [kv.Put(b"k", b"v"), kv.Range()], [kv.Get(b"k")]),
    kv.encode_events(1),
]
# Input that msgpack's C and Python parts handle in separate code: containers, extensions, text, reserved bytes.
SPECIAL = st.sampled_from(
    b"\x80\x81\x90\x91\x93\x94\xa0\xa1\xc0\xc1\xc2\xc4\xc7\xca\xcb\xcf\xd3\xd4\xd6\xd9\xdc\xdd\xde\xff"
)
EDITS = st.lists(st.tuples(st.integers(0, 40), st.booleans(), SPECIAL | st.integers(0, 255)), min_size=1, max_size=4)


def nested(before: bytes, depth: int, after: bytes) -> bytes:
    return before + b"\x91" * depth + b"\xc0" + after


def edited(operation: bytes, edits: list[tuple[int, bool, int]]) -> bytes:
    changed = bytearray(operation)
    for place, replaces, byte in edits:
        changed[place : place + replaces] = bytes((byte,))
    return bytes(changed)


def answer(operation: bytes) -> bytes:
    return ReplicatedState(kv.KeyValue()).apply(operation, client=bytes(32), client_name="ada", seq=1, time_ns=1)


HOSTILE = st.builds(edited, st.sampled_from(OPERATIONS), EDITS)


@given(HOSTILE)
@example(nested(b"\x93\x01", 1, b"\xc4\x00"))
@example(nested(b"\x93\x01", 400, b"\xc4\x00"))
@example(nested(b"\x93\x01", 1000, b"\xc4\x00"))
@example(nested(b"\x92\x09", 1000, b""))
@example(nested(b"\x94\x06", 380, b"\x90\x90"))
@example(nested(b"\x94\x06", 600, b"\x90\x90"))
@example(nested(b"\x94\x06", 1100, b"\x90\x90"))
def test_the_c_and_python_msgpack_decoders_give_the_same_result(operation):
    if msgpack.unpackb is fallback.unpackb:
        pytest.skip("msgpack has no C part here")
    compiled = answer(operation)
    with patch.object(msgpack, "unpackb", fallback.unpackb):
        assert answer(operation) == compiled
