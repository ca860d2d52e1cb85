"""PostgreSQL's time limits do not stop a copy, and an error says why the server ended a session."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from bft.ops.sql.database import ColumnType, Database, DatabaseUnavailable, Row, SqlTable
from tests.helpers.processes.cluster import wait_until
from tests.helpers.sql.databases import Postgres, Reports

pytestmark = pytest.mark.e2e


def has_ended(postgres: Postgres, pid: int) -> bool:
    return not Reports(postgres.url("postgres")).rows(f"SELECT 1 FROM pg_stat_activity WHERE pid = {pid}")  # noqa: S608


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["transaction", "snapshot"])
def test_a_transaction_outlasts_the_transaction_timeout(kind: str, postgres: Postgres):
    if not Reports(postgres.url("postgres")).rows("SELECT 1 FROM pg_settings WHERE name = 'transaction_timeout'"):
        pytest.skip("this requires PostgreSQL 17: run `make postgres`")
    limited = Reports(f"{postgres.url('postgres')}&options=-ctransaction_timeout%3D2s")
    with closing(limited.open()) as database, getattr(database, kind)():
        database.execute("SELECT pg_sleep(2.5)")


def test_a_transaction_begins_after_the_server_has_ended_the_idle_session(postgres: Postgres):
    with closing(Reports(postgres.url("postgres")).open()) as database:
        with database.transaction():
            database.execute("SET idle_session_timeout = '50ms'")
            ((pid,),) = database.execute("SELECT pg_backend_pid()")
        wait_until(lambda: has_ended(postgres, pid))
        with database.transaction():
            assert database.execute("SELECT 1") == [(1,)]


def test_the_error_says_why_the_server_ended_the_session_during_a_load(postgres: Postgres):
    def rows(pid: int) -> Iterator[Row]:
        reports.rows(f"SELECT pg_terminate_backend({pid})")
        wait_until(lambda: has_ended(postgres, pid))
        yield from [["x" * 1000]] * 10_000

    def load(database: Database) -> None:
        table = SqlTable("rows", {"value": ColumnType.TEXT})
        with database.transaction():
            database.create(table)
            ((pid,),) = database.execute("SELECT pg_backend_pid()")
            database.insert(table, rows(pid))

    reports = postgres.new_database()
    reports.rows("CREATE SCHEMA bft")
    with closing(reports.open()) as database, pytest.raises(DatabaseUnavailable, match="due to administrator command"):
        load(database)
