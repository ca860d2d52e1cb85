"""The interface that hides the differences between SQLite and PostgreSQL."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from enum import Enum, auto
from hashlib import sha256
from typing import Any, ClassVar, Final, NamedTuple

from bft.errors import ConfigurationError, EnvironmentFailure
from bft.protocol.rules.limits import DECIMAL_DIGITS_MAX

type Row = Sequence[Any]
# For a statement that the database refuses.  The cause is unknown, so the advice must not lead to losing any data.
ADVICE_ON_REFUSAL: Final = "if this names a view or an index of yours, drop that and try again"
BIGINTS: Final = range(-(1 << 63), 1 << 63)
KEY_INDEX: Final = "bft_key$"  # the beginning of the names of our own indexes


class ColumnType(Enum):
    """The type of a column.  Each comment gives the value that `Database.insert` expects, unless it is None."""

    BOOLEAN = auto()  # bool
    BIGINT = auto()  # int, of at most 64 bits
    INTEGER = auto()  # int, of any size; SQLite rounds it beyond 64 bits
    TEXT = auto()  # str
    BYTES = auto()  # bytes
    READABLE_BYTES = auto()  # bytes that are usually UTF-8
    TIMESTAMP = auto()  # "2026-03-01 12:30:00.250000", in UTC; the fraction is optional
    DATE = auto()  # "2026-03-01"
    DURATION = auto()  # int, in microseconds; SQLite rounds it beyond 64 bits
    UUID = auto()  # str, with hyphens
    JSON = auto()  # str, without unnecessary escapes


class DecimalType(NamedTuple):
    """The type of a column of decimals, whose values are given as "70.50".  SQLite rounds them to floats."""

    places: int | None  # None if the number of digits varies
    digits: int = DECIMAL_DIGITS_MAX  # including the places


type AnyType = ColumnType | DecimalType


class NativeType(NamedTuple):
    """How one database stores a `ColumnType`."""

    name: str  # as `Database.columns` reports it
    convert: Callable[[Any], Any] | None = None


class SqlTable(NamedTuple):
    """The definition of a table."""

    name: str
    columns: Mapping[str, AnyType]
    primary_key: tuple[str, ...] = ()
    key: tuple[str, ...] = ()  # the columns by which users look rows up; see `Database.index_key`


class Format(NamedTuple):
    """A label that tells which command, in which version of its tables, has written a database."""

    application: str  # four ASCII letters
    version: int
    description: str  # for errors
    main_table: str


class DatabaseUnavailable(EnvironmentFailure):
    """Raised when the database is down, busy or full, so that a later attempt may succeed."""


class QueryInTheWay(DatabaseUnavailable):
    """Raised when the database is healthy, but cannot be opened until another program's query has ended."""


class Database(ABC):
    """An SQLite file, or one schema of a PostgreSQL database.

    All methods except `lock` and `close` must be called within a `transaction` or a `snapshot`.
    """

    types: ClassVar[Mapping[ColumnType, NativeType]]
    advice_on_new: ClassVar[str]  # how the user selects an empty database
    indexes_long_values: ClassVar[bool]  # whether an index accepts values of several kilobytes
    has_scalar_types: ClassVar[bool]  # whether there are types for decimals, times and durations
    name: str  # for messages; it never contains a password
    locations: Sequence[str]  # where this connection has found the database, and where a failover may move it

    @abstractmethod
    def transaction(self) -> AbstractContextManager[None]:
        """Run a block atomically, after waiting for other writers.

        Raises DatabaseUnavailable, or ConfigurationError if the database refuses a statement.
        """

    @abstractmethod
    def snapshot(self) -> AbstractContextManager[None]:
        """Run a block that only reads, and sees one state without holding up a writer.  Raises like `transaction`."""

    @abstractmethod
    def lock(self, holder: str) -> bool:
        """Keep other writers out until `close`.  Return False if another one is active.

        No two running processes may use the same `holder`.  One that repeats it after a crash does not have to wait.
        """

    @abstractmethod
    def lock_tables(self, names: Iterable[str]) -> None:
        """Prepare to alter or drop tables, without making new queries wait behind a long one."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def execute(self, statement: str, *parameters: object) -> list[Any]:
        """Run a statement that has a `?` for each parameter, and return its rows."""

    @abstractmethod
    def qualified(self, table: str) -> str:
        """Return the name by which a statement refers to a table."""

    @abstractmethod
    def insert(self, table: SqlTable, rows: Iterable[Row]) -> None: ...

    @abstractmethod
    def delete(self, table: SqlTable, keys: list[bytes]) -> None:
        """Delete rows by their primary key, which must be a single column."""

    @abstractmethod
    def compare(self, table: SqlTable, rows: Iterable[Row]) -> tuple[int, list[bytes]]:
        """Return the number of `rows`, and the primary keys of those that the table does not contain exactly.

        The primary key must be the last column.
        """

    @abstractmethod
    def index_key(self, table: SqlTable) -> None:
        """Create an index for `table.key` that refuses no row, unless it exists."""

    @abstractmethod
    def _decimal(self, kind: DecimalType) -> NativeType: ...

    @abstractmethod
    def columns(self, table: str) -> dict[str, str]:
        """Return the native type of each column, or nothing if the table does not exist."""

    @abstractmethod
    def change_type(self, table: str, column: str, new: AnyType) -> None:
        """Change the type of a column in an empty table."""

    @abstractmethod
    def additions(self) -> set[str]:
        """Return the objects that dropping a table or column could remove or break silently, such as "index x"."""

    @abstractmethod
    def foreign_keys_to(self, table: str) -> list[str]:
        """Describe the foreign keys that would be enforced when a row of the table is deleted."""

    @abstractmethod
    def share_like(self, table: str, *models: str) -> None:
        """Let the users who may read all of the tables `models` read a new table or view."""

    @abstractmethod
    def json_field(self, column: str, field: str) -> str:
        """Return an expression for a field of a JSON object as text.  False is either 'false' or '0'."""

    @abstractmethod
    def rewrite_json(self, table: str, column: str, source: str, rewrite: Callable[[Any, str], str]) -> None:
        """Replace each text in a JSON column with `rewrite(value, text)`, where `source` is the SQL for the value."""

    @abstractmethod
    def _is_empty(self) -> bool: ...

    @abstractmethod
    def has_format(self, expected: Format) -> bool: ...

    @abstractmethod
    def initialise(self, label: Format, tables: Iterable[SqlTable]) -> None:
        """Create the tables that a format begins with or adds, and label the database."""

    def is_initialised(self, expected: Format) -> bool:
        """Return False if the database is empty.  Raises ConfigurationError if it contains anything else."""
        if self._is_empty():
            return False
        if not self.has_format(expected):
            raise ConfigurationError(
                f"{self.name} is not {expected.description} written by this version of bft; {self.advice_on_new}"
            )
        return True

    def native(self, kind: AnyType) -> NativeType:
        return self._decimal(kind) if isinstance(kind, DecimalType) else self.types[kind]

    def has_columns_of(self, table: SqlTable) -> bool:
        found = self.columns(table.name)
        if found.keys() != table.columns.keys():
            return False
        return all(self.is_type_for(found[name], kind) for name, kind in table.columns.items())

    def is_type_for(self, native: str, kind: AnyType) -> bool:
        """Return whether a column of the type that `columns` has reported can stay as it is."""
        return native == self.native(kind).name

    def drop_key_index(self, table: SqlTable) -> None:
        self.execute(f"DROP INDEX IF EXISTS {self.qualified(key_index_of(table))}")

    def keys_between(self, table: SqlTable, start: bytes, end: bytes | None) -> list[object]:
        """Return the primary keys with start <= key < end.  An empty `start` includes those that are not bytes."""
        return [key for (key,) in self._between(f"SELECT {quoted(*table.primary_key)}", table, start, end)]

    def delete_between(self, table: SqlTable, start: bytes, end: bytes | None) -> None:
        """Delete the rows that `keys_between` finds."""
        self._between("DELETE", table, start, end)

    def _between(self, action: str, table: SqlTable, start: bytes, end: bytes | None) -> list[Any]:
        key = quoted(*table.primary_key)
        statement = f"{action} FROM {self.qualified(table.name)}"
        if start and end is not None:
            return self.execute(f"{statement} WHERE {key} >= ? AND {key} < ?", start, end)
        if start:
            return self.execute(f"{statement} WHERE {key} >= ?", start)
        if end is not None:
            return self.execute(f"{statement} WHERE {key} < ? OR {key} IS NULL", end)
        return self.execute(statement)

    def create(self, table: SqlTable) -> None:
        parts = [f"{quoted(name)} {self.native(kind).name}" for name, kind in table.columns.items()]
        if table.primary_key:
            # PostgreSQL's default, TABLE_pkey, could be the name of a later table.
            constraint = quoted(with_digest(f"pkey_{table.name}"))
            parts.append(f"CONSTRAINT {constraint} PRIMARY KEY ({quoted(*table.primary_key)})")
        self.execute(f"CREATE TABLE {self.qualified(table.name)} ({', '.join(parts)})")

    def add_column(self, table: str, column: str, kind: AnyType) -> None:
        self.execute(f"ALTER TABLE {self.qualified(table)} ADD COLUMN {quoted(column)} {self.native(kind).name}")

    def rename_column(self, table: str, column: str, new: str) -> None:
        self.execute(f"ALTER TABLE {self.qualified(table)} RENAME COLUMN {quoted(column)} TO {quoted(new)}")

    def rename_table(self, table: str, new: str) -> None:
        """Rename a table.  Its views, indexes and privileges follow it."""
        step = with_digest(new)  # SQLite refuses a new name that differs only in case
        self.execute(f"ALTER TABLE {self.qualified(table)} RENAME TO {quoted(step)}")
        self.execute(f"ALTER TABLE {self.qualified(step)} RENAME TO {quoted(new)}")

    def drop_column(self, table: str, column: str) -> None:
        self.execute(f"ALTER TABLE {self.qualified(table)} DROP COLUMN {quoted(column)}")

    def select(self, table: SqlTable, *columns: str) -> list[Any]:
        """Return these columns of all rows of a small table."""
        return self.execute(f"SELECT {quoted(*columns)} FROM {self.qualified(table.name)}")

    def clear(self, table: SqlTable) -> None:
        """Delete all rows.  TRUNCATE would be faster, but PostgreSQL's older snapshots would see an empty table."""
        self.execute(f"DELETE FROM {self.qualified(table.name)}")

    def replace_rows(self, table: SqlTable, rows: Iterable[Row]) -> None:
        self.clear(table)
        self.insert(table, rows)

    def _native_rows(self, table: SqlTable, rows: Iterable[Row]) -> Iterator[Row]:
        natives = [self.native(kind) for kind in table.columns.values()]
        conversions = [(at, native.convert) for at, native in enumerate(natives) if native.convert is not None]
        for row in rows:
            values = list(row)
            for at, convert in conversions:
                if values[at] is not None:
                    values[at] = convert(values[at])
            yield values


def quoted(*names: str) -> str:
    """Return names as SQL identifiers, separated by commas."""
    return ", ".join(['"' + name.replace('"', '""') + '"' for name in names])


def key_index_of(table: SqlTable) -> str:
    """Return the name of the index that `Database.index_key` creates."""
    return with_digest(KEY_INDEX + table.name)


def with_digest(name: str) -> str:
    """Return a variant of a name that fits PostgreSQL's 63 bytes, and is unique even if case is ignored."""
    return f"{name[:54]}${sha256(name.encode()).hexdigest()[:8]}"
