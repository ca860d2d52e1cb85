"""An SQLite file as a `Database`."""

import fcntl
import os
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, ClassVar, Final

from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.sql.database import (
    ADVICE_ON_REFUSAL,
    ColumnType,
    Database,
    DatabaseUnavailable,
    Format,
    NativeType,
    Row,
    SqlTable,
    quoted,
)

_BUSY_S: Final = 30.0
_WAL_BYTES_KEPT: Final = 16 << 20  # otherwise the file would stay as large as the first load
_TEMPORARY: Final = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR)
_NO_ACCESS: Final = (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM)
_NO_DATABASE: Final = (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT)


def _integer(number: int) -> int | str:
    return number if -(1 << 63) <= number < 1 << 63 else str(number)


def _readable(data: bytes) -> str | bytes:
    """Decode bytes as text if they are UTF-8 and contain no NUL, at which SQLite's functions would end the string."""
    try:
        return data if 0 in data else data.decode()
    except UnicodeDecodeError:
        return data


class SqliteFile(Database):
    """An SQLite file, which is created if necessary so that only its owner can read it.

    With `has_readers`, a new file uses a write-ahead log, so that queries and a long transaction never block each
    other.  The constructor raises BftError or OSError.
    """

    # A column of the type INTEGER or NUMERIC would turn a long number into a float, even if it is inserted as text.
    types: ClassVar[Mapping[ColumnType, NativeType]] = {
        ColumnType.BOOLEAN: NativeType("BOOLEAN"),
        ColumnType.BIGINT: NativeType("INTEGER"),
        ColumnType.INTEGER: NativeType("", _integer),
        ColumnType.DECIMAL: NativeType("TEXT"),
        ColumnType.TEXT: NativeType("TEXT"),
        ColumnType.BYTES: NativeType("BLOB"),
        ColumnType.READABLE_BYTES: NativeType("", _readable),
        ColumnType.TIMESTAMP: NativeType("TEXT"),
        ColumnType.DATE: NativeType("TEXT"),
        ColumnType.DURATION: NativeType("", _integer),
        ColumnType.UUID: NativeType("TEXT"),
        ColumnType.JSON: NativeType("TEXT"),
    }
    advice_on_new = "specify a new file"
    indexes_long_values = True

    def __init__(self, path: Path, *, has_readers: bool = False) -> None:
        self.name = str(path)
        self.identity = str(path.resolve())
        if not path.exists():  # closing any descriptor of the file would release this process's locks
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
        self._file = path.stat()
        with self._translating_errors(), ExitStack() as opened:
            self._connection = sqlite3.connect(self.identity, timeout=_BUSY_S, isolation_level=None)
            opened.callback(self._connection.close)
            self.execute("PRAGMA secure_delete = ON")  # a deleted row must not remain in a free page
            self.execute(f"PRAGMA journal_size_limit = {_WAL_BYTES_KEPT}")
            if has_readers and self._is_empty():
                self.execute("PRAGMA journal_mode = WAL")
            self._opened = opened.pop_all()

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.DatabaseError as error:
            code = error.sqlite_errorcode & 0xFF
            if code in _TEMPORARY:
                raise DatabaseUnavailable(f"{self.name}: {error}") from error
            if code in _NO_ACCESS:
                advice = "check the permissions of the file and its directory"
                raise EnvironmentFailure(f"{self.name}: {error}; {advice}") from error
            advice = self.advice_on_new if code in _NO_DATABASE else ADVICE_ON_REFUSAL
            raise ConfigurationError(f"{self.name}: {error}; {advice}") from error

    @contextmanager
    def transaction(self) -> Iterator[None]:
        path = Path(self.identity)
        if not (path.exists() and os.path.samestat(path.stat(), self._file)):
            raise DatabaseUnavailable(f"{self.name} was deleted or replaced")
        with self._translating_errors():
            self.execute("BEGIN IMMEDIATE")
            with self._connection:
                yield
            self.execute("PRAGMA wal_checkpoint(PASSIVE)")

    def lock(self) -> bool:
        descriptor = os.open(f"{self.identity}-lock", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._opened.callback(os.close, descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        self._opened.close()

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        return self._connection.execute(statement, parameters).fetchall()

    def qualified(self, table: str) -> str:
        return quoted(table)

    def insert(self, table: SqlTable, rows: Iterable[Row]) -> None:
        places = ", ".join(["?"] * len(table.columns))
        statement = f"INSERT INTO {quoted(table.name)} ({quoted(*table.columns)}) VALUES ({places})"
        self._connection.executemany(statement, self._native_rows(table, rows))

    def delete(self, table: SqlTable, keys: list[bytes]) -> None:
        statement = f"DELETE FROM {quoted(table.name)} WHERE {quoted(*table.primary_key)} = ?"
        self._connection.executemany(statement, [(key,) for key in keys])

    def columns(self, table: str) -> dict[str, str]:
        return dict(self.execute("SELECT name, type FROM pragma_table_info(?)", table))

    def change_type(self, table: str, column: str, new: ColumnType) -> None:
        self.drop_column(table, column)
        self.add_column(table, column, new)

    def additions(self) -> set[str]:
        found = self.execute("SELECT type, name FROM sqlite_master WHERE type != 'table' AND sql IS NOT NULL")
        return {f"{kind} {name}" for kind, name in found if kind != "view" or self._compiles(name)}

    def _compiles(self, view: str) -> bool:
        try:
            self.execute(f"SELECT * FROM {quoted(view)} LIMIT 0")
        except sqlite3.OperationalError:
            return False
        return True

    def foreign_keys_to(self, table: str) -> list[str]:
        return []  # SQLite enforces them only on connections that ask for it

    def _is_empty(self) -> bool:
        return not self.execute("SELECT 1 FROM sqlite_master LIMIT 1")

    def _has_format(self, expected: Format) -> bool:
        found = self.execute("SELECT * FROM pragma_application_id, pragma_user_version")
        return found == [(_application_id(expected), expected.version)]

    def initialise(self, label: Format, tables: Iterable[SqlTable]) -> None:
        for table in tables:
            self.create(table)
        self.execute(f"PRAGMA application_id = {_application_id(label)}")
        self.execute(f"PRAGMA user_version = {label.version}")


def _application_id(label: Format) -> int:
    return int.from_bytes(label.application.encode())
