"""The encoding of table keys and index values.  The rules are in docs/reference/typed-encoding.md."""

from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import inspect as kinds

from bft.protocol.contract.units import MICROSECOND
from bft.protocol.rules.limits import DECIMAL_DIGITS_MAX, INDEX_EXPONENT_BIAS, KEY_DIGITS_MAX, SCALAR_KEY_WEIGHT
from bft.protocol.rules.refusals import TypedRefusal
from bft.protocol.values import scalars

_NUMBER_END: Final = 10**KEY_DIGITS_MAX
_DECIMAL_END: Final = 10**DECIMAL_DIGITS_MAX
_INVERTED: Final = bytes(range(255, -1, -1))
_TYPE_KEYWORDS: Final[tuple[str, ...]] = ("type", "format", "x-places")

# --- tables


class KeyPart(NamedTuple):
    """One part of a table's key."""

    type: str  # for the declarations
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    weight: int = 1  # multiplied by `Prices.table_key`
    scalar: dict[str, Any] | None = None  # the schema of a scalar type, without its bounds, which a key ignores

    @property
    def schema(self) -> dict[str, Any]:
        return self.scalar or {"type": self.type}


def key_part(declared: Any, where: str, *, is_last: bool) -> KeyPart:
    """Return the encoding for one part of a key with the declared type.  Raises TypeError if it is unsupported."""
    kind = kinds.AnyType() if declared is ... else kinds.type_info(declared)
    match kind.type if isinstance(kind, kinds.Metadata) else kind:
        case kinds.IntType():
            return KeyPart("integer", _number_key, _number_in)
        case kinds.StrType():
            return KeyPart("string", str.encode, bytes.decode) if is_last else KeyPart("string", escaped, unescaped)
    schema = scalars.schema_of(kind, f"a key of {where}")
    if schema is None:
        raise TypeError(
            f"a key of {where} must be a str, an int, a Decimal, a datetime, a date, a timedelta, a UUID, or a "
            "fixed-length tuple of them"
        )
    part = _scalar_part(schema["format"], schema.get("x-places", 0))

    def checked(value: object) -> bytes:
        scalars.require_type(value, schema)
        return part.encode(value)

    unbounded = {keyword: schema[keyword] for keyword in _TYPE_KEYWORDS if keyword in schema}
    return part._replace(encode=checked, weight=SCALAR_KEY_WEIGHT, scalar=unbounded)


def _scalar_part(name: str, places: int) -> KeyPart:
    """Return the encoding of a scalar type.  Each has a fixed width, so that keys sort in the order of the values."""
    match name:
        case "date-time":
            return KeyPart(name, _moment_key, lambda text: datetime.fromisoformat(text.decode()))
        case "date":
            return KeyPart(name, lambda day: day.isoformat().encode(), lambda text: date.fromisoformat(text.decode()))
        case "uuid":
            return KeyPart(name, lambda each: UUID.__str__(each).encode(), lambda text: UUID(text.decode()))
        case "duration":
            step = MICROSECOND
            return KeyPart(name, lambda length: _number_key(length // step), lambda text: _number_in(text) * step)
    return KeyPart(
        f"decimal with {places} places",
        lambda number: _decimal_key(scalars.scaled(number, places)),
        lambda text: scalars.unscaled(_number_in(text, _DECIMAL_END), places),
    )


def _number_key(number: int) -> bytes:
    """Encode a number as twenty digits, so that numbers sort correctly as bytes."""
    if type(number) is not int:
        raise TypeError(f"this part of a key is an int, not {type(number).__name__}")
    if not -_NUMBER_END <= number < _NUMBER_END:
        raise TypedRefusal.KEY_NUMBER.error(digits_max=KEY_DIGITS_MAX)
    return b"%020d" % number if number >= 0 else b"-%020d" % (number + _NUMBER_END)


def _decimal_key(whole: int) -> bytes:
    return b"%038d" % whole if whole >= 0 else b"-%038d" % (whole + _DECIMAL_END)


def _number_in(text: bytes, end: int = _NUMBER_END) -> int:
    return int(text[1:]) - end if text[:1] == b"-" else int(text)


def _moment_key(moment: datetime) -> bytes:
    return datetime.isoformat(scalars.in_utc(moment), timespec="microseconds").encode().removesuffix(b"+00:00") + b"Z"


def escaped(part: str) -> bytes:
    """Encode a part of a key or topic with its slashes escaped, so that a client cannot reach into another part."""
    return str.encode(part).replace(b"%", b"%25").replace(b"/", b"%2F")


def unescaped(part: bytes) -> str:
    """Decode a part of a key or topic, reversing `escaped`."""
    return part.replace(b"%2F", b"/").replace(b"%25", b"%").decode()


# --- indexes


def sortable(value: Any) -> bytes:
    """Encode a value so that the encodings sort in the order of the values, and none is a prefix of another.

    The first byte identifies the type and is never 255.  None sorts first, and an Enum sorts by its value.  Raises
    TypeError for an unsupported type.
    """
    return _sortable_for(value.__class__)(value)


@lru_cache(maxsize=256)
def _sortable_for(cls: Any) -> Callable[[Any], bytes]:
    return next((encode for base, encode in _SORTABLE.items() if issubclass(cls, base)), _refuse_unsortable)


def _refuse_unsortable(value: object) -> bytes:
    raise TypeError(
        "a value in an index must be a str, bytes, an int, a Decimal, a datetime, a date, a timedelta, a UUID, an Enum "
        f"or a flat tuple of them, got {type(value).__name__}"
    )


_SORTABLE: Final[dict[Any, Callable[[Any], bytes]]] = {  # a subclass comes before its base
    type(None): lambda _: b"\x01",
    Enum: lambda member: sortable(member.value),
    str: lambda text: b"s" + _terminated(str.encode(text)),
    bytes: lambda data: b"b" + _terminated(data),
    int | Decimal: lambda number: _sortable_number(Decimal(number)),
    datetime: lambda moment: b"t" + _moment_key(moment),
    date: lambda day: b"d" + date.isoformat(day).encode(),
    timedelta: lambda length: b"l" + _number_key(length // MICROSECOND),
    UUID: lambda each: b"u" + each.bytes,
}


def _terminated(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\xff") + b"\0\x01"


def _sortable_number(number: Decimal) -> bytes:
    """Encode a number as its sign, the position of its first digit, and its digits without trailing zeros."""
    if not number.is_finite():
        raise TypeError(f"a value in an index must be a number, got {number}")
    if not number:
        return b"n1"
    digits = bytes(number.as_tuple().digits).rstrip(b"\0").hex().encode()[1::2]
    magnitude = (number.adjusted() + INDEX_EXPONENT_BIAS).to_bytes(4) + digits + b"\0"
    return b"n0" + magnitude.translate(_INVERTED) if number.is_signed() else b"n2" + magnitude
