"""Reads arrays whose fields have fixed types, by the rules of `wire`.  msgspec checks all the types in one call."""

import re
from types import GenericAlias
from typing import Annotated, Any, Final

from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder, encode

from bft.errors import InvalidMessage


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
        self._decode = Decoder(GenericAlias(tuple, tuple(fields.values()))).decode

    def read(self, data: bytes) -> tuple[Any, ...]:
        """The fields of which `data` is the one encoding.  Raises InvalidMessage."""
        try:
            fields: tuple[Any, ...] = self._decode(data)
        except DecodeError as error:
            reason = re.sub(r"\$\[(\d+)\]", lambda place: self._fields[int(place[1])], str(error))
            raise InvalidMessage(f"not a {self._name}: {reason}") from error
        if encode(fields) != data:
            raise InvalidMessage("not the canonical encoding")
        return fields
