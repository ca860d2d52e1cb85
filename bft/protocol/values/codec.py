"""The encoding of one declared type, for a result, a row, an event, or the arguments of a method."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from types import NoneType
from typing import Any, Final

import msgspec.json
from msgspec import inspect as kinds

from bft.errors import ApplicationError
from bft.protocol.contract.call_stack import own_code
from bft.protocol.contract.canonical import decoding_work_of, dumps, dumps_in_order, strings_in
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import SHORT_NUMBER_END
from bft.protocol.values.encoder import Encoder
from bft.protocol.values.newer_values import from_newer
from bft.protocol.values.python_values import require_python_type
from bft.protocol.values.scalars import corrector, with_scalars, writer_for
from bft.protocol.values.schema import Schema, SchemaWriter


class Codec[T]:
    """Encodes and decodes the values of one declared type.

    The constructor raises TypeError for a type that a service may not declare.  `where` identifies the declaration in
    error messages.  Set `from_callers` for the arguments of an operation, which must not contain anything retired.
    """

    def __init__(self, declared: object, where: str, *, from_callers: bool = False) -> None:
        self.declared = declared
        self._plain_type: Final = declared if declared in (int, bool, NoneType) else None
        self.where = where
        self._is_from_callers = from_callers
        writer = SchemaWriter(1, from_callers=from_callers)
        self._schemas = {1: writer.of(declared, where)}
        self._encoders: Final[dict[int, Encoder]] = {}  # by the version of the service
        self._kind: Final = kinds.type_info(declared)
        self.has_post_init: Final = writer.has_post_init
        self.has_later_choices: Final = writer.has_later_choices
        self.newest: int = writer.newest  # the latest version that has changed the declaration
        self.has_retired: Final = writer.has_retired
        self.reorders_fields: Final = writer.reorders_fields
        self.computed_defaults: Final = writer.computed_defaults
        try:
            decoder = msgspec.json.Decoder(declared)
            dumps_in_order(self.schema(self.newest, documented=True))  # report a bad default now, not in a query
        except (LookupError, TypeError, ValueError) as error:
            raise TypeError(f"{where}: {error}") from None
        self.write_scalars: Final = writer_for(self.schema(self.newest))
        self._correct_scalars: Final = writer_for(self.schema(self.newest), corrector)
        self.dumps: Callable[[Any], bytes] = dumps if self.write_scalars is None else self._dumps_with_scalars
        versions = range(1, self.newest + 1)
        # The first version that is charged for scalars.  The code of an earlier version may not have declared any.
        self.scalars_since: float = next((each for each in versions if writer_for(self.schema(each))), inf)
        self.decode: Callable[[bytes], T] = decoder.decode
        """Decode a value, skipping any fields from later versions.  Raises ValueError."""

    def schema(self, version: int, *, documented: bool = False) -> Schema:
        if documented:
            return self._written(version, documented=True)
        if version not in self._schemas:
            self._schemas[version] = self._written(version)
        return self._schemas[version]

    def declaration(self, version: int) -> Schema:
        """Return the schema including its defaults, which is everything about the type that results depend on."""
        return self._written(version, with_defaults=True)

    def _written(self, version: int, **options: bool) -> Schema:
        return SchemaWriter(version, from_callers=self._is_from_callers, **options).of(self.declared, self.where)

    def encode(self, ctx: ReadContext, value: T) -> bytes:
        """Encode `value` as the version in force does.

        Raises TypeError if the value does not have the declared type, and ApplicationError `bad_value` if it cannot be
        encoded.
        """
        plain: Any = value
        if type(plain) is self._plain_type and (plain is None or -SHORT_NUMBER_END < plain < SHORT_NUMBER_END):
            return dumps(plain)  # there is nothing to check or to charge
        store = ctx.store
        encoder = self._encoders.get(ctx.version)
        if encoder is None or encoder.rules is not store.rules:
            encoder = Encoder(self.declaration(ctx.version), store.rules, self.where)
            self._encoders[ctx.version] = encoder
        data = encoder.encode(store, value)
        if not self.has_post_init:
            return data
        try:  # a value that its own `__post_init__` rejects could never be read again
            decoded = own_code(self.decode)(data)
        except ValueError as error:
            raise TypeError(f"{self.where} has another type than declared: {error}") from None
        if decoded == value or self._has_encoding(decoded, data):
            return data
        # This pass is free, because the charge must not depend on a `__post_init__` that only a successor has.
        return encoder.encode(None, decoded)

    def _has_encoding(self, value: T, data: bytes) -> bool:
        """Return True only if `data` encodes the value.  This is much faster than a second pass."""
        try:
            return self.write_scalars is None and dumps(value) == data
        except TypeError, ValueError:
            return False

    def canonical(self, value: T) -> bytes:
        """Encode `value` on a client, using the newest version.  Raises TypeError if it has the wrong type."""
        self.require_type(value)
        return self.dumps(self.decode(self.dumps(value)))

    def _dumps_with_scalars(self, value: object) -> bytes:
        plain = with_scalars(value)
        try:
            return dumps_in_order(self.write_scalars(plain) if self.write_scalars else plain)
        except TypeError as error:
            raise TypeError(f"{self.where} has another type than declared: {error}") from None

    def dumps_typed(self, value: T) -> bytes:
        """Encode a value whose types msgspec has checked, for the newest version.

        Raises TypeError or ApplicationError.
        """
        if self._correct_scalars is None:
            return dumps(value)
        return dumps_in_order(self._correct_scalars(with_scalars(value)))

    def encodes_to(self, value: T, data: bytes) -> bool:
        """Return whether `dumps_typed` gives `data`, without converting more scalars than `data` has strings."""
        plain = dumps(value)
        if self._correct_scalars is None:
            return plain == data
        return strings_in(plain) == strings_in(data) and self.dumps_typed(value) == data

    def require_type(self, value: object) -> None:
        """Check the Python types within a value whose JSON form is valid.  Raises TypeError if one is wrong."""
        try:
            require_python_type(value, self.declared)
        except ValueError as error:
            raise TypeError(f"{self.where} has another type than declared: {error}") from None

    def receive(self, data: bytes) -> T:
        """Decode a value on a client whose class may be older than the service.  Raises ValueError or TypeError."""
        with suppress(ApplicationError, TypeError, ValueError):
            value = self.decode(data)
            # If any encoding reproduces the data, no field was skipped.  msgspec's own does, except for some durations
            # and very small decimals.
            if dumps(value) == data or self.dumps_typed(value) == data:
                return value
        converted: T = from_newer(msgspec.json.decode(data), self._kind)
        return converted

    def read(self, ctx: ReadContext, data: bytes) -> T:
        """Decode a value and charge the work to the current operation or query."""
        store = ctx.store
        prices = store.rules.prices
        if len(data) > prices.free_json_bytes:
            store.surcharge(decoding_work_of(data, prices))
        return own_code(self.decode)(data) if self.has_post_init else self.decode(data)
