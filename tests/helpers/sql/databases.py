"""A real PostgreSQL server, and the view that a user has of either database."""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
from psycopg.types.json import set_json_loads

from bft.ops.sql.database import Database
from bft.ops.sql.postgres import PostgresSchema
from bft.ops.sql.sqlite import SqliteFile
from tests.helpers.processes.cluster import wait_until
from tests.helpers.programs import need, skip_unless_required

_PGBOUNCER = "/usr/sbin/pgbouncer"
_OWNER = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root


def exact_json(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


class Postgres:
    """A server that listens only on a socket in its directory."""

    def __init__(self, directory: Path, programs: Path) -> None:
        self.directory = directory
        self._programs = programs
        self._numbers = count()
        options = ["--no-sync", "--auth=trust", "--username=admin", "--encoding=UTF8", "--no-locale"]
        assert self._run("initdb", *options).wait() == 0
        self.start()

    def _run(self, program: str, *options: str) -> subprocess.Popen[bytes]:
        command = [str(self._programs / program), "-D", "data", *options]
        return subprocess.Popen(
            command, cwd=self.directory, user=_OWNER, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def start(self) -> None:
        self._process = self._run("postgres", "-h", "", "-k", str(self.directory))
        wait_until(lambda: psycopg.pq.PGconn.ping(self.url("postgres").encode()) == psycopg.pq.Ping.OK)

    def crash(self) -> None:
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait()

    def url(self, database: str) -> str:
        return f"postgresql://admin@/{database}?host={self.directory}"

    @contextmanager
    def pooled(self, direct: Reports) -> Iterator[str]:
        """Yield the database's URL behind PgBouncer, whose clients share one session."""
        need(_PGBOUNCER)
        settings = self.directory / "pool.ini"
        settings.write_text(
            f"[databases]\n* = host={self.directory} user=admin\n[pgbouncer]\nunix_socket_dir = {self.directory}\n"
            "listen_port = 6432\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        settings.chmod(0o644)
        url = f"{direct.address}&port=6432"
        with subprocess.Popen([_PGBOUNCER, "--quiet", settings], user=_OWNER) as pooler:
            try:
                wait_until(lambda: psycopg.pq.PGconn.ping(url.encode()) == psycopg.pq.Ping.OK)
                yield url
            finally:
                pooler.kill()

    def new_database(self, options: str = "") -> Reports:
        name = f"reports_{next(self._numbers)}"
        Reports(self.url("postgres")).rows(f"CREATE DATABASE {name} {options}")
        return Reports(self.url(name))


@contextmanager
def running_postgres() -> Iterator[Postgres]:
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if initdb is None:
        skip_unless_required("PostgreSQL is not installed")
    with TemporaryDirectory() as directory:
        if _OWNER is not None:
            shutil.chown(directory, _OWNER)
        server = Postgres(Path(directory), Path(initdb).parent)
        try:
            yield server
        finally:
            server.crash()


class Reports:
    """The database at an address that --to accepts."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.is_postgres = address.startswith("postgresql://")

    def open(self) -> Database:
        if self.is_postgres:
            return PostgresSchema(self.address, "bft")
        return SqliteFile(Path(self.address), has_readers=True)

    def connect(self) -> Any:
        if self.is_postgres:
            return psycopg.connect(
                self.address, autocommit=True, options="-c search_path=bft,bft_journal -c timezone=UTC"
            )
        return sqlite3.connect(self.address, isolation_level=None)

    def rows(self, statement: str) -> list[Any]:
        with closing(self.connect()) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def restore(self, dump: Path) -> None:
        with closing(self.connect()) as connection:
            if self.is_postgres:
                connection.execute(dump.read_text())
            else:
                connection.executescript(dump.read_text())

    def records(self, table: str) -> list[dict[str, Any]]:
        with closing(self.connect()) as connection:
            if self.is_postgres:
                set_json_loads(exact_json, connection)
            cursor = connection.execute(f'SELECT * FROM "{table}"')  # noqa: S608
            return [dict(zip([each[0] for each in cursor.description], row, strict=True)) for row in cursor]
