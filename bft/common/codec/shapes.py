"""Reads canonical MessagePack, in which every value has exactly one encoding and all others are rejected.

The supported subset consists of arrays, unsigned integers below 2**64, bytes (bin), UTF-8 strings (str) and booleans,
each in its shortest form.  Maps, floats, nil, negative numbers and extensions are not allowed.  The writer always
produces the shortest form.  The reader encodes the decoded value again and compares the bytes, which guarantees the
canonical form no matter what the underlying library accepts.

A `Shape` declares the type of every field and the length of every array, and reading stops at the first value that does
not fit.  A hostile sender therefore cannot make the reader allocate memory by claiming a large length or by nesting
arrays.
"""

import re
from collections.abc import Callable
from types import GenericAlias
from typing import Annotated, Any, Final, cast

from msgspec import Meta

from bft.errors import InvalidMessage
from bft.protocol.messagepack import pack, typed_reader


def sized(kind: object, at_least: int, at_most: int) -> object:
    """Return a bytes or string type with a bounded length.  The length of a string is measured in characters."""
    return Annotated[kind, Meta(min_length=at_least, max_length=at_most)]


def array(item: object, at_least: int, at_most: int) -> object:
    """Return an array type with a bounded number of items.  The number is checked before any item is read."""
    return sized(GenericAlias(tuple, (item, ...)), at_least, at_most)


def record(*fields: object) -> object:
    """Return the type of an array that consists of exactly these fields."""
    return GenericAlias(tuple, fields)


NATURAL: Final = Annotated[int, Meta(ge=0)]
DIGEST: Final = sized(bytes, 32, 32)
SIGNATURE: Final = sized(bytes, 64, 64)
SIGNED: Final = record(bytes, SIGNATURE)  # a statement's payload, which has its own shape, and the signature


class Shape:
    """The names and types of the fields of one message, in order.

    If the message contains an array whose last field is optional, pass `as_written` to convert the fields into the
    plain tuples that a correct writer would encode.
    """

    __slots__ = ("_as_written", "_decode", "_fields", "_name")

    def __init__(
        self, name: str, as_written: Callable[..., tuple[Any, ...]] | None = None, /, **fields: object
    ) -> None:
        self._name = name
        self._as_written = as_written
        self._fields = list(fields)
        self._decode = typed_reader(cast("Any", record(*fields.values())))

    def read(self, data: bytes) -> tuple[Any, ...]:
        """Decode `data` and return its fields.  Raises InvalidMessage unless it is their canonical encoding."""
        try:
            fields: tuple[Any, ...] = self._decode(data)
        except ValueError as error:
            reason = re.sub(r"\$\[(\d+)\]", lambda place: self._fields[int(place[1])], str(error))
            raise InvalidMessage(f"malformed {self._name}: {reason}") from error
        if self._as_written is not None:
            fields = self._as_written(*fields)
        if pack(fields) != data:
            raise InvalidMessage(f"malformed {self._name}: not in the canonical encoding")
        return fields
