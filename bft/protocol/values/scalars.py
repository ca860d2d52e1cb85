"""Dates, times, UUIDs and decimals, which JSON represents as strings, each with one canonical text.

msgspec reads only canonical texts, and writes only the values that `corrector` lets through.  Its version 0.23 rounds
nanoseconds up, shifts an instant whose UTC offset has seconds, and writes small decimals with an exponent.
"""

import operator
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import Meta
from msgspec import inspect as kinds

from bft.errors import ApplicationError
from bft.protocol.contract.units import ARITHMETIC, EPOCH, MICROSECOND
from bft.protocol.rules.limits import DECIMAL_DIGITS_MAX, DECIMAL_PLACES_MAX
from bft.protocol.rules.refusals import FORMAT_WORDS, TypedRefusal
from bft.protocol.values.base_types import base_or_error

type _Schema = dict[str, Any]
type Writer = Callable[[Any], Any]
type _WriterFactory = Callable[[_Schema], Writer | None]

_SCALING: Final = ARITHMETIC.copy()  # arithmetic sets the flags of its context, which a service must not see
_SCALAR_TEXT: Final = re.compile(rb'"(?:-?[0-9]|-?PT|[0-9a-f]{8}-)')
_PLAIN_PLACES_MAX: Final = 6  # with more places, a small decimal is written with an exponent
_PLACES_KEY: Final = "bft.places"
EARLIER_PLACES: Final = "x-earlier-places"  # the smaller numbers of places that a decimal has had, in rising order
_BOUNDS: Final = {  # our own schema keywords, because JSON Schema has none for a number inside a string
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
    """Declare the number of decimal places of a Decimal, and optionally its bounds.

    For example: ``Annotated[Decimal, places(2, gt=0)]``.  `count` can be at most 18, and a value can have at most 38
    digits in total.  A value with too many decimal places is refused, never rounded.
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
    """Return the nanoseconds since 1970 (UTC).  Raises TypeError for a datetime without a time zone."""
    return (_aware(moment) - EPOCH) // MICROSECOND * 1000


def scaled(number: Decimal, count: int, digits_max: int = DECIMAL_DIGITS_MAX) -> int:
    """Return `number` multiplied by 10 ** `count`, as an integer.

    Raises TypeError if the result would not be exact, and ApplicationError if it has too many digits.
    """
    if not number.is_finite():
        raise TypeError(f"expected a number, got {number}")
    if number and number.adjusted() >= digits_max - count:
        raise TypedRefusal.DECIMAL_TOO_LARGE.error(digits_max=digits_max)
    whole = int(number.scaleb(count, _SCALING))
    if unscaled(whole, count) != number:
        raise TypeError(f"expected a Decimal with at most {count} places: round it first, as in round(value, {count})")
    return whole


def unscaled(whole: int, count: int) -> Decimal:
    """Return `whole` divided by 10 ** `count`, reversing `scaled`."""
    return Decimal(whole).scaleb(-count, _SCALING)


# --- a decimal that has gained places


def digits_of(schema: _Schema) -> int:
    """Return how many digits a decimal may have.  Later places are additional, so that every old value still fits."""
    count: int = schema["x-places"]
    first: int = schema[EARLIER_PLACES][0] if EARLIER_PLACES in schema else count
    return DECIMAL_DIGITS_MAX + count - first


def decimal_before(schema: _Schema, before: Meta, where: str) -> _Schema:
    """Return the schema that a decimal had before a change.  Raises TypeError unless the change only widened it."""
    keywords = (getattr(before, "extra", None) or {}).get(_PLACES_KEY)
    if keywords is None:
        raise TypeError(f"{where}: `before` must be the earlier places, as in before=places(2), got {before!r}")
    earlier: _Schema = {"type": "string", "format": "decimal", **keywords}
    if not includes_decimal(schema, earlier):
        raise TypeError(
            f"{where}: the type has fewer places or narrower bounds than `before`, which must list all bounds of the "
            "earlier versions; stored values must remain valid, so round or check new ones in the operation"
        )
    return earlier


def includes_decimal(wide: _Schema, narrow: _Schema) -> bool:
    """Return whether `wide` allows every decimal that `narrow` does."""
    if wide["x-places"] < narrow["x-places"]:
        return False
    for strict, inclusive in (("x-gt", "x-ge"), ("x-lt", "x-le")):
        limits = [(Decimal(narrow[each]), each == strict) for each in (strict, inclusive) if each in narrow]
        for keyword in wide.keys() & {strict, inclusive}:
            bound = Decimal(wide[keyword])
            holds, _ = _BOUNDS[keyword]
            if not any(holds(limit, bound) or (is_strict and limit == bound) for limit, is_strict in limits):
                return False
    return True


def with_earlier_places(schema: _Schema, earlier: list[_Schema]) -> _Schema:
    """Return a decimal's schema with a note of the places in its `earlier` schemas."""
    counts = sorted({each["x-places"] for each in earlier} - {schema["x-places"]})
    return schema | {EARLIER_PLACES: counts} if counts else schema


def earlier_texts(canonical: str, schema: _Schema) -> list[str]:
    """Return the texts that older clients send for a scalar.  Only a decimal that has gained places has any."""
    texts = []
    for count in schema.get(EARLIER_PLACES, ()):
        added = schema["x-places"] - count
        if canonical.endswith("0" * added):
            texts.append(canonical[:-added].removesuffix("."))
    return texts


def padder(schema: _Schema) -> Writer | None:
    """Return a function that adds the later places to a stored decimal's text, or None if the type has gained none."""
    if EARLIER_PLACES not in schema:
        return None

    def pad(text: str) -> str:
        whole, _, fraction = str.partition(text, ".")
        return f"{whole}.{fraction.ljust(schema['x-places'], '0')}"

    return pad


def places_call(schema: _Schema) -> str:
    """Return the call of `places` that declares a decimal."""
    arguments = [str(schema["x-places"])]
    for keyword in _BOUNDS:
        if keyword in schema:
            whole, _, fraction = schema[keyword].partition(".")
            bound = f'Decimal("{schema[keyword]}")' if fraction.strip("0") else whole
            arguments.append(f"{keyword.removeprefix('x-')}={bound}")
    return f"places({', '.join(arguments)})"


# --- one value


def _aware(moment: datetime) -> datetime:
    if moment.utcoffset() is None:
        raise TypeError("expected a datetime with a zone, such as UTC")
    return moment


def in_utc(moment: datetime) -> datetime:
    """Convert a datetime to UTC.  Raises TypeError if it has no time zone or is outside the years 1 to 9999."""
    try:
        return _aware(moment).astimezone(UTC)
    except OverflowError:
        raise TypeError("expected a datetime in the years 1 to 9999") from None


def _microseconds(fraction: str | None) -> int:
    """Convert a fraction of a second to microseconds, truncating so that 23:59:59.999999999 stays on the same day."""
    return int((fraction or "")[:6].ljust(6, "0"))


def _parts(pattern: re.Pattern[str], text: str) -> re.Match[str]:
    match = pattern.fullmatch(text)
    if match is None:
        raise ValueError("the text does not have the expected format")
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
    exact = unscaled(scaled(number, count, digits_of(schema)), count)
    for keyword, (holds, _) in _BOUNDS.items():
        if keyword in schema and not holds(exact, Decimal(schema[keyword])):
            raise TypeError(f"expected {expectation_of(schema)}")
    return format(exact, "f")


class _Format(NamedTuple):
    python_type: type
    kind: type[kinds.Type]
    read: Callable[[str], Any]
    write: Callable[[Any, _Schema], str]


_FORMATS: Final = {  # keyed by JSON Schema's "format"; a datetime is also a date, so it must come first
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
TYPE_OF_FORMAT: Final = {name: each.python_type for name, each in _FORMATS.items()}
SCALARS: Final = tuple(TYPE_OF_FORMAT.values())
PYTHON_TYPES: Final = {each.kind: each.python_type for each in _FORMATS.values()}


def schema_of(kind: kinds.Type, where: str) -> _Schema | None:
    """Return the schema of a date, time, duration, UUID or decimal type, or None for any other type.

    Raises TypeError if the declaration is invalid.
    """
    keywords = (kind.extra or {}).get(_PLACES_KEY) if isinstance(kind, kinds.Metadata) else None
    bare = kind.type if isinstance(kind, kinds.Metadata) else kind
    if isinstance(bare, kinds.DecimalType) != (keywords is not None):
        raise TypeError(
            f"{where}: `places` is required for a Decimal and is not allowed for any other type: write "
            "Annotated[Decimal, places(2)]"
        )
    if isinstance(bare, kinds.DateTimeType) and bare.tz is False:
        raise TypeError(f"{where}: a datetime must have a time zone, so `tz=False` is not supported")
    for name, each in _FORMATS.items():
        if isinstance(bare, each.kind):
            return {"type": "string", "format": name, **(keywords or {})}
    return None


def is_scalar(schema: _Schema) -> bool:
    """Return whether the schema describes a date, time, duration, UUID or decimal."""
    return schema.get("format") in _FORMATS


def expectation_of(schema: _Schema) -> str:
    """Describe the values that a scalar's schema allows, for use in a refusal."""
    bounds = [f" {symbol} {schema[keyword]}" for keyword, (_, symbol) in _BOUNDS.items() if keyword in schema]
    return FORMAT_WORDS[schema["format"]].format(bounds=" and".join(bounds), places=schema.get("x-places"))


def canonical_text(text: str, schema: _Schema) -> str:
    """Return the canonical text of a value that a client wrote in any accepted form.  Raises ValueError."""
    each = _FORMATS[schema["format"]]
    try:
        return each.write(each.read(text), schema)
    except (ApplicationError, OverflowError, TypeError) as error:
        raise ValueError(str(error)) from None


def text_corrector(schema: _Schema) -> Writer:
    """Return `canonical_text` for many values of one schema.  Its errors are also those of `scalar_writer`."""
    read = _FORMATS[schema["format"]].read
    correct = corrector(schema)
    if correct is None:
        return lambda text: msgspec.to_builtins(read(text))
    return lambda text: msgspec.to_builtins(correct(read(text)))


def value_in(text: str, format_name: str) -> object:
    """Parse a text in one of the formats.  Raises ValueError or OverflowError."""
    return _FORMATS[format_name].read(text)


def require_type(value: object, schema: _Schema) -> None:
    """Raise TypeError unless the value has the Python type of a scalar's schema.  A datetime is not a valid date."""
    expected = _FORMATS[schema["format"]].python_type
    if not isinstance(value, expected) or (expected is date and isinstance(value, datetime)):
        raise TypeError(f"expected a {expected.__name__}, got {type(value).__name__}")


# --- scalars nested in a larger value


def scalars_in(json: bytes) -> int:
    """Return an upper bound on the number of scalars in canonical JSON, without parsing it."""
    return len(_SCALAR_TEXT.findall(json))


def with_scalars(value: object) -> Any:
    """Convert a value to lists, dicts and plain values, leaving dates, UUIDs and decimals unchanged."""
    return msgspec.to_builtins(value, builtin_types=SCALARS, order="deterministic", enc_hook=base_or_error)


def scalar_writer(schema: _Schema) -> Writer:
    """Return a function that gives a scalar's canonical text, or raises TypeError if it does not match the schema."""
    text_of = _FORMATS[schema["format"]].write

    def write(value: object) -> str:
        require_type(value, schema)
        return text_of(value, schema)

    return write


def corrector(schema: _Schema) -> Writer | None:
    """Return a writer for a scalar of the right Python type, or None if msgspec always writes it canonically.

    The writer returns a value unchanged if msgspec writes it canonically, and passes any other to `scalar_writer`.
    """
    write = scalar_writer(schema)
    match schema["format"]:
        case "date" | "uuid":
            return None
        case "date-time":
            return lambda moment: moment if moment.tzinfo is UTC else write(moment)
        case "decimal":
            return _decimal_corrector(schema, write)
    return write


def _decimal_corrector(schema: _Schema, write: Writer) -> Writer:
    count = schema["x-places"]
    unit = unscaled(1, count)
    end = unscaled(10**DECIMAL_DIGITS_MAX, count)
    below = Decimal(schema.get("x-gt", end.copy_negate()))
    above = Decimal(schema.get("x-lt", end))
    least = max(_SCALING.add(below, unit), Decimal(schema.get("x-ge", below)))
    most = min(_SCALING.subtract(above, unit), Decimal(schema.get("x-le", above)))

    def correct(number: Decimal) -> Any:
        if number.same_quantum(unit) and least <= number <= most and (number or not number.is_signed()):
            return number if count <= _PLAIN_PLACES_MAX else f"{number:f}"
        return write(number)

    return correct


def writer_for(schema: _Schema, of_scalar: _WriterFactory = scalar_writer) -> Writer | None:
    """Return a function that replaces the scalars in the output of `with_scalars` with their canonical texts.

    Returns None if the schema contains no scalars.  The function raises TypeError for a scalar that does not match the
    schema, and leaves all other mismatches for the decoder to report.
    """
    if is_scalar(schema):
        return of_scalar(schema)
    if "anyOf" in schema:
        return _of_union(schema["anyOf"], of_scalar)
    if "properties" in schema:
        return _of_record(schema["properties"], of_scalar)
    if "prefixItems" in schema:
        return _of_tuple(schema["prefixItems"], of_scalar)
    part = schema.get("items") or schema.get("additionalProperties")
    write = None if part is None else writer_for(part, of_scalar)
    if write is None:
        return None
    if "items" in schema:
        return lambda items: [write(item) for item in items] if isinstance(items, list | tuple) else items
    return lambda items: {key: write(item) for key, item in items.items()} if isinstance(items, dict) else items


def _of_record(properties: dict[str, _Schema], of_scalar: _WriterFactory) -> Writer | None:
    candidates = [(name, writer_for(field, of_scalar)) for name, field in properties.items()]
    writers = [(name, write) for name, write in candidates if write is not None]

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


def _of_tuple(parts: list[_Schema], of_scalar: _WriterFactory) -> Writer | None:
    writers = [writer_for(part, of_scalar) for part in parts]

    def write_parts(items: Any) -> Any:
        if not isinstance(items, list | tuple) or len(items) != len(writers):
            return items
        return [item if write is None else write(item) for write, item in zip(writers, items, strict=True)]

    return write_parts if any(writers) else None


def _of_union(members: list[_Schema], of_scalar: _WriterFactory) -> Writer | None:
    candidates = [(member, writer_for(member, of_scalar)) for member in members]
    writers = [(member, write) for member, write in candidates if write is not None]

    def write_member(value: Any) -> Any:
        for member, write in writers:
            if _is_of_member(value, member):
                return write(value)
        return value

    return write_member if writers else None


def _is_of_member(value: object, member: _Schema) -> bool:
    """Return whether `value` belongs to this member of a union.

    A union has at most one string member and one array member, and its records differ in their first field.
    """
    if member["type"] == "string":
        return isinstance(value, SCALARS)
    if member["type"] == "array":
        return isinstance(value, list | tuple)
    if not isinstance(value, dict):
        return False
    name, first = next(iter(member.get("properties", {"": {}}).items()))
    return "enum" not in first or name not in value or value[name] in first["enum"]
