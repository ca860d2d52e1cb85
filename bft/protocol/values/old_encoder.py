"""How versions 1 and 2 of execution encode a value: they encode, decode and encode it again, and then charge.

It is kept so that clusters that have not upgraded still run, and their histories can be replayed.  Its work comes
before its charge, which is why `bft.protocol.values.encoder` has replaced it.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec.json

from bft.protocol.contract.canonical import dumps_in_order, has_long_number, work_of
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import DIGITS_MAX, LONG_JSON_BYTES
from bft.protocol.rules.prices import FREE_JSON_BYTES_MIN
from bft.protocol.rules.refusals import TypedRefusal
from bft.protocol.values.python_values import Predicate, predicate_for
from bft.protocol.values.scalars import scalars_in
from bft.protocol.values.schema import Schema, without_later_fields


class _Declared(Protocol):
    """The part of `Codec` that is needed here."""

    where: str
    newest: int
    scalars_since: float
    dumps: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]

    def schema(self, version: int) -> Schema: ...

    def require_type(self, value: object) -> None: ...


class OldEncoder:
    """`has_later_choices` says whether some version of the service adds a value or a member, or widens a bound."""

    def __init__(self, declared: _Declared, *, has_later_choices: bool) -> None:
        self._declared: Final = declared
        self._has_later_choices: Final = has_later_choices
        self._is_plain_text: Final = declared.schema(declared.newest) == {"type": "string"} == declared.schema(1)
        self._predicates: Final[dict[int, Predicate]] = {}

    def encode(self, ctx: ReadContext, value: object) -> bytes:
        """See `Codec.encode`."""
        declared = self._declared
        try:
            data = declared.dumps(value)
        except ValueError:
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX) from None
        if self._is_plain_text and type(value) is str and len(data) <= FREE_JSON_BYTES_MIN:
            return data
        if len(data) > DIGITS_MAX and has_long_number(data):
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX)
        is_successor = ctx.version < declared.newest
        # The release in force finds a value beyond its bounds while decoding, before it charges anything or calls a
        # `__post_init__`.  A successor's decoder has wider bounds, so it has to check the earlier ones at this point.
        if is_successor and self._has_later_choices:
            self._require_allowed(data, ctx.version)
        try:
            decoded = declared.decode(data)
            data = declared.dumps(decoded)  # encode as the declared type, dropping any extra fields of a subclass
            if is_successor:
                data = dumps_in_order(without_later_fields(msgspec.json.decode(data), declared.schema(ctx.version)))
        except ValueError as error:
            raise TypeError(f"{declared.where} has another type than declared: {error}") from None
        rules = ctx.store.rules
        if len(data) > rules.prices.free_json_bytes:
            ctx.store.charge(rules.prices.encoding + rules.prices.encoding_factor * work_of(data, rules.prices))
        if len(data) > LONG_JSON_BYTES:
            ctx.store.surcharge(rules.prices.long_json_byte * (len(data) - LONG_JSON_BYTES))
        if ctx.version >= declared.scalars_since:
            ctx.store.charge(rules.prices.scalar_walk + rules.prices.scalar * scalars_in(data))
        if rules.checks_python_values and decoded != value:
            declared.require_type(value)
        return data

    def _require_allowed(self, data: bytes, version: int) -> None:
        schema = self._declared.schema(version)
        if version not in self._predicates:
            self._predicates[version] = predicate_for(schema)
        try:
            is_allowed = self._predicates[version](without_later_fields(msgspec.json.decode(data), schema))
        except (LookupError, ValueError):
            is_allowed = False
        if not is_allowed:
            raise TypeError(f"{self._declared.where} has a value that version {version} of the service does not allow")
