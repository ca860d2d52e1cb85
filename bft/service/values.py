"""The encoding of one declared type: a result, a row of a table, an event, or the arguments of a method."""

from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec.json

from bft.rules.limits import DIGITS_MAX
from bft.rules.refusals import TypedRefusal
from bft.service.canonical import dumps, dumps_in_order, has_long_number, work_of
from bft.service.schema import Schema, SchemaWriter, without_later_fields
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
        try:
            decoder = msgspec.json.Decoder(declared)
            dumps_in_order(self.schema(self.newest, documented=True))  # a wrong default fails now, and not in a query
        except (LookupError, TypeError, ValueError) as error:
            raise TypeError(f"{where}: {error}") from None
        self.decode: Final[Callable[[bytes], T]] = decoder.decode
        """Skips the fields of later versions.  Raises ValueError."""

    def schema(self, version: int, *, documented: bool = False) -> Schema:
        if documented:
            return SchemaWriter(version, documented=True).of(self._declared, self._where)
        if version not in self._schemas:
            self._schemas[version] = SchemaWriter(version).of(self._declared, self._where)
        return self._schemas[version]

    def encode(self, ctx: ReadContext, value: T) -> bytes:
        """The bytes that the version in force has for `value`.

        Raises TypeError unless the value has the type, and ApplicationError `bad_value` if it has no encoding.
        """
        try:
            data = dumps(value)
        except ValueError:
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX) from None
        if len(data) > DIGITS_MAX and has_long_number(data):
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX)
        try:
            data = dumps(self.decode(data))  # as the declared type: without the further fields of a subclass
        except ValueError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None
        if ctx.version < self.newest:
            data = dumps_in_order(without_later_fields(msgspec.json.decode(data), self.schema(ctx.version)))
        prices = ctx.store.rules.prices
        if len(data) > prices.free_json_bytes:
            ctx.store.charge(prices.encoding + prices.encoding_factor * work_of(data, prices))
        return data

    def read(self, ctx: ReadContext, data: bytes) -> T:
        """As `decode`, at the client's cost."""
        prices = ctx.store.rules.prices
        if len(data) > prices.free_json_bytes:
            ctx.store.charge(prices.decoding + work_of(data, prices))
        return self.decode(data)
