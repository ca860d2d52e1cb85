"""FROZEN: the encoding of one declared type, for a result, a row, an event, or the arguments of a method."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from types import NoneType
from typing import Final, Generic, TypeVar

import msgspec.json
from msgspec import inspect as kinds

from bft.errors import ApplicationError
from bft.rules.limits import DIGITS_MAX, LONG_JSON_BYTES
from bft.rules.prices import FREE_JSON_BYTES_MIN
from bft.rules.refusals import TypedRefusal
from bft.service.canonical import dumps, dumps_in_order, has_long_number, work_of
from bft.service.newer_values import from_newer
from bft.service.python_values import Predicate, predicate_for, require_python_type
from bft.service.scalars import scalars_in, with_scalars, writer_for
from bft.service.schema import Mismatch, Schema, SchemaWriter, without_later_fields
from bft.service.state_machine import ReadContext

T = TypeVar("T")


class Codec(Generic[T]):
    """Encodes and decodes the values of one declared type.

    The constructor raises TypeError for a type that a service may not declare.  `where` identifies the declaration in
    error messages.  Set `from_callers` for the arguments of an operation, which must not contain anything retired.
    """

    def __init__(self, declared: object, where: str, *, from_callers: bool = False) -> None:
        self._declared = declared
        self._plain_type: Final = declared if declared in (int, str, bool, NoneType) else None
        self._where = where
        self._is_from_callers = from_callers
        writer = SchemaWriter(1, from_callers=from_callers)
        self._schemas = {1: writer.of(declared, where)}
        self._predicates: dict[int, Predicate] = {}
        self._kind: Final = kinds.type_info(declared)
        self._has_later_choices: Final = writer.has_later_choices
        self.newest: Final = writer.newest  # the latest version that has changed the declaration
        self.has_retired: Final = writer.has_retired
        self.computed_defaults: Final = writer.computed_defaults
        try:
            decoder = msgspec.json.Decoder(declared)
            dumps_in_order(self.schema(self.newest, documented=True))  # report a bad default now, not in a query
        except (LookupError, TypeError, ValueError) as error:
            raise TypeError(f"{where}: {error}") from None
        self.write_scalars: Final = writer_for(self.schema(self.newest))
        self._dumps: Final = dumps if self.write_scalars is None else self._dumps_with_scalars
        versions = range(1, self.newest + 1)
        # The first version that is charged for scalars.  The code of an earlier version may not have declared any.
        self.scalars_since: Final = next((each for each in versions if writer_for(self.schema(each))), inf)
        self.decode: Final[Callable[[bytes], T]] = decoder.decode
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
        return SchemaWriter(version, from_callers=self._is_from_callers, **options).of(self._declared, self._where)

    def encode(self, ctx: ReadContext, value: T) -> bytes:
        """Encode `value` as the version in force does.

        Raises TypeError if the value does not have the declared type, and ApplicationError `bad_value` if it cannot be
        encoded.
        """
        try:
            data = self._dumps(value)
        except ValueError:
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX) from None
        if type(value) is self._plain_type and len(data) <= FREE_JSON_BYTES_MIN:  # nothing to check or to charge
            return data
        if len(data) > DIGITS_MAX and has_long_number(data):
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX)
        try:
            decoded = self.decode(data)
            data = self._dumps(decoded)  # encode as the declared type, dropping any extra fields of a subclass
        except ValueError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None
        stripped = None
        if ctx.version < self.newest:
            try:  # inline rather than in a helper, because version 1 of execution counts stack frames
                stripped = without_later_fields(msgspec.json.decode(data), self.schema(ctx.version))
            except Mismatch as mismatch:  # a union member that a later version adds
                raise TypeError(f"{self._where} is not valid in version {ctx.version}: {mismatch}") from None
            data = dumps_in_order(stripped)
        rules = ctx.store.rules
        if len(data) > rules.prices.free_json_bytes:
            ctx.store.charge(rules.prices.encoding + rules.prices.encoding_factor * work_of(data, rules.prices))
        if len(data) > LONG_JSON_BYTES:
            ctx.store.surcharge(rules.prices.long_json_byte * (len(data) - LONG_JSON_BYTES))
        if ctx.version >= self.scalars_since:
            ctx.store.charge(rules.prices.scalar_walk + rules.prices.scalar * scalars_in(data))
        # These checks are free of charge, because the code of the earlier version may not need them.
        if rules.checks_python_values and decoded != value:
            self.require_type(value)
        if self._has_later_choices and ctx.version < self.newest:
            self._require_allowed(stripped, ctx.version)
        return data

    def canonical(self, value: T) -> bytes:
        """Encode `value` on a client, using the newest version.  Raises TypeError if it has the wrong type."""
        self.require_type(value)
        return self._dumps(self.decode(self._dumps(value)))

    def _dumps_with_scalars(self, value: object) -> bytes:
        plain = with_scalars(value)
        try:
            return dumps_in_order(self.write_scalars(plain) if self.write_scalars else plain)
        except TypeError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None

    def _require_allowed(self, value: object, version: int) -> None:
        if version not in self._predicates:
            self._predicates[version] = predicate_for(self.schema(version))
        if not self._predicates[version](value):
            raise TypeError(f"{self._where} has a value that version {version} of the service does not allow")

    def require_type(self, value: object) -> None:
        """Check the Python types within a value whose JSON form is valid.  Raises TypeError if one is wrong."""
        try:
            require_python_type(value, self._declared)
        except ValueError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None

    def receive(self, data: bytes) -> T:
        """Decode a value on a client whose class may be older than the service.  Raises ValueError or TypeError."""
        with suppress(ApplicationError, TypeError, ValueError):
            value = self.decode(data)
            if self._dumps(value) == data:
                return value
        converted: T = from_newer(msgspec.json.decode(data), self._kind)
        return converted

    def read(self, ctx: ReadContext, data: bytes) -> T:
        """Decode a value and charge the work to the current operation or query."""
        prices = ctx.store.rules.prices
        if len(data) > prices.free_json_bytes:
            ctx.store.charge(prices.decoding + work_of(data, prices))
        return self.decode(data)
