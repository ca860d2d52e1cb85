"""Describes which keys of a state belong to each SQL table, and converts them to rows."""

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import sha256
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec.json
from msgspec.structs import astuple

from bft.errors import ApplicationError, BftError
from bft.kv import records
from bft.ops.copy.columns import Column, exact_name, key_column, sql_names, value_column
from bft.ops.sql.database import BIGINTS, AnyType, ColumnType, DecimalType, Row, SqlTable
from bft.protocol.values.declarations import Declarations
from bft.protocol.values.names import names_of
from bft.protocol.values.schema import Schema, alternatives
from bft.service.migration_progress import progress_of
from bft.service.tables import split_stamp
from bft.state.keyspace import KeySpace
from bft.state.snapshot import Snapshot
from bft.state.tree_keys import application_key
from bft.state.working_tree import WorkingTree

ID: Final = "bft_id"
OVERFLOW: Final = "bft_overflow"  # the digits of a row's integers that exceed 64 bits
SET_ASIDE: Final = SqlTable(
    "bft_set_aside",
    {"table_name": ColumnType.TEXT, "key": ColumnType.TEXT, "reason": ColumnType.TEXT, ID: ColumnType.BYTES},
    (ID,),
)
_CONVERSION: Final = 2  # increase it when values are converted differently, so that existing tables are loaded again
_OWN_TABLES: Final = ("bft_copy", "bft_lease", "bft_tables", "bft_set_aside")
_SYSTEM_COLUMNS: Final = ("tableoid", "xmin", "cmin", "xmax", "cmax", "ctid")  # reserved by PostgreSQL
_COLUMNS_MAX: Final = 300  # a row of PostgreSQL must fit into 8 KiB, and each value may need 24 bytes there
ID_BYTES_MAX: Final = 200


class SetAside(Exception):
    """Raised for a stored row that is listed instead of copied.  The argument is the reason."""


class Migrating(BftError):
    """Raised for a state in which a migration has converted only some rows of a table."""


class SourceTable(NamedTuple):
    """A range of keys in one state, and the SQL table that it becomes.  The last column is `ID`."""

    sql: SqlTable
    prefix: bytes  # shared by the keys in the tree
    row_of: Callable[[bytes, bytes], Row]  # from the rest of a key and its value, without `ID`; raises SetAside
    layout: str = ""  # changes whenever `row_of` may convert the same bytes differently
    former_names: Sequence[str] = ()  # that a copy of an earlier version may have for the table
    former_columns: Mapping[str, str] = MappingProxyType({})  # the same for the columns, each with its current name

    @property
    def end(self) -> bytes:
        """The first key in the tree after the table's."""
        return self.prefix[:-1] + bytes([self.prefix[-1] + 1])


def id_of(key: bytes) -> bytes:
    """Return the primary key for a stored key, which may itself be too long for an index."""
    return key if len(key) <= ID_BYTES_MAX else key[:ID_BYTES_MAX] + sha256(key).digest()


def rows_of(table: SourceTable, state: Snapshot, tree_keys: Iterable[bytes], set_aside: list[Row]) -> Iterator[Row]:
    """Yield the rows for these keys, one at a time because each may have megabytes, or add them to `set_aside`."""
    for tree_key, value in state.get_each(tree_keys):
        key = tree_key.removeprefix(table.prefix)
        try:
            yield *table.row_of(key, value or b""), id_of(key)
        except SetAside as reason:
            set_aside.append((table.sql.name, key.decode(errors="replace"), str(reason), id_of(tree_key)))


def _sql_names_of(declared: Mapping[str, Schema], reserved: Collection[str]) -> dict[str, list[str]]:
    """Return the SQL names that each table or field has had, by its stored name.  The last one is current."""
    names = {stored: names_of(stored, each) for stored, each in declared.items()}
    current = sql_names([each[-1] for each in names.values()], reserved)
    return {stored: [*sql_names(former, reserved).values(), current[last]] for stored, (*former, last) in names.items()}


def _sql_table(name: str, columns: Mapping[str, AnyType], key: Sequence[str] = ("key",)) -> SqlTable:
    return SqlTable(name, {**columns, ID: ColumnType.BYTES}, (ID,), tuple(key))


# --- services without tables


def bytes_table() -> SourceTable:
    """Return the only table of a service that stores plain bytes."""
    columns = dict.fromkeys(("key", "value"), ColumnType.READABLE_BYTES)
    return SourceTable(_sql_table("keys", columns), application_key(b""), lambda key, value: (key, value))


def key_value_table(state: Snapshot) -> SourceTable:
    """Return the only table of the key-value service."""
    columns = dict.fromkeys(("key", "value"), ColumnType.READABLE_BYTES)
    columns |= dict.fromkeys(("create_revision", "mod_revision", "version", "lease"), ColumnType.BIGINT)
    return SourceTable(_sql_table("keys", columns), application_key(records.TABLE), partial(_entry_row, state))


def _entry_row(state: Snapshot, key: bytes, stored: bytes) -> Row:
    place = records.value_key(stored)
    long_value = None if place is None else state.get(application_key(place))
    entry = records.entry_of(stored, long_value)
    return key, entry.value, entry.create_revision, entry.mod_revision, entry.version, entry.lease or None


# --- typed services


def typed_tables(state: Snapshot, declarations: Declarations, *, has_scalar_types: bool) -> list[SourceTable]:
    """Return the tables of a typed service, given the declarations of the state's version, for a kind of `Database`.

    Raises Migrating while a conversion is under way: the service already sees the remaining rows converted, which
    cannot be reproduced without its code.
    """
    store = KeySpace(application_key(b""), WorkingTree(state.blocks, state), work_max=sys.maxsize)
    tables = []
    for name, (*former, sql_name) in _sql_names_of(declarations["tables"], _OWN_TABLES).items():
        complete = progress_of(store, name).complete
        migrations = [each["since"] for each in declarations["migrations"].values() if each["table"] == name]
        indexes = [each["since"] for each in declarations["indexes"].values() if each["table"] == name]
        if any(since > complete for since in migrations):
            raise Migrating(f"the table {sql_name} is being migrated (`bft cluster status` shows the progress)")
        generation = max([since for since in migrations + indexes if since <= complete], default=1)
        declared = declarations["tables"][name]
        rows = _TypedRows(declared, generation, has_scalar_types=has_scalar_types)
        layout = sha256(msgspec.json.encode([declared["key"], declared["row"], generation, _CONVERSION])).hexdigest()
        prefix = application_key(f"{name}/".encode())
        sql = _sql_table(sql_name, rows.columns, rows.key_names)
        tables.append(SourceTable(sql, prefix, rows.row_of, layout, former, rows.former_columns))
    return tables


class _TypedRows:
    """Converts the rows of one table.  A row that is older than `generation` was set aside by a migration."""

    def __init__(self, declared: dict[str, Any], generation: int, *, has_scalar_types: bool) -> None:
        self._generation = generation
        count = len(declared["key"])
        self._key_parts = [key_column(each, is_last=at == count) for at, each in enumerate(declared["key"], 1)]
        self.key_names = key_names = ["key"] if count == 1 else [f"key_{at}" for at in range(1, count + 1)]
        row = declared["row"]
        self._is_record = "properties" in row and count + len(row["properties"]) <= _COLUMNS_MAX
        fields = row["properties"] if self._is_record else {"value": row}
        self._fields = {name: value_column(each, has_scalar_types=has_scalar_types) for name, each in fields.items()}
        stored_type = _record_of(fields, self._fields) if self._is_record else self._fields["value"].json_type | None
        self._decode = msgspec.json.Decoder(stored_type).decode
        self._conversions = [(at, each.convert) for at, each in enumerate(self._fields.values(), count) if each.convert]
        self.columns = {name: part.type for name, part in zip(key_names, self._key_parts, strict=True)}
        self.former_columns: dict[str, str] = {}
        for name, (*former, sql_name) in _sql_names_of(fields, (*key_names, ID, OVERFLOW, *_SYSTEM_COLUMNS)).items():
            self.columns[sql_name] = self._fields[name].type
            self.former_columns |= dict.fromkeys(former, sql_name)
        integers = (ColumnType.INTEGER, ColumnType.DURATION)
        self._integers = [(at, name) for at, name in enumerate(self.columns) if self.columns[name] in integers]
        if self._integers:
            self.columns[OVERFLOW] = ColumnType.JSON
        self._rounded = []  # the positions of the decimals whose digits need a column of their own
        for at, (name, kind) in enumerate(list(self.columns.items())):
            if isinstance(kind, DecimalType) and not has_scalar_types:
                self._rounded.append(at)
                exact = exact_name(name, self.columns)
                former = [each for each, current in self.former_columns.items() if current == name]
                self.former_columns |= {exact_name(each, self.columns): exact for each in former}
                self.columns[exact] = ColumnType.TEXT

    def row_of(self, key: bytes, data: bytes) -> Row:
        try:
            return self._converted(key, data)
        except (ApplicationError, ArithmeticError, LookupError, RecursionError, TypeError, ValueError) as error:
            raise SetAside("it does not have the declared type") from error  # a service can write to `ctx.store`

    def _converted(self, key: bytes, data: bytes) -> Row:
        generation, json = split_stamp(data)
        if generation < self._generation:
            raise SetAside("a migration could not convert it")
        parts = key.split(b"/", len(self._key_parts) - 1)
        row = [column.convert(part) for column, part in zip(self._key_parts, parts, strict=True)]
        decoded = self._decode(json)
        row += astuple(decoded) if self._is_record else [decoded]
        for at, convert in self._conversions:
            if row[at] is not None:
                row[at] = convert(row[at])
        if self._integers:
            row.append(self._overflow_of(row))
        for at in self._rounded:
            row.append(row[at])
        return row

    def _overflow_of(self, row: list[Any]) -> str | None:
        """Return the digits of the integers beyond 64 bits as a JSON object."""
        digits = {}
        for at, name in self._integers:
            if row[at] is not None and row[at] not in BIGINTS:
                digits[name] = str(row[at])
        return msgspec.json.encode(digits).decode() if digits else None


def _record_of(fields: Mapping[str, Schema], columns: Mapping[str, Column]) -> type:
    """Return a Struct with these fields, their JSON types and their defaults."""
    declared: list[Any] = []
    for at, (name, schema) in enumerate(fields.items()):
        default = {"default_factory": partial(schema.get, "default")} if _has_default(schema, columns[name]) else {}
        declared.append((f"field_{at}", columns[name].json_type | None, msgspec.field(name=name, **default)))
    return msgspec.defstruct("Row", declared, kw_only=True)


def _has_default(field: Schema, column: Column) -> bool:
    """A computed default, which version 1 of execution allowed, is declared as None even if the type excludes None."""
    if field.get("default") is None:
        return "default" in field and any(each["type"] == "null" for each in alternatives(field))
    return column.json_type in (Any, type(field["default"]))  # msgspec does not check a default
