"""One schema of a PostgreSQL database as a `Database`.  This module requires the extra `postgres`."""

import logging
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from typing import Any, ClassVar, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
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

# Both ends notice a dead peer within half a minute.  The server then releases the lock.
_CONNECTION_DEFAULTS: Final = {
    "fallback_application_name": "bft",
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
}
_SESSION_SETTINGS: Final = {
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "30s",
    "lock_timeout": "5s",  # new queries would wait behind an ALTER TABLE that waits for a long report
    "statement_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "default_transaction_isolation": "read committed",  # a transaction must see the writer that it has waited for
    "search_path": "pg_catalog",
    "timezone": "UTC",
}
# The SQLSTATEs of a lost connection, a standby, a deadlock, exhausted resources, a lock, a shutdown and an I/O error.
_TEMPORARY: Final = ("08", "25006", "40", "53", "55P03", "57", "58")
_DAY_MICROSECONDS: Final = 86_400 * 10**6
_ESCAPE: Final = "\N{SYMBOL FOR NULL}"
_JSON_NUL: Final = re.compile(r"(\\\\)|\\u0000")

logging.getLogger("psycopg").addHandler(logging.NullHandler())  # it warns about errors that it also raises


def _text(text: str) -> str:
    """Replace each NUL, which PostgreSQL cannot store, in such a way that different texts remain different."""
    return text.replace(_ESCAPE, 2 * _ESCAPE).replace("\0", f"{_ESCAPE}0")


def _json(text: str) -> str:
    """Apply `_text` to each string.  An escaped backslash is matched too, because `u0000` may follow it."""
    return _JSON_NUL.sub(lambda found: found[1] or f"{_ESCAPE}0", _text(text))


def _interval(microseconds: int) -> str:
    sign = "-" if microseconds < 0 else ""
    days, rest = divmod(abs(microseconds), _DAY_MICROSECONDS)
    seconds, fraction = divmod(rest, 10**6)
    return f"{sign}{days} days {sign}{seconds}.{fraction:06} seconds"


class _UnfitRow(Exception):
    """Raised when a row is too long for an index, or an index's expression fails.  The reason may not name it."""

    def __init__(self, table: str, reason: str) -> None:
        self.table = table
        self.reason = reason


class PostgresSchema(Database):
    """A schema in the database at a libpq URL.  The constructor connects, and raises BftError."""

    types: ClassVar[Mapping[ColumnType, NativeType]] = {
        ColumnType.BOOLEAN: NativeType("boolean"),
        ColumnType.BIGINT: NativeType("bigint"),
        ColumnType.INTEGER: NativeType("numeric"),
        ColumnType.DECIMAL: NativeType("numeric"),
        ColumnType.TEXT: NativeType("text", _text),
        ColumnType.BYTES: NativeType("bytea"),
        ColumnType.READABLE_BYTES: NativeType("bytea"),
        ColumnType.TIMESTAMP: NativeType("timestamp with time zone"),
        ColumnType.DATE: NativeType("date"),
        ColumnType.DURATION: NativeType("interval", _interval),
        ColumnType.UUID: NativeType("uuid"),
        ColumnType.JSON: NativeType("jsonb", _json),
    }
    advice_on_new = "specify a new schema with --schema"
    indexes_long_values = False

    def __init__(self, url: str, schema: str) -> None:
        self._schema = schema
        self._connection = _connect(url)
        info = self._connection.info
        self.name = f"the schema {schema} of the database {info.dbname}"
        self.identity = f"{info.host}:{info.port}/{info.dbname}/{schema}"
        with self._translating_errors(), ExitStack() as opened:
            opened.callback(self.close)
            encoding = info.parameter_status("server_encoding")
            if encoding != "UTF8":
                raise ConfigurationError(
                    f"the database {info.dbname} has the encoding {encoding}, which cannot represent every text; "
                    "create one with `createdb --encoding UTF8 --template template0`"
                )
            for setting, value in _SESSION_SETTINGS.items():
                self.execute("SELECT pg_catalog.set_config(?, ?, false)", setting, value)
            opened.pop_all()

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except psycopg.Error as error:
            text = f"{self.name}: {_reason(error)}"
            if isinstance(error, psycopg.errors.LockNotAvailable):
                text += " (the view pg_locks shows which session is in the way)"
            if self._connection.broken or (error.sqlstate or "").startswith(_TEMPORARY):
                raise DatabaseUnavailable(text) from error
            if isinstance(error, psycopg.errors.InsufficientPrivilege):
                owner = quoted(self._connection.info.user)
                advice = f"the user must own the schema, as after `CREATE SCHEMA {self._schema} AUTHORIZATION {owner}`"
                raise EnvironmentFailure(f"{text}; {advice}") from error
            raise ConfigurationError(f"{text}; {ADVICE_ON_REFUSAL}") from error

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self._translating_errors():
            try:
                with self._connection.transaction():
                    self.execute("SELECT pg_advisory_xact_lock(?)", self._lock_key("transaction"))
                    yield
            except _UnfitRow as error:
                text = f"{self.name}: the table {error.table} refused a row: {error.reason}"
                suspects = [index for index, table in self._indexes().items() if table == error.table]
                if suspects:
                    text += f"; drop the index {' or '.join(sorted(suspects))}, and try again"
                raise ConfigurationError(text) from error

    def lock(self) -> bool:
        with self._translating_errors():
            try:  # this waits for `lock_timeout`, because the server may not have noticed yet that a client was killed
                self.execute("SELECT pg_advisory_lock(?)", self._lock_key("session"))
            except psycopg.errors.LockNotAvailable:
                return False
        return True

    def _lock_key(self, scope: str) -> int:
        return int.from_bytes(sha256(f"bft {scope} {self._schema}".encode()).digest()[:8], signed=True)

    def close(self) -> None:
        self._connection.close()

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        cursor = self._connection.execute(statement.replace("?", "%s"), parameters or None)
        return cursor.fetchall() if cursor.description else []

    def qualified(self, table: str) -> str:
        return f"{quoted(self._schema)}.{quoted(table)}"

    def insert(self, table: SqlTable, rows: Iterable[Row]) -> None:
        statement = f"COPY {self.qualified(table.name)} ({quoted(*table.columns)}) FROM STDIN"
        try:
            with self._connection.cursor() as cursor, cursor.copy(statement) as stream:
                for row in self._native_rows(table, rows):
                    stream.write_row(row)
        except (psycopg.errors.ProgramLimitExceeded, psycopg.DataError) as error:
            raise _UnfitRow(table.name, _reason(error)) from error

    def delete(self, table: SqlTable, keys: list[bytes]) -> None:
        self.execute(f"DELETE FROM {self.qualified(table.name)} WHERE {quoted(*table.primary_key)} = ANY(?)", keys)

    def columns(self, table: str) -> dict[str, str]:
        found = self.execute(
            "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute "
            "WHERE attrelid = to_regclass(?) AND attnum > 0 AND NOT attisdropped AND attgenerated = ''",
            self.qualified(table),
        )
        return dict(found)

    def change_type(self, table: str, column: str, new: ColumnType) -> None:
        native = self.types[new].name
        self.execute(f"ALTER TABLE {self.qualified(table)} ALTER {quoted(column)} TYPE {native} USING NULL")

    def additions(self) -> set[str]:
        return {f"index {name}" for name in self._indexes()}  # PostgreSQL itself refuses to break a view

    def _indexes(self) -> dict[str, str]:
        """Return the table of each index other than a primary key."""
        found = self.execute(
            "SELECT own.relname, indexed.relname FROM pg_index "
            "JOIN pg_class own ON own.oid = indexrelid JOIN pg_class indexed ON indexed.oid = indrelid "
            "WHERE own.relnamespace = to_regnamespace(?) AND NOT indisprimary",
            quoted(self._schema),
        )
        return dict(found)

    def foreign_keys_to(self, table: str) -> list[str]:
        found = self.execute(
            "SELECT conname, conrelid::regclass::text FROM pg_constraint WHERE confrelid = to_regclass(?)",
            self.qualified(table),
        )
        return [f"{name} of the table {owner}" for name, owner in found]

    def _is_empty(self) -> bool:
        statement = "SELECT 1 FROM pg_class WHERE relnamespace = to_regnamespace(?) LIMIT 1"
        return not self.execute(statement, quoted(self._schema))

    def _has_format(self, expected: Format) -> bool:
        found = self.execute("SELECT obj_description(to_regclass(?), 'pg_class')", self.qualified(expected.main_table))
        return found == [(_comment(expected),)]

    def initialise(self, label: Format, tables: Iterable[SqlTable]) -> None:
        # IF NOT EXISTS would require the right to create schemas even if this one exists.
        if not self.execute("SELECT 1 FROM pg_namespace WHERE nspname = ?", self._schema):
            self.execute(f"CREATE SCHEMA {quoted(self._schema)}")
        for table in tables:
            self.create(table)
        self.execute(f"COMMENT ON TABLE {self.qualified(label.main_table)} IS '{_comment(label)}'")


def _connect(url: str) -> psycopg.Connection[Any]:
    invalid = InvalidArgument(
        "invalid URL: expected postgresql://USER@HOST:PORT/DATABASE, with special characters percent-encoded"
    )
    try:
        given = conninfo_to_dict(url)
        if re.search("@|password=", f"{given.get('host')}{given.get('port')}{given.get('dbname')}"):
            raise invalid  # the rest of a password, which an error would show
        options: dict[str, Any] = {**_CONNECTION_DEFAULTS, **given, "client_encoding": "UTF8"}
        return psycopg.connect(autocommit=True, prepare_threshold=None, **options)
    except (psycopg.ProgrammingError, UnicodeError):
        raise invalid from None  # libpq's message may quote the password
    except psycopg.OperationalError as error:
        raise DatabaseUnavailable(f"could not connect to PostgreSQL: {_reason(error)}") from error


def _comment(label: Format) -> str:
    return f"{label.application} {label.version}"


def _reason(error: psycopg.Error) -> str:
    reason = str(error).partition("\n")[0]
    if error.diag.message_detail:  # it names the views that are in the way
        reason += f" ({error.diag.message_detail[:300]})"
    return " ".join(reason.split())
