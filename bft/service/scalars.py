"""Dates, times, UUIDs and decimals: values that JSON holds as strings, each with one text.

Msgspec only reads these texts.  It neither writes them nor reads what a client sent, because it rounds nanoseconds up,
moves an instant whose zone has an offset with seconds, and gives a small decimal an exponent.
"""

import decimal
import operator
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple, TypeAlias
from uuid import UUID

import msgspec
from msgspec import Meta
from msgspec import inspect as kinds

from bft.errors import ApplicationError
from bft.rules.limits import ARITHMETIC_DIGITS, DECIMAL_DIGITS_MAX, DECIMAL_PLACES_MAX
from bft.rules.refusals import FORMAT_WORDS, TypedRefusal

_Schema: TypeAlias = dict[str, Any]
Writer: TypeAlias = Callable[[Any], Any]

SCALARS: Final = (datetime, date, timedelta, UUID, Decimal)
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND: Final = timedelta(microseconds=1)
ARITHMETIC: Final = decimal.Context(  # each call into a service begins with a copy, from version 2 of execution on
    prec=ARITHMETIC_DIGITS,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)

_SCALING: Final = ARITHMETIC.copy()  # an operation sets its context's flags, which no service may see
_SCALAR_TEXT: Final = re.compile(rb'"(?:-?[0-9]|-?PT|[0-9a-f]{8}-)')
_PLACES_KEY: Final = "bft.places"
_BOUNDS: Final = {  # by our keyword in a schema, because JSON Schema has none for a number in a string
    "x-gt": (operator.gt, ">"),
    "x-ge": (operator.ge, ">="),
    "x-lt": (operator.lt, "<"),
    "x-le": (operator.le, "<="),
}
_FRACTION: Final = r"(?:\.([0-9]{1,9}))?"
_DATE: Final = r"([0-9]{4}-[0-9]{2}-[0-9]{2})"
_DATE_TIME: Final = re.compile(
    _DATE + r"[Tt]((?:[01][0-9]|2[0-3]):[0-9]{2}:[0-9]{2})" + _FRACTION + r"([Zz]|[+-][0-9]{2}:[0-5][0-9])"
)
_COUNT: Final = "([0-9]{1,14})"
_DURATION: Final = re.compile(
    f"(-?)P(?=.)(?:{_COUNT}D)?(?:T(?=.)(?:{_COUNT}H)?(?:{_COUNT}M)?(?:{_COUNT}{_FRACTION}S)?)?"
)
_DAY: Final = re.compile(_DATE)
_UUID: Final = re.compile("[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_NUMBER: Final = re.compile(r"-?[0-9]{1,64}(?:\.[0-9]{1,64})?")


def places(
    count: int,
    *,
    gt: int | Decimal | None = None,
    ge: int | Decimal | None = None,
    lt: int | Decimal | None = None,
    le: int | Decimal | None = None,
) -> Meta:
    """Declare how many digits follow a Decimal's point, and its bounds: ``Annotated[Decimal, places(2, gt=0)]``.

    `count` is at most 18, and a value has at most 38 digits.  A value with more places is never rounded, but refused.
    """
    if type(count) is not int or not 0 <= count <= DECIMAL_PLACES_MAX:
        raise TypeError(f"`places` expects a number from 0 to {DECIMAL_PLACES_MAX}, got {count!r}")
    keywords: _Schema = {"x-places": count}
    for keyword, bound in zip(_BOUNDS, (gt, ge, lt, le), strict=True):
        if bound is not None and type(bound) not in (int, Decimal):
            raise TypeError(f"a bound of `places` must be an int or a Decimal, got {bound!r}")
        if bound is not None:
            keywords[keyword] = _write_decimal(Decimal(bound), {"format": "decimal", "x-places": count})
    return Meta(extra={_PLACES_KEY: keywords})


def nanoseconds_of(moment: datetime) -> int:
    """Return the time since 1970 in UTC.  Raises TypeError for a datetime without a zone."""
    return (_aware(moment) - EPOCH) // MICROSECOND * 1000


def moment_at(time_ns: int) -> datetime:
    """Return the datetime in UTC, rounded down to a microsecond."""
    return EPOCH + time_ns // 1000 * MICROSECOND


def scaled(number: Decimal, count: int) -> int:
    """Return `number` times 10 to the `count`.  Raises TypeError unless that is exact, or ApplicationError."""
    if not number.is_finite():
        raise TypeError(f"expected a number, got {number}")
    if number and number.adjusted() >= DECIMAL_DIGITS_MAX - count:
        raise TypedRefusal.DECIMAL_TOO_LARGE.error(digits_max=DECIMAL_DIGITS_MAX)
    whole = int(number.scaleb(count, _SCALING))
    if unscaled(whole, count) != number:
        raise TypeError(f"expected a Decimal with at most {count} places: round it first, as in round(value, {count})")
    return whole


def unscaled(whole: int, count: int) -> Decimal:
    """The inverse of `scaled`."""
    return Decimal(whole).scaleb(-count, _SCALING)


# --- one value


def _aware(moment: datetime) -> datetime:
    if moment.utcoffset() is None:
        raise TypeError("expected a datetime with a zone, such as UTC")
    return moment


def in_utc(moment: datetime) -> datetime:
    """Return the same instant in UTC.  Raises TypeError without a zone, or outside the years 1 to 9999."""
    try:
        return _aware(moment).astimezone(UTC)
    except OverflowError:
        raise TypeError("expected a datetime in the years 1 to 9999") from None


def _microseconds(fraction: str | None) -> int:
    """Further digits are dropped, so that 23:59:59.999999999 stays in its day."""
    return int((fraction or "")[:6].ljust(6, "0"))


def _parts(pattern: re.Pattern[str], text: str) -> re.Match[str]:
    match = pattern.fullmatch(text)
    if match is None:
        raise ValueError("the text has another format")
    return match


def _read_datetime(text: str) -> datetime:
    day, time, fraction, zone = _parts(_DATE_TIME, text).groups()
    return datetime.fromisoformat(f"{day}T{time}{zone.upper()}").replace(microsecond=_microseconds(fraction))


def _write_datetime(moment: datetime, _: _Schema) -> str:
    return datetime.isoformat(in_utc(moment)).removesuffix("+00:00") + "Z"


def _read_duration(text: str) -> timedelta:
    sign, *counts, fraction = _parts(_DURATION, text).groups()
    days, hours, minutes, seconds = [int(count or 0) for count in counts]
    length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds, microseconds=_microseconds(fraction))
    return -length if sign else length


def _write_duration(length: timedelta, _: _Schema) -> str:
    total = length // MICROSECOND
    seconds, microseconds = divmod(abs(total), 10**6)
    sign = "-" if total < 0 else ""
    return f"{sign}PT{seconds}.{microseconds:06d}S" if microseconds else f"{sign}PT{seconds}S"


def _write_decimal(number: Decimal, schema: _Schema) -> str:
    count = schema["x-places"]
    exact = unscaled(scaled(number, count), count)
    for keyword, (holds, _) in _BOUNDS.items():
        if keyword in schema and not holds(exact, Decimal(schema[keyword])):
            raise TypeError(f"expected {expectation_of(schema)}")
    return format(exact, "f")


class _Format(NamedTuple):
    python_type: type
    kind: type[kinds.Type]
    read: Callable[[str], Any]
    write: Callable[[Any, _Schema], str]


_FORMATS: Final = {  # by the keyword "format" of JSON Schema
    "date-time": _Format(datetime, kinds.DateTimeType, _read_datetime, _write_datetime),
    "date": _Format(
        date, kinds.DateType, lambda text: date.fromisoformat(_parts(_DAY, text)[0]), lambda day, _: date.isoformat(day)
    ),
    "duration": _Format(timedelta, kinds.TimeDeltaType, _read_duration, _write_duration),
    "uuid": _Format(
        UUID, kinds.UUIDType, lambda text: UUID(_parts(_UUID, text)[0]), lambda each, _: UUID.__str__(each)
    ),
    "decimal": _Format(Decimal, kinds.DecimalType, lambda text: Decimal(_parts(_NUMBER, text)[0]), _write_decimal),
}
PYTHON_TYPES: Final = {each.kind: each.python_type for each in _FORMATS.values()}


def schema_of(kind: kinds.Type, where: str) -> _Schema | None:
    """Return the schema of one of these types, and None for any other.  Raises TypeError."""
    keywords = (kind.extra or {}).get(_PLACES_KEY) if isinstance(kind, kinds.Metadata) else None
    bare = kind.type if isinstance(kind, kinds.Metadata) else kind
    if isinstance(bare, kinds.DecimalType) != (keywords is not None):
        raise TypeError(f"{where}: a Decimal, and nothing else, needs its places: Annotated[Decimal, places(2)]")
    if isinstance(bare, kinds.DateTimeType) and bare.tz is False:
        raise TypeError(f"{where}: a datetime always has a zone")
    for name, each in _FORMATS.items():
        if isinstance(bare, each.kind):
            return {"type": "string", "format": name, **(keywords or {})}
    return None


def is_scalar(schema: _Schema) -> bool:
    """Whether the schema is one that `schema_of` returns."""
    return schema.get("format") in _FORMATS


def expectation_of(schema: _Schema) -> str:
    """Describe the values of such a schema, for a refusal."""
    bounds = [f" {symbol} {schema[keyword]}" for keyword, (_, symbol) in _BOUNDS.items() if keyword in schema]
    return FORMAT_WORDS[schema["format"]].format(bounds=" and".join(bounds), places=schema.get("x-places"))


def canonical_text(text: str, schema: _Schema) -> str:
    """Return the one text for a value that a client has written in any usual way.  Raises ValueError."""
    each = _FORMATS[schema["format"]]
    try:
        return each.write(each.read(text), schema)
    except (ApplicationError, OverflowError, TypeError) as error:
        raise ValueError(str(error)) from None


def require_type(value: object, schema: _Schema) -> None:
    """Raise TypeError unless the value has the Python type of such a schema.  A datetime is not a date."""
    expected = _FORMATS[schema["format"]].python_type
    if not isinstance(value, expected) or (expected is date and isinstance(value, datetime)):
        raise TypeError(f"expected a {expected.__name__}, got {type(value).__name__}")


# --- the values within a larger one


def scalars_in(json: bytes) -> int:
    """Return at least the number of scalars in canonical JSON, from its bytes alone."""
    return len(_SCALAR_TEXT.findall(json))


def with_scalars(value: object) -> Any:
    """Convert a value to lists, dicts and plain values, but keep the dates, UUIDs and decimals as they are."""
    return msgspec.to_builtins(value, builtin_types=SCALARS, order="deterministic")


def writer_for(schema: _Schema) -> Writer | None:
    """Return a function that replaces the scalars in a result of `with_scalars` with their texts; None if it has none.

    The function raises TypeError for a scalar that does not fit.  It leaves other mismatches to the decoder.
    """
    if is_scalar(schema):
        return _of_scalar(schema)
    if "anyOf" in schema:
        return _of_union(schema["anyOf"])
    if "properties" in schema:
        return _of_record(schema["properties"])
    if "prefixItems" in schema:
        return _of_tuple(schema["prefixItems"])
    part = schema.get("items") or schema.get("additionalProperties")
    write = None if part is None else writer_for(part)
    if write is None:
        return None
    if "items" in schema:
        return lambda items: [write(item) for item in items] if isinstance(items, list | tuple) else items
    return lambda items: {key: write(item) for key, item in items.items()} if isinstance(items, dict) else items


def _of_scalar(schema: _Schema) -> Writer:
    text_of = _FORMATS[schema["format"]].write

    def write(value: object) -> str:
        require_type(value, schema)
        return text_of(value, schema)

    return write


def _of_record(properties: dict[str, _Schema]) -> Writer | None:
    writers = [(name, write) for name, field in properties.items() if (write := writer_for(field))]

    def write_fields(record: Any) -> Any:
        if not isinstance(record, dict):
            return record
        written = dict(record)
        for name, write in writers:
            try:
                if name in record:
                    written[name] = write(record[name])
            except TypeError as error:
                raise TypeError(f"in {name}, {error}") from None
        return written

    return write_fields if writers else None


def _of_tuple(parts: list[_Schema]) -> Writer | None:
    writers = [writer_for(part) for part in parts]

    def write_parts(items: Any) -> Any:
        if not isinstance(items, list | tuple) or len(items) != len(writers):
            return items
        return [item if write is None else write(item) for write, item in zip(writers, items, strict=True)]

    return write_parts if any(writers) else None


def _of_union(members: list[_Schema]) -> Writer | None:
    writers = [(member, write) for member in members if (write := writer_for(member))]

    def write_member(value: Any) -> Any:
        for member, write in writers:
            if _is_of_member(value, member):
                return write(value)
        return value

    return write_member if writers else None


def _is_of_member(value: object, member: _Schema) -> bool:
    """A union has one member that is a string and one that is an array; its records differ in their first field."""
    if member["type"] == "string":
        return isinstance(value, SCALARS)
    if member["type"] == "array":
        return isinstance(value, list | tuple)
    if not isinstance(value, dict):
        return False
    name, first = next(iter(member.get("properties", {"": {}}).items()))
    return "enum" not in first or name not in value or value[name] in first["enum"]
