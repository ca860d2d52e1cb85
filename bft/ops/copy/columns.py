"""Derives SQL names, column types and values from a service's declarations."""

from base64 import b64decode
from collections import Counter
from collections.abc import Callable, Collection
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec.json

from bft.ops.sql.database import AnyType, ColumnType, DecimalType, with_digest
from bft.protocol.values import scalars
from bft.protocol.values.keys import key_part
from bft.protocol.values.schema import Schema, alternatives, with_defaults

_NAME_BYTES_MAX: Final = 63  # in PostgreSQL
_KEY_TYPES: Final = {"integer": int, "string": str, **scalars.TYPE_OF_FORMAT}


class Column(NamedTuple):
    """A column's type, and a function that computes its value or raises ValueError."""

    type: AnyType
    convert: Callable[[Any], Any]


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


def value_column(schema: Schema) -> Column:
    """Return the column for a declared type.  Its function converts decoded JSON other than null."""
    members = [each for each in alternatives(schema) if each["type"] != "null"]
    if len(members) != 1 or members[0]["type"] in ("array", "object"):
        return Column(ColumnType.JSON, partial(_json, schema))
    (member,) = members
    column = _column_of(member)
    if scalars.is_scalar(member):
        return Column(column.type, lambda text: column.convert(scalars.canonical_text(_checked(str, text), member)))
    return column


def key_column(declared: str, *, is_last: bool) -> Column:
    """Return the column for one part of a key, given its type's name.  Its function converts the stored bytes."""
    if declared in _KEY_TYPES:
        python_type: Any = _KEY_TYPES[declared]
    else:
        places = int(declared.removeprefix("decimal with ").removesuffix(" places"))
        python_type = Annotated[Decimal, scalars.places(places)]
    part = key_part(python_type, declared, is_last=is_last)
    if part.scalar is None:
        return Column(_COLUMNS[declared].type, part.decode)
    column = _column_of(part.scalar)
    text_of = scalars.scalar_writer(part.scalar)
    return Column(column.type, lambda stored: column.convert(text_of(part.decode(stored))))


def _column_of(schema: Schema) -> Column:
    kind = schema.get("format") or schema["type"]
    return Column(DecimalType(schema["x-places"]), str) if kind == "decimal" else _COLUMNS[kind]


def timestamp(moment: datetime) -> str:
    """Return the value of a TIMESTAMP column for a time in UTC.  It has a fixed width, so SQLite sorts it correctly."""
    return moment.isoformat(" ", "microseconds").removesuffix("+00:00")


def _checked(expected: type, value: Any) -> Any:
    if type(value) is not expected:
        raise ValueError(f"expected {expected.__name__}, got {type(value).__name__}")
    return value


def _json(schema: Schema, value: Any) -> str:
    return msgspec.json.encode(with_defaults(value, schema)).decode()


def _microseconds(duration: str) -> int:
    return scalars.scaled(Decimal(duration.replace("PT", "").removesuffix("S")), 6)


_COLUMNS: Final = {  # by JSON Schema's format, or its type; a scalar's function expects the canonical text
    "boolean": Column(ColumnType.BOOLEAN, partial(_checked, bool)),
    "integer": Column(ColumnType.BIGINT, partial(_checked, int)),
    "string": Column(ColumnType.TEXT, partial(_checked, str)),
    "byte": Column(ColumnType.BYTES, lambda text: b64decode(_checked(str, text), validate=True)),
    "date-time": Column(ColumnType.TIMESTAMP, lambda text: timestamp(datetime.fromisoformat(text))),
    "date": Column(ColumnType.DATE, str),
    "duration": Column(ColumnType.DURATION, _microseconds),
    "uuid": Column(ColumnType.UUID, str),
}
