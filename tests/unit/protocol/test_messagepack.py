"""Both MessagePack libraries write the same bytes, and every reader keeps its limits and raises one kind of error."""

from collections.abc import Callable
from functools import partial

import msgpack.fallback
import pytest

from bft.protocol.messagepack import (
    array_length,
    pack,
    pack_strict,
    typed_reader,
    unpack,
    unpack_bounded,
    unpack_flat,
)

READERS: dict[str, Callable[[bytes], object]] = {
    "unpack": unpack,
    "unpack_bounded": partial(unpack_bounded, array_max=9),
    "unpack_flat": partial(unpack_flat, text_max=9),
    "array_length": array_length,
    "typed_reader": typed_reader(tuple[int]),
}


def test_both_writers_give_the_same_bytes_at_every_boundary_of_the_format():
    numbers = [2**bits + step for bits in (0, 7, 8, 16, 32, 63) for step in (-1, 0)]
    sized = [unit * length for unit in (b"b", "t", (0,)) for length in (0, 15, 16, 31, 32, 255, 256, 65535, 65536)]
    value = (None, True, False, *numbers, *sized)
    assert pack(value) == pack_strict(value)


def test_the_strict_writer_refuses_a_set():
    with pytest.raises(TypeError):
        pack_strict([{"a", "b"}])


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\xdc\x00"], ids=["empty", "reserved", "truncated"])
@pytest.mark.parametrize("name", READERS)
def test_malformed_input_raises_value_error(name, data):
    with pytest.raises(ValueError):  # noqa: PT011 (the text is the library's)
        READERS[name](data)


@pytest.mark.parametrize(
    ("limit", "value"),
    [("array_max", [1, 2, 3]), ("arrays_max", [[], []]), ("text_max", "abc"), ("bytes_max", b"abc")],
)
def test_a_value_over_its_limit_is_rejected(limit, value):
    def read(most: int) -> object:
        return unpack_bounded(pack_strict(value), tuples=False, **{"array_max": 9, limit: most})

    assert read(3) == value
    with pytest.raises(ValueError, match=r"exceeds|too many"):
        read(2)


def test_a_flat_array_cannot_contain_a_nonempty_array():
    with pytest.raises(ValueError, match="exceeds"):
        unpack_flat(pack((1, (2,))), text_max=0)


@pytest.mark.parametrize("unpacker", [msgpack.Unpacker, msgpack.fallback.Unpacker], ids=["compiled", "in Python"])
def test_flat_arrays_decode_with_and_without_the_msgpack_c_extension(monkeypatch, unpacker):
    monkeypatch.setattr(msgpack, "Unpacker", unpacker)
    items = (1, b"two", "three") * 6
    assert unpack_flat(pack(items), text_max=5) == items


def test_the_length_of_an_array_is_read_without_its_items():
    assert array_length(b"\xdd\xff\xff\xff\xff") == 2**32 - 1
