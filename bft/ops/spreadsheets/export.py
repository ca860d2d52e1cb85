"""Writes the rows of a table as CSV, which a spreadsheet opens safely and `bft load` reads back."""

import csv
import io
import json
from collections.abc import Iterable, Sequence
from typing import Any, Final

from bft.client import TableInfo, TableRow
from bft.errors import ApplicationError
from bft.ops.spreadsheets.escapes import escaped
from bft.protocol.values.schema import Schema, alternatives


class CsvExport:
    """Formats a table with a column for each part of the key and each field.  Other rows have the column `value`."""

    def __init__(self, table: TableInfo, *, has_decimal_comma: bool) -> None:
        self._table: Final = table
        self._decimal_mark: Final = "," if has_decimal_comma else "."
        self._separator: Final = ";" if has_decimal_comma else ","
        self._fields: Final[Schema | None] = table.row_schema.get("properties")
        schemas = [table.row_schema] if self._fields is None else self._fields.values()
        self._is_decimal: Final = [each == "decimal" for each in table.key_types] + list(map(_is_decimal, schemas))

    def header(self) -> str:
        """Return the first line."""
        fields = ["value"] if self._fields is None else list(self._fields)
        count = len(self._table.key_types)
        keys = ["key"] if count == 1 else [f"key_{at}" for at in range(1, count + 1)]
        keys = [f"{name} of row" if name in fields else name for name in keys]
        return self._lines([[escaped(name, self._separator) for name in keys + fields]])

    def page(self, items: Iterable[TableRow]) -> str:
        """Return a line for each row.  Raises ApplicationError for a row that does not have the table's columns."""
        return self._lines([list(map(self._cell, self._values(item), self._is_decimal, strict=True)) for item in items])

    def _values(self, item: TableRow) -> list[Any]:
        key = item.key if isinstance(item.key, list) else [item.key]
        names = item.row.keys() if isinstance(item.row, dict) else None  # `ctx.store` can write a row of any shape
        if item.unconverted or (self._fields is not None and names != self._fields.keys()):
            raise ApplicationError(
                "unconverted",
                f"the row {json.dumps(item.key)} belongs to another version of the service, so the export is "
                "incomplete: run it again once the row is migrated, or use --json",
            )
        return [*key, item.row] if self._fields is None else [*key, *[item.row[name] for name in self._fields]]

    def _cell(self, value: Any, is_decimal: bool) -> str:  # noqa: FBT001 (called by `map`)
        if value is None:
            return ""
        if isinstance(value, int):
            return str(value).upper()  # TRUE and FALSE
        if not isinstance(value, str):
            value = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
        elif is_decimal:
            return value.replace(".", self._decimal_mark)
        return escaped(value, self._separator)

    def _lines(self, rows: Iterable[Sequence[str]]) -> str:
        text = io.StringIO(newline="")
        csv.writer(text, delimiter=self._separator).writerows(rows)
        return text.getvalue()


def _is_decimal(schema: Schema) -> bool:
    """Return whether the strings among the values are decimals.  A union has at most one kind of string."""
    return any(each.get("format") == "decimal" for each in alternatives(schema))
