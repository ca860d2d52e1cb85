"""The format of a block, and what a block's hash covers."""

from hashlib import sha256

import pytest

from bft.protocol.messagepack import pack
from bft.state.nodes import (
    TreeNode,
    decode_node,
    encode_node,
    encode_record,
    generation_of,
    hash_of,
    is_sound,
    name_of,
    names_in,
    record_key,
    record_value,
)
from tests.unit.state.trees import LONG, snapshot_of

CHILDREN = [name_of(1, b"1" * 32), name_of(2, b"2" * 32)]
INNER_NAME, INNER_BLOCK = encode_node(
    TreeNode(generation=3, height=1, keys=[b"", b"m"], sizes=[10, 20], values=[], counts=[4, 5], links=CHILDREN)
)


def digest(data: bytes) -> bytes:
    return sha256(data).digest()


def test_a_leaf_hashes_as_documented():
    record = digest(b"\x00k" + digest(b"value"))
    hidden = pack((1, 0, [b"k"], [6], [b"value"], []))
    assert snapshot_of({b"k": b"value"}).root == digest(b"\x01" + record + digest(hidden))


def test_an_inner_node_is_stored_and_named_as_documented():
    shown, hidden = b"\x02" + b"".join(CHILDREN), pack((3, 1, [b"", b"m"], [10, 20], [], [4, 5]))
    assert (81).to_bytes(4) + shown + hidden == INNER_BLOCK
    assert (3).to_bytes(8) + digest(shown + digest(hidden)) == INNER_NAME


def test_a_node_round_trips_through_its_encoding():
    assert encode_node(decode_node(INNER_BLOCK)) == (INNER_NAME, INNER_BLOCK)


def test_a_record_decodes_to_its_key_and_value():
    block = encode_record(b"key", LONG)
    assert (record_key(block), record_value(block), names_in(block)) == (b"key", LONG, [])


def test_moving_a_byte_from_key_to_value_changes_the_hash():
    assert hash_of(encode_record(b"ab", b"c")) != hash_of(encode_record(b"a", b"bc"))


@pytest.mark.parametrize("block", [INNER_BLOCK, encode_record(b"key", b"value")], ids=["node", "record"])
def test_the_hash_covers_every_byte_of_a_block(block):
    name = name_of(3, hash_of(block))
    assert is_sound(name, block)
    assert not any(is_sound(name, block[:at] + bytes([block[at] ^ 1]) + block[at + 1 :]) for at in range(len(block)))
    assert not any(is_sound(name, block[:at]) for at in range(len(block)))


def test_a_leaf_refers_to_the_blocks_of_its_long_values_only():
    snapshot = snapshot_of({b"long": LONG, b"short": b"value"})
    assert names_in(snapshot.blocks.read(snapshot.name)) == [name_of(1, hash_of(encode_record(b"long", LONG)))]


def test_block_names_sort_by_generation():
    names = [name_of(255, b"\xff" * 32), name_of(256, bytes(32))]
    assert [generation_of(name) for name in sorted(names)] == [255, 256]


@pytest.mark.parametrize(
    "block",
    [
        b"",
        b"\xff" * 9,
        INNER_BLOCK[:-1],
        INNER_BLOCK + b"\x00",
        encode_node(TreeNode(generation=3, height=1, keys=[b""], sizes=[10], values=[], counts=[4], links=CHILDREN))[1],
        encode_node(
            TreeNode(
                generation=3, height=1, keys=[b"", b"m"], sizes=[10, 20], values=[], counts=[4, 5], links=CHILDREN[:1]
            )
        )[1],
    ],
    ids=["empty", "endless", "cut off", "extended", "more links than keys", "fewer links than keys"],
)
def test_a_malformed_node_does_not_decode(block):
    with pytest.raises(ValueError):  # noqa: PT011
        decode_node(block)
