"""The copy stays true, and out of the way, while other people and programs use the same database."""

from collections import Counter
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest

from bft.errors import ConfigurationError
from bft.ops.copy import comparison
from bft.ops.copy.scrub import Scrub
from bft.ops.copy.tables import bytes_table
from bft.ops.copy.writer import CopyWriter
from bft.ops.progress import ignore
from bft.ops.sql import postgres as adapter
from bft.ops.sql.database import ColumnType, DatabaseUnavailable, NativeType
from bft.ops.sql.sqlite import SqliteFile
from tests.helpers.sql.comparison import Copied, one_table
from tests.helpers.sql.databases import Postgres, Reports

KEYS = [*"abcdefg", *["c" * 300 + each for each in "wxyz"]]  # the ids of long keys are in another order


def filled(reports: Reports) -> Copied:
    copied = Copied(one_table(str, int), reports)
    for key in KEYS:
        copied.calls.put(key, 1)
    copied.update()
    return copied


# --- changed rows


@pytest.mark.parametrize(
    ("damage", "found"),
    [
        ("DELETE FROM rows", "11 missing"),
        ("UPDATE rows SET value = NULL WHERE key > 'e'", "2 changed"),
        ("UPDATE rows SET key = 'A' WHERE key = 'a'", "1 changed"),
        ("INSERT INTO rows (key, bft_id) VALUES ('own', 'zz')", "1 extra"),
        ("UPDATE rows SET bft_id = '' WHERE key = 'd'", "1 missing and 1 extra"),
    ],
)
def test_missing_extra_and_changed_rows_are_repaired_and_reported(damage, found, reports: Reports, monkeypatch):
    monkeypatch.setattr(comparison, "_RANGE_ROWS", 2)
    copied = filled(reports)
    reports.rows(damage)
    copied.update()
    assert f"repaired {found} rows in rows" in copied.reported.pop()
    assert copied.equal_rows() == len(KEYS)


def test_the_list_of_rows_that_were_set_aside_is_repaired_too(reports: Reports):
    copied = filled(reports)
    copied.calls.store(b"rows/odd", b"{")
    copied.update()
    reports.rows("DELETE FROM bft_set_aside")
    copied.update()
    assert reports.rows("SELECT key FROM bft_set_aside") == [("odd",)]


def test_emptying_the_copiers_own_notes_does_not_stop_it(reports: Reports):
    copied = filled(reports)
    for table in ("rows", "bft_tables", "bft_copy"):
        reports.rows(f"DELETE FROM {table}")  # noqa: S608
    assert copied.equal_rows() == len(KEYS)


def test_a_row_with_the_id_of_a_later_one_does_not_stop_the_copy(reports: Reports):
    copied = filled(reports)
    reports.rows(f"INSERT INTO rows (bft_id) VALUES (CAST('new' AS {'bytea' if reports.is_postgres else 'BLOB'}))")  # noqa: S608
    copied.calls.put("new", 2)
    assert copied.equal_rows() == len(KEYS) + 1


@pytest.mark.parametrize("step_s", [0.01, 3])
def test_comparing_takes_at_most_a_tenth_of_the_time(step_s: float):
    clock = SimpleNamespace(now=0.0, spent=0.0)
    steps = count(1)

    def repair(_copied: Any, _table: Any, start: bytes) -> tuple[bytes | None, Counter[str]]:
        clock.now += step_s
        clock.spent += step_s
        return start + b"a" if next(steps) % 100 else None, Counter()

    writer: Any = SimpleNamespace(repair=repair, copied=SimpleNamespace(tables=[bytes_table()], loaded={"keys"}))
    scrub = Scrub(0.1, ignore, ignore, lambda: clock.now)
    while clock.now < 5000:
        scrub.run_if_due(writer)
        clock.now += 2
    assert 0.05 * clock.now < clock.spent <= 0.1 * clock.now + step_s


# --- types and indexes


@pytest.mark.parametrize("key", [int, str, tuple[str, int], tuple[int, str]])
def test_a_query_by_key_can_use_an_index(key: Any, reports: Reports):
    Copied(one_table(key, int), reports).update()
    column = "key" if key in (int, str) else "key_1"
    with closing(reports.connect()) as analyst:
        if reports.is_postgres:
            analyst.execute("SET enable_seqscan = off")
        explain = "EXPLAIN" if reports.is_postgres else "EXPLAIN QUERY PLAN"
        plan = analyst.execute(f"{explain} SELECT * FROM rows WHERE {column} = '1'").fetchall()  # noqa: S608
    assert "bft_key" in str(plan)


def test_views_and_indexes_follow_an_integer_beyond_64_bits(reports: Reports):
    copied = filled(reports)
    reports.rows("CREATE VIEW mine AS SELECT value FROM rows WHERE key NOT LIKE '%?'")
    reports.rows("CREATE VIEW largest AS SELECT max(value) FROM mine")
    reports.rows("CREATE INDEX by_value ON rows (value)")
    copied.calls.put("a", 2**200)
    assert copied.equal_rows() == len(KEYS)
    assert reports.rows("SELECT * FROM largest") == [(2**200,)]
    reports.rows("DROP INDEX by_value")


@pytest.mark.e2e
def test_a_view_keeps_its_owner_options_and_grants_when_a_column_is_widened(postgres: Postgres):
    reports = postgres.new_database()
    copied = filled(reports)
    reports.rows(
        "CREATE USER author; CREATE USER reader; CREATE USER stranger;"
        "CREATE VIEW mine WITH (security_barrier) AS SELECT value FROM rows; COMMENT ON VIEW mine IS 'a note';"
        "ALTER VIEW mine OWNER TO author; GRANT SELECT ON mine TO reader WITH GRANT OPTION;"
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO stranger"
    )
    query = "SELECT relowner, relacl::text, reloptions, obj_description(oid) FROM pg_class WHERE relname = 'mine'"
    before = reports.rows(query)
    copied.calls.put("a", 2**64)
    copied.update()
    assert reports.rows(query) == before


@pytest.mark.e2e
def test_a_view_of_another_user_is_named_if_it_prevents_widening_a_column(postgres: Postgres):
    admin = postgres.new_database()
    admin.rows("CREATE USER copier; CREATE SCHEMA bft AUTHORIZATION copier")
    copied = filled(Reports(admin.address.replace("admin@", "copier@")))
    admin.rows("CREATE VIEW public.theirs AS SELECT sum(value) FROM rows")
    copied.calls.put("a", 2**64)
    with pytest.raises(ConfigurationError, match=r"beyond 64 bits.*theirs"):
        copied.update()
    assert admin.rows("SELECT * FROM public.theirs") == [(len(KEYS),)]
    admin.rows("DROP VIEW public.theirs")
    assert copied.equal_rows() == len(KEYS)


def test_the_untyped_columns_of_0_3_get_their_type_and_keep_views_and_indexes(tmp_path: Path, monkeypatch):
    reports = Reports(str(tmp_path / "db"))
    with monkeypatch.context() as old:
        old.setitem(SqliteFile.types, ColumnType.INTEGER, NativeType(""))
        copied = filled(reports)
    reports.rows("CREATE VIEW total AS SELECT sum(value) FROM rows")
    reports.rows("CREATE INDEX mine ON rows (value)")
    copied.update()
    assert reports.rows("SELECT type FROM pragma_table_info('rows') WHERE name = 'value'") == [("INTEGER",)]
    assert reports.rows("SELECT * FROM total") == [(len(KEYS),)]
    reports.rows("DROP INDEX mine")


# --- sharing the database


def test_a_closed_file_needs_no_write_ahead_log_and_gets_one_again(tmp_path: Path):
    reports = Reports(str(tmp_path / "db"))
    filled(reports)
    assert reports.rows("PRAGMA journal_mode") == [("delete",)]
    with closing(reports.open()):
        assert reports.rows("PRAGMA journal_mode") == [("wal",)]


@pytest.mark.e2e
def test_a_copier_leaves_no_setting_and_no_lock_in_a_pool(postgres: Postgres):
    traces = (
        "SELECT name, setting FROM pg_settings UNION SELECT locktype, mode FROM pg_locks WHERE locktype = 'advisory'"
    )
    with (
        postgres.pooled(postgres.new_database()) as url,
        psycopg.connect(url, autocommit=True, application_name="shop") as application,
    ):
        before = set(application.execute(traces))
        filled(Reports(url))
        with closing(Reports(url).open()) as database:
            assert database.lock("first")
            CopyWriter(database).check()
            assert set(application.execute(traces)) == before


@pytest.mark.e2e
def test_a_copier_whose_lease_was_taken_over_writes_nothing(postgres: Postgres, monkeypatch):
    monkeypatch.setattr(adapter, "_PAUSE_S", 0)
    reports = postgres.new_database()
    filled(reports)
    with closing(reports.open()) as first, closing(reports.open()) as second:
        assert first.lock("first")
        writer = CopyWriter(first)
        assert not second.lock("second")
        reports.rows("UPDATE bft_lease SET expires = now()")
        assert second.lock("second")
        CopyWriter(second)
        with pytest.raises(DatabaseUnavailable, match="taken over"):
            writer.check()


@pytest.mark.e2e
def test_a_change_of_columns_touches_no_row_until_a_long_report_has_ended(postgres: Postgres, monkeypatch):
    monkeypatch.setattr(adapter, "_PAUSE_S", 0)
    reports = postgres.new_database()
    filled(reports)
    changed = Copied(one_table(str, str), reports)
    with reports.connect() as report, report.transaction():
        report.execute("SELECT * FROM rows")
        with pytest.raises(DatabaseUnavailable, match="pg_locks"):
            changed.update()
        assert reports.rows("SELECT DISTINCT xmax::text FROM rows") == [("0",)]
    assert changed.equal_rows() == 0
