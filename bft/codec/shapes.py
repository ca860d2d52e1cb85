"""Reads arrays with fields of fixed types, by the rules of `wire`.  A single call checks all the types."""

import re
from types import GenericAlias
from typing import Annotated, Any, Final, cast

from msgspec import Meta

from bft.errors import InvalidMessage
from bft.messagepack import pack, typed_reader


def sized(kind: object, at_least: int, at_most: int) -> object:
    """The type of bytes, or of a tuple, with a permitted length.  The length is checked before anything is read."""
    return Annotated[kind, Meta(min_length=at_least, max_length=at_most)]


NATURAL: Final = Annotated[int, Meta(ge=0)]
DIGEST: Final = sized(bytes, 32, 32)


class Shape:
    """The names and types of the fields of one message, in order."""

    __slots__ = ("_decode", "_fields", "_name")

    def __init__(self, name: str, /, **fields: object) -> None:
        self._name = name
        self._fields = list(fields)
        self._decode = typed_reader(cast("Any", GenericAlias(tuple, tuple(fields.values()))))

    def read(self, data: bytes) -> tuple[Any, ...]:
        """The fields of which `data` is the one encoding.  Raises InvalidMessage."""
        try:
            fields: tuple[Any, ...] = self._decode(data)
        except ValueError as error:
            reason = re.sub(r"\$\[(\d+)\]", lambda place: self._fields[int(place[1])], str(error))
            raise InvalidMessage(f"not a {self._name}: {reason}") from error
        if pack(fields) != data:
            raise InvalidMessage("not the canonical encoding")
        return fields
