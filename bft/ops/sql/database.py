"""The interface that hides the differences between SQLite and PostgreSQL."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from enum import Enum, auto
from hashlib import sha256
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from bft.errors import ConfigurationError, EnvironmentFailure

Row: TypeAlias = Sequence[Any]
# For a statement that the database refuses.  The cause is unknown, so the advice must not lead to losing any data.
ADVICE_ON_REFUSAL: Final = "if this names a view or an index of yours, drop that and try again"


class ColumnType(Enum):
    """The type of a column.  Each comment gives the value that `Database.insert` expects, unless it is None."""

    BOOLEAN = auto()  # bool
    BIGINT = auto()  # int, of at most 64 bits
    INTEGER = auto()  # int, of any size
    DECIMAL = auto()  # "70.50"
    TEXT = auto()  # str
    BYTES = auto()  # bytes
    READABLE_BYTES = auto()  # bytes that are usually UTF-8
    TIMESTAMP = auto()  # "2026-03-01 12:30:00.000000", in UTC
    DATE = auto()  # "2026-03-01"
    DURATION = auto()  # int, in microseconds
    UUID = auto()  # str, with hyphens
    JSON = auto()  # str, without unnecessary escapes


class NativeType(NamedTuple):
    """How one database stores a `ColumnType`."""

    name: str  # as `Database.columns` reports it
    convert: Callable[[Any], Any] | None = None


class SqlTable(NamedTuple):
    """The definition of a table."""

    name: str
    columns: Mapping[str, ColumnType]
    primary_key: tuple[str, ...] = ()


class Format(NamedTuple):
    """A label that tells which command, in which version of its tables, has written a database."""

    application: str  # four ASCII letters
    version: int
    description: str  # for errors
    main_table: str


class DatabaseUnavailable(EnvironmentFailure):
    """Raised when the database is down, busy or full, so that a later attempt may succeed."""


class Database(ABC):
    """An SQLite file, or one schema of a PostgreSQL database.

    All methods except `lock` and `close` must be called within a `transaction`.
    """

    types: ClassVar[Mapping[ColumnType, NativeType]]
    advice_on_new: ClassVar[str]  # how the user selects an empty database
    indexes_long_values: ClassVar[bool]  # whether an index accepts values of several kilobytes
    name: str  # for messages; it never contains a password
    identity: str  # the same for each connection to this database

    @abstractmethod
    def transaction(self) -> AbstractContextManager[None]:
        """Run a block atomically, after waiting for other writers.

        Raises DatabaseUnavailable, or ConfigurationError if the database refuses a statement.
        """

    @abstractmethod
    def lock(self) -> bool:
        """Take a lock that lasts until `close`.  Return False if another process holds it."""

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
    def columns(self, table: str) -> dict[str, str]:
        """Return the native type of each column, or nothing if the table does not exist."""

    @abstractmethod
    def change_type(self, table: str, column: str, new: ColumnType) -> None:
        """Change the type of a column in an empty table."""

    @abstractmethod
    def additions(self) -> set[str]:
        """Return the objects that dropping a table or column could remove or break silently, such as "index x"."""

    @abstractmethod
    def foreign_keys_to(self, table: str) -> list[str]:
        """Describe the foreign keys that would be enforced when a row of the table is deleted."""

    @abstractmethod
    def _is_empty(self) -> bool: ...

    @abstractmethod
    def _has_format(self, expected: Format) -> bool: ...

    @abstractmethod
    def initialise(self, label: Format, tables: Iterable[SqlTable]) -> None:
        """Create the first tables of an empty database, and label it."""

    def is_initialised(self, expected: Format) -> bool:
        """Return False if the database is empty.  Raises ConfigurationError if it contains anything else."""
        if self._is_empty():
            return False
        if not self._has_format(expected):
            raise ConfigurationError(
                f"{self.name} is not {expected.description} written by this version of bft; {self.advice_on_new}"
            )
        return True

    def create(self, table: SqlTable) -> None:
        parts = [f"{quoted(name)} {self.types[kind].name}" for name, kind in table.columns.items()]
        if table.primary_key:
            # PostgreSQL's default, TABLE_pkey, could be the name of a later table.
            constraint = quoted(with_digest(f"pkey_{table.name}"))
            parts.append(f"CONSTRAINT {constraint} PRIMARY KEY ({quoted(*table.primary_key)})")
        self.execute(f"CREATE TABLE {self.qualified(table.name)} ({', '.join(parts)})")

    def add_column(self, table: str, column: str, kind: ColumnType) -> None:
        self.execute(f"ALTER TABLE {self.qualified(table)} ADD COLUMN {quoted(column)} {self.types[kind].name}")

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
        natives = [self.types[kind] for kind in table.columns.values()]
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


def with_digest(name: str) -> str:
    """Return a variant of a name that fits PostgreSQL's 63 bytes, and is unique even if case is ignored."""
    return f"{name[:54]}${sha256(name.encode()).hexdigest()[:8]}"
