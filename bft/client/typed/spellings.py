"""Converts the usual spellings of a value, as other languages write them, to the canonical one.

This runs in the gateway and the command line, never in a replica, so a new spelling does not change execution.
"""

import re
from decimal import Decimal, InvalidOperation
from fractions import Fraction
from typing import Any, Final
from uuid import UUID

from bft.errors import ApplicationError
from bft.protocol.rules.refusals import BAD_ARGUMENT, quoted_name
from bft.protocol.values.scalars import canonical_text, expectation_of, is_scalar
from bft.protocol.values.schema import Schema, alternatives

VALUES_MAX: Final = 20_000  # bounds the time and memory, because a canonical spelling can be much longer
_INT64_DIGITS: Final = 19
_DECIMAL: Final = re.compile(r"[+-]?(?:[0-9]{1,64}(?:\.[0-9]{0,64})?|\.[0-9]{1,64})(?:[Ee][+-]?[0-9]{1,4})?")
_COUNT: Final = r"([+-]?[0-9]{1,14}(?:[.,][0-9]{1,18})?)"  # Java gives each part a sign, as in PT-1H-30M
_DURATION: Final = re.compile(
    f"([+-]?)P(?=.)(?:{_COUNT}Y)?(?:{_COUNT}M)?(?:{_COUNT}W)?(?:{_COUNT}D)?"
    f"(?:T(?=.)(?:{_COUNT}H)?(?:{_COUNT}M)?(?:{_COUNT}S)?)?",
    re.IGNORECASE | re.ASCII,
)
_UNITS_S: Final = (7 * 86400, 86400, 3600, 60, 1)
_DATE_TIME: Final = re.compile(
    r"(?P<day>[0-9-]{10})[Tt ](?P<minute>[0-9]{2}:[0-9]{2})"
    r"(?::(?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]{1,64}))?)?"
    r"(?:[Zz]|(?P<zone_hours>[+-][0-9]{2})(?::?(?P<zone_minutes>[0-9]{2}))?)"
)
_UUID: Final = re.compile(r"[0-9a-fA-F]{32}|urn:uuid:[0-9a-fA-F-]{36}|\{[0-9a-fA-F-]{36}\}")
_FROM_URL_SAFE: Final = str.maketrans("-_", "+/")
_TOO_FINE: Final = "its fraction of a second would lose digits, so round it to microseconds"


class TooManyValues(Exception):
    """A call has more than `VALUES_MAX` values, so it is not respelled."""


class _Inexact(Exception):
    """A text is well-formed, but no value of the type is equal to it.  The message says why."""


def parse_number(text: str) -> int | Decimal:
    """Parse a JSON number that has a fraction or an exponent, without rounding.  Raises ValueError."""
    whole, _, fraction = text.partition(".")
    if set(fraction) == {"0"}:  # in JSON Schema, 30.0 is an integer
        return int(whole)
    try:
        return Decimal(text)
    except InvalidOperation:
        raise ValueError("the exponent of a number is out of range") from None


def respelled(arguments: Any, schema: Schema, name: str) -> Any:
    """Return a call's arguments, which are decoded JSON, with their values in the canonical spellings.

    Raises TooManyValues, or ApplicationError for an invalid time, duration, UUID or decimal.  Other mismatches are left
    for `conform`.
    """
    if arguments is None:  # the body that Go and Java send if there are no arguments
        return {}
    return _Walk().fields(arguments, schema, name) if type(arguments) is dict else arguments


def null_if_omitted(record: Schema) -> list[str]:
    """Return the fields of a record that have no default and may be null, because some clients omit a null.

    This does not apply to a call's own arguments.  Otherwise a forgotten body could execute an operation.
    """
    known = record["properties"]
    return [name for name in record["required"] if any(each["type"] == "null" for each in alternatives(known[name]))]


class _Walk:
    """One pass over a call's arguments, which visits or adds at most `VALUES_MAX` values."""

    def __init__(self) -> None:
        self._values = 0

    def _value(self, value: Any, schema: Schema, where: str) -> Any:
        self._values += 1
        if self._values > VALUES_MAX:
            raise TooManyValues
        if type(value) is dict:
            return self._object(value, schema, where)
        members = {each["type"]: each for each in alternatives(schema)}
        if type(value) is list and "array" in members:
            return self._array(value, members["array"], where)
        if type(value) is str and "string" in members:
            return _string(value, members["string"], where)
        if type(value) in (int, Decimal):
            if "integer" in members and _is_integer(value):
                return int(value)
            if members.get("string", {}).get("format") == "decimal":
                return _string(str(value), members["string"], where)
        return value

    def _array(self, items: list[Any], schema: Schema, where: str) -> list[Any]:
        parts = [schema["items"]] * len(items) if "items" in schema else schema.get("prefixItems", [])
        if len(parts) != len(items):
            return items
        return [self._value(item, parts[at], f"{where}[{at}]") for at, item in enumerate(items)]

    def _object(self, fields: dict[str, Any], schema: Schema, where: str) -> dict[str, Any]:
        members = [each for each in alternatives(schema) if each["type"] == "object"]
        if len(members) > 1:
            tag = next(iter(members[0]["properties"]))
            members = [each for each in members if fields.get(tag) in each["properties"][tag]["enum"]]
        if not members:
            return fields
        if part := members[0].get("additionalProperties"):
            return {key: self._value(item, part, f"{where}[{quoted_name(key)}]") for key, item in fields.items()}
        return self.fields(dict.fromkeys(null_if_omitted(members[0])) | fields, members[0], where)

    def fields(self, fields: dict[str, Any], record: Schema, where: str) -> dict[str, Any]:
        known = record["properties"]
        return fields | {
            key: self._value(item, known[key], f"{where}.{key}") for key, item in fields.items() if key in known
        }


def _is_integer(number: int | Decimal) -> bool:
    """Return whether a number is whole.  One such as 1e30 is not accepted, because it is probably a rounded float."""
    return isinstance(number, int) or (number.adjusted() < _INT64_DIGITS and number == number.to_integral_value())


def _string(text: str, schema: Schema, where: str) -> str:
    if "contentEncoding" in schema:
        return _standard_base64(text)
    if not is_scalar(schema):
        return text
    try:
        return _canonical(text, schema)
    except ValueError:
        reason = ""
    except _Inexact as error:
        reason = f": {error}"
    raise ApplicationError(BAD_ARGUMENT, f"{where} must be {expectation_of(schema)}{reason}")


def _standard_base64(text: str) -> str:
    """Convert from the URL-safe alphabet, and add the padding if it was omitted."""
    standard = text.translate(_FROM_URL_SAFE)
    if "=" in standard:
        return standard
    missing = -len(standard) % 4
    return standard + "=" * missing


def _canonical(text: str, schema: Schema) -> str:
    match schema["format"]:
        case "decimal" if _DECIMAL.fullmatch(text):
            text = format(Decimal(text), "f")
        case "duration":
            if parts := _DURATION.fullmatch(text):
                text = _in_seconds(parts)
        case "date-time":
            if parts := _DATE_TIME.fullmatch(text):
                text = _as_rfc_3339(parts)
        case "uuid" if _UUID.fullmatch(text):
            text = str(UUID(text))
    return canonical_text(text, schema)


def _in_seconds(parts: re.Match[str]) -> str:
    sign, *texts = parts.groups("0")
    years, months, *counts = [Fraction(each.replace(",", ".")) for each in texts]
    if years or months:
        raise _Inexact("years and months vary in length, so write them as days")
    total_s = Fraction(sum(count * unit_s for count, unit_s in zip(counts, _UNITS_S, strict=True)))
    if sign == "-":
        total_s = -total_s
    seconds, nanoseconds = divmod(abs(total_s) * 10**9, 10**9)
    if nanoseconds.denominator != 1:
        raise _Inexact(_TOO_FINE)
    length = f"PT{seconds}.{int(nanoseconds):09d}S"
    return f"-{length}" if total_s < 0 else length


def _as_rfc_3339(parts: re.Match[str]) -> str:
    day, minute, second, fraction, zone_hours, zone_minutes = parts.groups()
    if second == "60":
        raise _Inexact("a leap second cannot be stored")
    digits = (fraction or "").rstrip("0")
    if len(digits) > 9:
        raise _Inexact(_TOO_FINE)
    zone = f"{zone_hours or '+00'}:{zone_minutes or '00'}"
    return f"{day}T{minute}:{second or '00'}.{digits or '0'}{zone}"
