"""The encoding of one declared type: a result, a row of a table, or an event."""

from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec.json

from bft.service.canonical import SHORT_BYTES, dumps, dumps_in_order, work_of
from bft.service.schema import Schema, SchemaWriter, conform
from bft.service.state_machine import ReadContext

T = TypeVar("T")


class Codec(Generic[T]):
    """Raises TypeError for a type that a service may not declare; `where` names the declaration."""

    def __init__(self, declared: object, where: str) -> None:
        self._declared = declared
        self._where = where
        writer = SchemaWriter(1)
        self._schemas = {1: writer.of(declared, where)}
        self.newest: Final = writer.newest  # the latest version that has added a field
        self.decode: Final[Callable[[bytes], T]] = msgspec.json.Decoder(declared).decode
        """Skips the fields of later versions.  Raises ValueError."""

    def schema(self, version: int, *, documented: bool = False) -> Schema:
        if documented:
            return SchemaWriter(version, documented=True).of(self._declared, self._where)
        if version not in self._schemas:
            self._schemas[version] = SchemaWriter(version).of(self._declared, self._where)
        return self._schemas[version]

    def encode(self, ctx: ReadContext, value: T) -> bytes:
        """The bytes that the version in force has for `value`.  Raises TypeError unless the value has the type."""
        data = dumps(value)
        try:
            self.decode(data)
        except ValueError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None
        if ctx.version < self.newest:
            schema = self.schema(ctx.version)
            data = dumps_in_order(conform(msgspec.json.decode(data), schema, self._where, drops_unknown=True))
        if len(data) > SHORT_BYTES:
            ctx.store.charge(2 * work_of(data))
        return data

    def read(self, ctx: ReadContext, data: bytes) -> T:
        """As `decode`, at the client's cost."""
        if len(data) > SHORT_BYTES:
            ctx.store.charge(work_of(data))
        return self.decode(data)
