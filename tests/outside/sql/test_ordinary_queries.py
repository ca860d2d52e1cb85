"""The obvious query gives the right answer, in a new database and in one that release 0.5.0 has written."""

from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from bft.errors import ConfigurationError
from bft.execution.own_release import encode_declarations
from bft.ops.journal.archive.files import keep_declarations
from bft.ops.journal.archive.opening import open_archive
from bft.ops.journal.export import export_journal
from bft.protocol.values.declarations import declarations_of
from bft.service import Context, Record, Service, Topic, operation, places
from tests.helpers.execution.journaled import Journaled, of_service, typed
from tests.helpers.sql.comparison import Copied, one_table
from tests.helpers.sql.databases import Postgres, Reports, exact_json
from tests.outside.sql.shop import NOTES, Money, Shop, selling, stock, storing

new_and_old = pytest.mark.parametrize("is_old", [False, True], ids=["new", "0.5"])


def restore(reports: Reports, name: str) -> None:
    kind = "postgres" if reports.is_postgres else "sqlite"
    reports.restore(Path(__file__).with_name("release_0_5") / f"{name}.{kind}.sql")


def column(reports: Reports, query: str) -> list[Any]:
    return [value for (value,) in reports.rows(query)]


def field(reports: Reports, of: str, name: str, postgres_type: str = "numeric") -> str:
    """PostgreSQL returns every field of JSON as text."""
    return f"({of} ->> '{name}')::{postgres_type}" if reports.is_postgres else f"{of} ->> '{name}'"


# --- the copy


@new_and_old
def test_values_compare_sort_and_add_up(is_old: bool, reports: Reports):
    if is_old:
        restore(reports, "copy")
        reports.rows("CREATE VIEW mine AS SELECT max(price) AS price, max(stock) AS stock FROM articles")
        reports.rows("CREATE INDEX by_price ON articles (price)")
    copied = Copied(Shop, reports)
    stock(copied)
    assert copied.equal_rows() == 3
    nested = {"price": "numeric", "until": "timestamptz", "warranty": "interval"}
    for value in ["price", "stock", "until", *[field(reports, "offer", *each) for each in nested.items()]]:
        assert column(reports, f"SELECT key FROM articles ORDER BY {value}") == ["cup", "bowl", "vase"], value
    for condition, keys in {
        "price > 50": ["vase"],
        "price = 9.9": ["cup"],
        "price / 2 = 12.5": ["bowl"],
        "stock > 10": ["vase"],
        "until <= '2026-03-01 12:00:00'": ["cup"],
        f"{field(reports, 'offer', 'price')} > 50": ["vase"],
        f"{field(reports, 'offer', 'until', 'timestamptz')} != until": [],
    }.items():
        assert column(reports, f"SELECT key FROM articles WHERE {condition}") == keys, condition
    assert float(*column(reports, "SELECT sum(price) FROM articles")) == pytest.approx(134.9)
    if is_old:
        assert reports.rows("SELECT * FROM mine") == [(100, 2**70)]
        reports.rows("DROP INDEX by_price")


@pytest.mark.parametrize(("declared", "first"), [(int, 2**64), (Annotated[Decimal, places(0)], Decimal(2**64))])
def test_keys_that_are_equal_as_floats_stay_two_rows(declared: Any, first: Any, reports: Reports):
    copied = Copied(one_table(declared, int), reports)
    copied.calls.put(first, 1)
    copied.calls.put(first + 1, 2)
    assert copied.equal_rows() == 2
    assert column(reports, "SELECT sum(value) FROM rows WHERE key > 100") == [3]


def test_a_union_of_numbers_is_a_number(reports: Reports):
    copied = Copied(one_table(int, int | Money | None), reports)
    for key, value in enumerate([Decimal("9.90"), 25, Decimal(100), 10**50, None]):
        copied.calls.put(key, value)
    assert copied.equal_rows() == 5
    assert column(reports, "SELECT key FROM rows WHERE value > 10 ORDER BY value") == [1, 2, 3]


def test_a_field_keeps_its_name_beside_the_digits_of_a_decimal(tmp_path: Path):
    reports = Reports(str(tmp_path / "db"))
    row: Any = msgspec.defstruct("Row", [("price", Money), ("Price_exact", bool)])
    copied = Copied(one_table(int, row), reports)
    copied.calls.put(1, row(Decimal("9.9"), True))
    copied.update()
    (found,) = reports.records("rows")
    assert found["Price_exact"] == 1
    assert "9.90" in found.values()


# --- the export


def export(cluster: Journaled, reports: Reports, path: Path, declared: type[Service] | None = None) -> int:
    cluster.archive(path)
    if declared is not None:
        keep_declarations(path, encode_declarations(declarations_of(declared, 1)))
    with closing(reports.open()) as database:
        return export_journal(open_archive(path, path), database).added


def restore_export(cluster: Journaled, reports: Reports, name: str, path: Path) -> None:
    """The root of the same history depends on the version of execution."""
    restore(reports, name)
    archive = open_archive(cluster.archive(path), path)
    reports.rows(f"UPDATE journal SET root = '{archive.root_at(archive.size).hex()}'")


@new_and_old
def test_a_refused_call_is_not_counted_and_amounts_are_numbers(is_old: bool, reports: Reports, tmp_path: Path):
    cluster = selling()
    price = field(reports, "arguments", "price")
    if is_old:
        restore_export(cluster, reports, "shop", tmp_path)
        reports.rows("CREATE VIEW mine AS SELECT count(*) FROM operations WHERE name = 'sell'")
        reports.rows("CREATE INDEX by_name ON operations (name)")
    cluster.call("north/ada", typed("sell", price="25.00", notes={}))
    assert export(cluster, reports, tmp_path, Shop) == 8
    assert export(cluster, reports, tmp_path) == 0
    for query in (
        f"SELECT {price} FROM operations WHERE name = 'sell' ORDER BY 1",
        f"SELECT {price} FROM operations WHERE name = 'sell' AND error IS NULL ORDER BY 1",
        "SELECT data::numeric FROM events ORDER BY 1"
        if reports.is_postgres
        else "SELECT data ->> '$' FROM events ORDER BY 1",
    ):
        assert list(map(float, column(reports, query))) == [9.9, 25, 100], query
    (first,) = column(
        reports, "SELECT CAST(arguments AS text) FROM operations WHERE name = 'sell' ORDER BY seq LIMIT 1"
    )
    assert (str(exact_json(first)["price"]), exact_json(first)["notes"]) == ("9.90", NOTES)
    assert column(reports, 'SELECT "user" FROM users') == ["alice"]
    assert reports.rows(f'SELECT {price}, error, "user" FROM failed_operations') == [(5000, "too_dear", "alice")]
    assert column(reports, "SELECT count(*) FROM all_operations WHERE name = 'sell'") == [4]
    if is_old:
        assert column(reports, "SELECT * FROM mine") == [3]
        reports.rows("DROP INDEX by_name")


class Lot(Record):
    price: Money
    count: Annotated[Decimal, places(0)]
    version: str


class Auction(Service):
    lots = Topic[Lot]()

    @operation
    def offer(self, ctx: Context, lot: Lot) -> Lot:
        self.lots.emit(ctx, "all", lot)
        return lot

    @operation
    def label(self, ctx: Context, price: str) -> str:
        return price


@pytest.mark.parametrize("is_late", [False, True], ids=["types first", "rows first"])
def test_only_declared_decimals_are_numbers(is_late: bool, reports: Reports, tmp_path: Path):
    cluster = Journaled(of_service(f"{__name__}:Auction"), Auction)
    for price, count in [("9.90", "9"), ("25.00", "25"), ("100.00", "100")]:
        cluster.call("north/ada", typed("offer", lot={"price": price, "count": count, "version": "1.10"}))
    cluster.call("north/ada", typed("label", price="1.10"))
    cluster.call("north/ada", typed("offer", lot={"price": "NaN", "count": "25", "version": "\0"}))
    first_result = "SELECT CAST(result AS text) FROM operations WHERE name = 'offer' ORDER BY seq LIMIT 1"
    if is_late:
        export(cluster, reports, tmp_path)
        assert exact_json(*column(reports, first_result)) == {"price": "9.90", "count": "9", "version": "1.10"}
    export(cluster, reports, tmp_path, Auction)
    assert str(exact_json(*column(reports, first_result))["price"]) == "9.90"
    offers = "operations WHERE name = 'offer'"
    for lot, rows in [("arguments -> 'lot'", offers), ("result", offers), ("data", "events WHERE true")]:
        for number in (field(reports, lot, "price"), field(reports, lot, "count")):
            assert reports.rows(f"SELECT max({number}), count(*) FROM {rows} AND {number} > 10") == [(100, 2)]
        assert column(reports, f"SELECT {lot} ->> 'version' FROM {rows}") == ["1.10"] * 3
    label = "SELECT CAST(arguments -> 'price' AS text), CAST(result AS text) FROM operations WHERE name = 'label'"
    assert reports.rows(label) == [('"1.10"', '"1.10"')]
    refused = exact_json(*column(reports, "SELECT CAST(arguments AS text) FROM failed_operations"))["lot"]
    assert (refused["price"], refused["count"]) == ("NaN", 25)


@new_and_old
def test_a_write_without_an_effect_is_not_counted(is_old: bool, reports: Reports, tmp_path: Path):
    cluster = storing()
    if is_old:
        restore_export(cluster, reports, "store", tmp_path)
    export(cluster, reports, tmp_path)
    names = ["put", "cas", "txn", "delete", "delete_range"]
    assert column(reports, "SELECT name FROM operations WHERE kind = 'call' ORDER BY seq") == names
    assert column(reports, "SELECT name FROM operations JOIN writes USING (seq, place, position) ORDER BY seq") == names
    assert column(reports, "SELECT name FROM failed_operations ORDER BY seq") == names
    assert column(reports, "SELECT name FROM operations WHERE arguments ->> 'value' = '1.50'") == ["put"]
    assert column(reports, "SELECT count(*) FROM writes WHERE key = 'k' OR key LIKE 'other%'") == [4]


@pytest.mark.parametrize(
    ("addition", "named"),
    [
        ("CREATE TABLE failed_operations (mine text)", "rename your own failed_operations"),
        ("ALTER TABLE operations ADD COLUMN mine text", "columns that you have added"),
    ],
)
def test_an_old_export_is_unchanged_if_converting_would_lose_data(addition, named, reports: Reports, tmp_path: Path):
    cluster = selling()
    restore_export(cluster, reports, "shop", tmp_path)
    reports.rows(addition)
    before = reports.records("operations")
    with pytest.raises(ConfigurationError, match=named):
        export(cluster, reports, tmp_path)
    assert reports.records("operations") == before


@pytest.mark.e2e
def test_an_auditor_can_still_read_what_a_conversion_moves(postgres: Postgres, tmp_path: Path):
    reports = postgres.new_database()
    cluster = selling()
    restore_export(cluster, reports, "shop", tmp_path)
    reports.rows(
        "CREATE USER senior; CREATE USER junior; GRANT SELECT ON operations TO senior, junior;"
        "GRANT SELECT ON users TO senior"
    )
    export(cluster, reports, tmp_path)
    query = "SELECT table_name, grantee FROM information_schema.table_privileges WHERE grantee != 'admin'"
    granted = {each for each in reports.rows(query) if each[0].endswith("_operations")}
    assert granted == {("all_operations", "senior"), ("all_operations", "junior"), ("failed_operations", "senior")}
