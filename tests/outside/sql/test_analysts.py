"""DuckDB and pandas receive each declarable type as docs/coding/reporting.md says.  `make analysts` runs this."""

import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pytest

from bft.service import places
from tests.helpers.sql.comparison import Copied, one_table
from tests.helpers.sql.databases import Reports

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not find_spec("duckdb"), reason="run `make analysts`")]

LARGEST = 2**63 - 1
AMOUNT = Decimal("12345678901234567890.123456789012345678")
MOMENT = datetime(2026, 3, 1, 12, 30, 0, 1, tzinfo=UTC)
Money = Annotated[Decimal, places(18)]


class Colour(Enum):
    RED = "red"


@dataclass(frozen=True)
class Point:
    x: int


class Case(NamedTuple):
    declared: Any
    value: Any
    from_postgres: Any
    from_sqlite: Any
    is_json: bool = False


def unchanged(declared: Any, value: Any) -> Case:
    return Case(declared, value, value, value)


def converted_in_sqlite(declared: Any, value: Any, from_sqlite: Any) -> Case:
    return Case(declared, value, value, from_sqlite)


def nested(declared: Any, value: Any, decoded: Any) -> Case:
    return Case(declared, value, decoded, decoded, is_json=True)


CASES = {
    "int": unchanged(int, LARGEST),
    "str": unchanged(str, "007"),
    "bytes": unchanged(bytes, b"\0\xff"),
    "Literal": unchanged(Literal["a", "b"], "a"),
    "Enum": Case(Colour, Colour.RED, "red", "red"),
    "bool": converted_in_sqlite(bool, True, 1),
    "Decimal": converted_in_sqlite(Money, AMOUNT, float(AMOUNT)),
    "datetime": converted_in_sqlite(datetime, MOMENT, "2026-03-01 12:30:00.000001"),
    "date": converted_in_sqlite(date, MOMENT.date(), "2026-03-01"),
    "timedelta": converted_in_sqlite(timedelta, timedelta(days=-40, microseconds=1), -3_455_999_999_999),
    "UUID": converted_in_sqlite(UUID, UUID(int=7), str(UUID(int=7))),
    "list": nested(list[Point], [Point(2**70)], [{"x": 2**70}]),
    "tuple": nested(tuple[int, str], (1, "a"), [1, "a"]),
    "dict": nested(dict[str, Money], {"a": AMOUNT}, {"a": float(AMOUNT)}),
    "union": nested(int | list[int], [1], [1]),
}


def with_duckdb(reports: Reports, query: str) -> list[Any]:
    duckdb = import_module("duckdb")
    kind, schema = ("postgres", "bft") if reports.is_postgres else ("sqlite", "main")
    extension = next(Path(duckdb.__path__[0]).parent.rglob(f"{kind}_scanner.duckdb_extension"))
    with closing(duckdb.connect()) as analyst:
        analyst.execute(f"LOAD '{extension}'")
        analyst.execute(f"ATTACH '{reports.address}' AS reports (TYPE {kind}, READ_ONLY); USE reports.{schema}")
        return [value for (value,) in analyst.execute(query).fetchall()]


def read_sql(reports: Reports, query: str, **options: Any) -> list[Any]:
    dialect = "postgresql+psycopg" if reports.is_postgres else "sqlite"
    engine = import_module("sqlalchemy").create_engine(f"{dialect}://", creator=reports.connect)
    try:
        return list(import_module("pandas").read_sql_query(query, engine, **options).iloc[:, 0])
    finally:
        engine.dispose()


def with_pandas(reports: Reports, query: str) -> list[Any]:
    return read_sql(reports, query, coerce_float=False)


def copy(reports: Reports, declared: Any, rows: dict[int, Any]) -> None:
    copied = Copied(one_table(int, declared), reports)
    for key, value in rows.items():
        copied.calls.put(key, value)
    copied.update()


Tool = Callable[[Reports, str], list[Any]]
each_tool = pytest.mark.parametrize("read", [with_duckdb, with_pandas])


@each_tool
@pytest.mark.parametrize("case", CASES.values(), ids=CASES.keys())
def test_a_value_arrives_exactly(case: Case, read: Tool, reports: Reports):
    copy(reports, case.declared, {1: case.value})
    (found,) = read(reports, 'SELECT value FROM "rows"')
    if case.is_json and isinstance(found, str):
        found = json.loads(found)
    assert found == (case.from_postgres if reports.is_postgres else case.from_sqlite)


@each_tool
def test_keys_sort_as_numbers_and_stay_distinct(read: Tool, reports: Reports):
    keys = [9, 10, 200, LARGEST - 1, LARGEST]
    copy(reports, int, dict.fromkeys(keys, 1))
    assert read(reports, 'SELECT DISTINCT key FROM "rows" ORDER BY key') == keys


@each_tool
def test_an_integer_beyond_64_bits_keeps_its_digits(read: Tool, reports: Reports):
    copy(reports, int, {1: LARGEST, 2: 2**200})
    assert read(reports, """SELECT bft_overflow ->> 'value' FROM "rows" WHERE key = 2""") == [str(2**200)]


@each_tool
def test_an_integer_beyond_64_bits_is_never_left_out(read: Tool, reports: Reports):
    copy(reports, int, {1: LARGEST, 2: 2**200})
    query = 'SELECT max(value) FROM "rows"'
    if read is with_duckdb and not reports.is_postgres:
        with pytest.raises(import_module("duckdb").Error, match="sqlite_all_varchar"):
            read(reports, query)
    else:
        assert read(reports, query) == [2**200]


def test_only_the_default_types_of_pandas_round_an_integer_beside_a_null(reports: Reports):
    copy(reports, int | None, {1: LARGEST, 2: None})
    query = 'SELECT value FROM "rows" ORDER BY key'
    assert with_duckdb(reports, query) == [LARGEST, None]
    assert int(with_pandas(reports, query)[0]) == LARGEST + 1
    assert int(read_sql(reports, query, dtype_backend="numpy_nullable")[0]) == LARGEST


def test_the_nullable_types_of_pandas_refuse_binary_columns(reports: Reports):
    copy(reports, bytes, {1: b"\xff"})
    with pytest.raises(UnicodeDecodeError):
        read_sql(reports, 'SELECT value FROM "rows"', dtype_backend="numpy_nullable")
