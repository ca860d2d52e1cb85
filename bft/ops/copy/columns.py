"""Derives SQL names, column types and values from a service's declarations."""

from base64 import b64decode
from collections import Counter
from collections.abc import Callable, Collection
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec.json

from bft.ops.sql.database import AnyType, ColumnType, DecimalType, with_digest
from bft.protocol.values import scalars
from bft.protocol.values.completion import checking, completer
from bft.protocol.values.keys import key_part
from bft.protocol.values.names import CURRENT, has_renamed, with_names
from bft.protocol.values.schema import Schema, alternatives

_NAME_BYTES_MAX: Final = 63  # in PostgreSQL
_KEY_TYPES: Final = {"integer": int, "string": str, **scalars.TYPE_OF_FORMAT}


class Column(NamedTuple):
    """A column's type, and how its value is computed."""

    type: AnyType
    convert: Callable[[Any], Any] | None  # raises ValueError; None if the decoded JSON is the value
    json_type: Any = Any  # checked when a row is decoded


class KeyColumn(NamedTuple):
    """The type of the column for one part of a key, and a function that converts that part's stored bytes."""

    type: AnyType
    convert: Callable[[bytes], Any]


def sql_names(names: Collection[str], reserved: Collection[str]) -> dict[str, str]:
    """Map the names of tables or fields to distinct names that both databases accept.  No declared name has a `$`."""
    spellings = Counter([name.lower() for name in names])  # SQLite ignores case
    mapped = {}
    for name in names:
        lower = name.lower()
        usable = f"${name}" if lower in reserved or lower.startswith("sqlite_") else name
        is_ambiguous = spellings[lower] > 1 and name != lower
        mapped[name] = with_digest(usable) if is_ambiguous or len(usable) > _NAME_BYTES_MAX else usable
    return mapped


def exact_name(column: str, taken: Collection[str]) -> str:
    """Return the name of the column with the digits of a decimal.  A declared field keeps its own name."""
    name = f"{column}_exact"
    return with_digest(name) if name.lower() in map(str.lower, taken) else name


def value_column(schema: Schema, *, has_scalar_types: bool) -> Column:
    """Return the column for a declared type.  Its function converts decoded JSON other than null."""
    members = [each for each in alternatives(schema) if each["type"] != "null"]
    if len(members) == 1 and scalars.is_scalar(members[0]):
        return Column(_column_of(members[0]).type, _in_a_column(members[0]), str)
    if len(members) == 1 and members[0]["type"] not in ("array", "object"):
        return _column_of(members[0])
    if {_kind_of(each) for each in members} == {"integer", "decimal"}:
        return Column(DecimalType(None), _to_json(schema, _nested))
    return Column(ColumnType.JSON, _to_json(schema, _nested if has_scalar_types else _nested_as_in_a_column))


def key_column(declared: str, *, is_last: bool) -> KeyColumn:
    """Return the column for one part of a key, given its type's name."""
    if declared in _KEY_TYPES:
        python_type: Any = _KEY_TYPES[declared]
    else:
        places = int(declared.removeprefix("decimal with ").removesuffix(" places"))
        python_type = Annotated[Decimal, scalars.places(places)]
    part = key_part(python_type, declared, is_last=is_last)
    if part.scalar is None:
        return KeyColumn(_COLUMNS[declared].type, part.decode)
    column = _column_of(part.scalar)
    text_of = scalars.scalar_writer(part.scalar)
    convert = column.convert or str
    return KeyColumn(column.type, lambda stored: convert(text_of(part.decode(stored))))


def _kind_of(schema: Schema) -> str:
    kind: str = schema.get("format") or schema["type"]
    return kind


def _column_of(schema: Schema) -> Column:
    kind = _kind_of(schema)
    return (
        Column(DecimalType(schema["x-places"], scalars.digits_of(schema)), None)
        if kind == "decimal"
        else _COLUMNS[kind]
    )


def _timestamp(text: str) -> str:
    """Spell a time as SQLite's `datetime` does, so that the two can be equal.  A fraction has six digits, to sort."""
    return text.replace("T", " ").removesuffix("Z")


def _to_json(schema: Schema, of_scalar: Callable[[Schema], scalars.Writer]) -> Callable[[Any], str]:
    is_renamed = has_renamed(schema)
    complete = completer(schema, checking(of_scalar))

    def convert(value: Any) -> str:
        whole = value if complete is None else complete(value)
        return msgspec.json.encode(with_names(whole, schema, CURRENT) if is_renamed else whole).decode()

    return convert


def _in_a_column(schema: Schema) -> scalars.Writer:
    correct = scalars.text_corrector(schema)
    convert = _column_of(schema).convert
    return correct if convert is None else lambda text: convert(correct(text))


def _nested(schema: Schema) -> scalars.Writer:
    """Return the conversion of a scalar within JSON.  A decimal becomes a number with the same digits."""
    correct = scalars.text_corrector(schema)
    return (lambda text: msgspec.Raw(correct(text))) if schema["format"] == "decimal" else str


def _nested_as_in_a_column(schema: Schema) -> scalars.Writer:
    """Like `_nested`, for a database that cannot cast the text of a time or a duration to a type that sorts."""
    return _in_a_column(schema) if schema["format"] in ("date-time", "duration") else _nested(schema)


def _microseconds(duration: str) -> int:
    return scalars.scaled(Decimal(duration.replace("PT", "").removesuffix("S")), 6)


_COLUMNS: Final = {  # by JSON Schema's format, or its type; a scalar's function expects the canonical text
    "boolean": Column(ColumnType.BOOLEAN, None, bool),
    "integer": Column(ColumnType.INTEGER, None, int),
    "string": Column(ColumnType.TEXT, None, str),
    "byte": Column(ColumnType.BYTES, partial(b64decode, validate=True), str),
    "date-time": Column(ColumnType.TIMESTAMP, _timestamp),
    "date": Column(ColumnType.DATE, None),
    "duration": Column(ColumnType.DURATION, _microseconds),
    "uuid": Column(ColumnType.UUID, None),
}
