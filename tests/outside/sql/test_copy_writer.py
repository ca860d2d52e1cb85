"""The values, names and schema changes of a copy, in both databases."""

from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any
from uuid import UUID

import msgspec
import pytest

from bft.errors import ConfigurationError
from bft.ops.copy.tables import Migrating, SetAside, typed_tables
from bft.ops.copy.writer import CopyWriter
from bft.protocol.values.declarations import declarations_of
from bft.service import Context, Record, Service, Table, operation, places, since
from bft.state.blocks import Blocks
from bft.state.working_tree import WorkingTree
from tests.helpers.services.lending import second
from tests.helpers.sql.comparison import Copied, one_table
from tests.helpers.sql.databases import Postgres, Reports

Money = Annotated[Decimal, places(18)]
LONG_TEXT = Random(1).randbytes(2000).hex()
OWN_COLUMN = "ALTER TABLE warrants ADD COLUMN mine text", "ALTER TABLE warrants DROP COLUMN mine"
ODD_TEXTS = ["", "a\0b", "a␀b", "a␀0b", "\\u0000", "\\\0", "\\.\n\t\r\\N", "%s?'\"/", "😀\uffff", "007", LONG_TEXT]


# --- values

EXTREMES = {
    "int": (int, [0, -(2**63), 2**63, 10**20 - 1, -(10**20)]),
    "decimal": (Money, [Decimal("9" * 20 + "." + "9" * 18), Decimal("-1e-18"), Decimal(0)]),
    "str": (str, [*ODD_TEXTS, LONG_TEXT + "a"]),
    "datetime": (datetime, [datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)]),
    "date": (date, [date.min, date.max, date(1582, 10, 10)]),
    "timedelta": (timedelta, [timedelta.min, timedelta.max, timedelta(microseconds=-1), timedelta(hours=-25)]),
    "uuid": (UUID, [UUID(int=0), UUID(int=2**128 - 1)]),
}


@pytest.mark.parametrize(("declared", "values"), EXTREMES.values(), ids=EXTREMES)
def test_extreme_values_are_exact_in_keys_columns_and_json(declared: Any, values: list[Any], reports: Reports):
    row: Any = msgspec.defstruct("Row", [("plain", declared), ("nested", list[declared])])
    copied = Copied(one_table(tuple[declared, int], row), reports)
    for value in values:
        copied.calls.put((value, 1), row(value, [value]))
    assert copied.equal_rows() == len(values)


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (int, 10**256 - 1),
        (list[int], [1 - 10**256]),
        (bytes, bytes(range(256))),
        (dict[str, int], {text: at for at, text in enumerate(ODD_TEXTS)}),
        (int | str, "7"),
        (bool | None, None),
    ],
    ids=["int", "list", "bytes", "dict", "union", "none"],
)
def test_a_row_that_is_not_a_record_is_one_column(declared: Any, value: Any, reports: Reports):
    copied = Copied(one_table(int, declared), reports)
    copied.calls.put(1, value)
    assert copied.equal_rows() == 1


@pytest.mark.parametrize("fields", [299, 300])
def test_a_very_wide_record_fits_into_a_row(fields: int, reports: Reports):
    row: Any = msgspec.defstruct("Row", [(f"field_{at}", str) for at in range(fields)])
    copied = Copied(one_table(str, row), reports)
    copied.calls.put(LONG_TEXT, row(*[LONG_TEXT[:23]] * fields))
    copied.update()
    assert len(reports.records("rows")) == 1


@pytest.mark.parametrize("table", ["bft_copy", "sqlite_master"])
def test_reserved_long_and_similar_names_get_their_own_columns(table: str, reports: Reports):
    names = ["key", "xmin", "bft_id", "order", "Order", "lotId", "a" * 63 + "b", "a" * 63 + "c"]
    row: Any = msgspec.defstruct("Row", [(name, int) for name in names])
    copied = Copied(one_table(str, row, table), reports)
    copied.calls.put("k", row(*range(8)))
    copied.update()
    (found,) = reports.records(f"${table}")
    assert list(found.values()) == ["k", *range(8), None, b"k"]
    assert found.keys() >= {"key", "$key", "$xmin", "order", "lotId"}


def test_stored_bytes_of_the_wrong_type_are_listed_as_set_aside(reports: Reports):
    copied = Copied(one_table(str, Money), reports)
    for key, value in {b"\xff": b'"1"', b"a": b"{", b"b": b"1.5", b"c": b'"1e999999"', b"d": b"[" * 9999}.items():
        copied.calls.store(b"rows/" + key, value)
    copied.update()
    assert reports.rows("SELECT reason FROM bft_set_aside") == [("it does not have the declared type",)] * 5


def test_a_row_whose_default_is_computed_is_not_copied_with_null():
    row: Any = msgspec.defstruct("Row", [("count", int, msgspec.field(default_factory=lambda: 9))])
    declarations = declarations_of(one_table(str, row), 1)
    (table,) = typed_tables(WorkingTree(Blocks()).snapshot(), declarations, has_scalar_types=True)
    with pytest.raises(SetAside):
        table.row_of(b"old", b"{}")


# --- upgrades


class Place(Record):
    town: str
    country: Annotated[str, since(2)] = "NL"


class Warrant(Record):
    tons: int
    place: Place
    grade: Annotated[str, since(2)] = ""
    note: Annotated[int | str, since(3, str)] = 0


def graded(_key: int, warrant: Warrant, _version: int) -> Warrant:
    warrant.grade = "small" if 50 // warrant.tons else "bulk"
    return warrant


class Registry(Service):
    version = 3
    warrants = Table[int, Warrant]()
    drafts = Table[int, Warrant]()
    grading = warrants.migration(graded, since=2)

    @operation
    def issue(self, ctx: Context, number: int, tons: int) -> None:
        self.warrants.put(ctx, number, Warrant(tons, Place("Delft")))
        self.drafts.put(ctx, number, Warrant(tons, Place("Delft")))


@pytest.fixture
def registry(reports: Reports) -> Copied:
    copied = Copied(Registry, reports)
    copied.calls.issue(1, 10)
    copied.calls.issue(2, 80)
    copied.update()
    return copied


def test_migrated_rows_and_new_defaults_reach_the_copy(registry: Copied, reports: Reports):
    registry.upgrade(2)
    assert registry.equal_rows() == 4
    assert reports.rows("SELECT grade FROM warrants ORDER BY key") == [("small",), ("bulk",)]


def test_a_state_with_unconverted_rows_is_not_copied(registry: Copied):
    registry.harness.version = 2
    with pytest.raises(Migrating, match="warrants"):
        registry.update()


def test_a_row_that_was_set_aside_is_listed_until_it_is_replaced(registry: Copied, reports: Reports):
    registry.calls.issue(2, 0)
    registry.update()
    registry.harness._state.calls.on_bug = lambda _: None
    registry.upgrade(2)
    assert registry.equal_rows() == 3
    assert reports.rows("SELECT table_name, key FROM bft_set_aside") == [("warrants", f"{2:020}")]
    registry.calls.issue(2, 5)
    assert registry.equal_rows() == 4


def test_views_and_indexes_survive_new_columns_and_types(registry: Copied, reports: Reports):
    reports.rows("CREATE VIEW total AS SELECT sum(tons) FROM warrants")
    reports.rows("CREATE INDEX by_tons ON warrants (tons)")
    registry.upgrade(3)
    assert registry.equal_rows() == 4
    assert reports.rows("SELECT * FROM total") == [(90,)]
    reports.rows("DROP INDEX by_tons")


def test_renames_and_new_places_keep_all_rows_views_and_indexes(reports: Reports):
    copied = Copied(second.Lending, reports)
    for role in ("clerk", "librarian"):
        copied.harness.grant("alice", role)
    largest = "9" * 36 + ".99"
    copied.calls.lend("dune", "ada", Decimal(largest))
    copied.update()
    reports.rows("CREATE VIEW mine AS SELECT reader AS who, fee AS paid FROM loans")
    reports.rows("CREATE INDEX by_reader ON loans (reader, fee)")
    copied.upgrade(2)
    copied.calls.lend("emma", "bob", Decimal("1.2345"))
    assert copied.equal_rows() == 2
    digits = "price" if reports.is_postgres else "price_exact"
    found = {row["borrower"]: str(row[digits]) for row in reports.records("borrowings")}
    assert found == {"ada": f"{largest}00", "bob": "1.2345"}
    assert "remark" in str(reports.rows("SELECT notes FROM borrowings"))
    assert reports.rows("SELECT who FROM mine WHERE paid = 1.2345") == [("bob",)]
    assert reports.rows("SELECT name FROM bft_tables") == [("borrowings",)]
    reports.rows("DROP INDEX by_reader")


@pytest.mark.parametrize("name", ["Rows", "lines"])
def test_a_renamed_table_keeps_its_rows_without_loading_them_again(name: str, reports: Reports):
    copied = Copied(one_table(str, int, name, renamed_from={2: "rows"}), reports)
    copied.calls.put("a", 1)
    copied.calls.store(b"rows/damaged", b"{")
    copied.update()
    reports.rows("UPDATE rows SET value = 7")
    copied.upgrade(2)
    copied.update(scrubs=False)
    assert [(row["key"], row["value"]) for row in reports.records(name)] == [("a", 7)]
    assert reports.rows("SELECT table_name FROM bft_set_aside") == [(name,)]


def test_a_renamed_table_does_not_overwrite_a_user_table(reports: Reports):
    copied = Copied(one_table(str, int, "mine", renamed_from={2: "rows"}), reports)
    copied.calls.put("a", 1)
    copied.update()
    reports.rows("CREATE TABLE mine (value text)")
    copied.upgrade(2)
    with pytest.raises(ConfigurationError, match="table or view mine is in the way"):
        copied.update()
    reports.rows("DROP TABLE mine")
    assert copied.equal_rows() == 1


@pytest.mark.parametrize(
    ("reports", "create", "drop"),
    [
        pytest.param(
            "postgres", "CREATE VIEW mine AS SELECT note FROM warrants", "DROP VIEW mine", marks=pytest.mark.e2e
        ),
        pytest.param("postgres", *OWN_COLUMN, marks=pytest.mark.e2e),
        ("sqlite", *OWN_COLUMN),
    ],
    ids=["postgres-view", "postgres-column", "sqlite-column"],
    indirect=["reports"],
)
def test_a_conflicting_database_object_blocks_the_update_until_it_is_dropped(
    create, drop, registry: Copied, reports: Reports
):
    reports.rows(create)
    before = [reports.records(table) for table in ("warrants", "drafts", "bft_copy")]
    registry.upgrade(3)
    with pytest.raises(ConfigurationError, match="mine"):
        registry.update()
    assert [reports.records(table) for table in ("warrants", "drafts", "bft_copy")] == before
    reports.rows(drop)
    assert registry.equal_rows() == 4


@pytest.mark.parametrize("addition", ["VIEW mine AS SELECT tons FROM drafts", "INDEX mine ON drafts (tons)"])
@pytest.mark.parametrize("table", ["drafts", "other"])
@pytest.mark.usefixtures("registry")
def test_a_rebuild_keeps_objects_that_a_view_or_index_depends_on(table: str, addition: str, reports: Reports):
    reports.rows(f"CREATE {addition}")
    with pytest.raises(ConfigurationError, match="mine"):
        Copied(one_table(int, int, table), reports).update()


@pytest.mark.usefixtures("registry")
def test_a_new_table_does_not_overwrite_a_user_table(reports: Reports):
    reports.rows("CREATE TABLE mine (value text)")
    reports.rows("INSERT INTO mine VALUES ('kept')")
    with pytest.raises(ConfigurationError, match=r"table or view mine.*rename it"):
        Copied(one_table(int, int, "mine"), reports).update()
    reports.rows("ALTER TABLE mine RENAME TO still_mine")
    Copied(one_table(int, int, "mine"), reports).update()
    assert reports.records("still_mine") == [{"value": "kept"}]


def test_a_dropped_table_is_loaded_again(registry: Copied, reports: Reports):
    reports.rows("DROP TABLE drafts")
    assert registry.equal_rows() == 4


def test_two_rows_can_swap_a_value_in_a_unique_index(registry: Copied, reports: Reports):
    reports.rows("CREATE UNIQUE INDEX by_tons ON warrants (tons)")
    registry.calls.issue(1, 80)
    registry.calls.issue(2, 10)
    assert registry.equal_rows() == 4


def test_an_update_rewrites_only_the_changed_rows(registry: Copied, reports: Reports):
    reports.rows("UPDATE warrants SET tons = 0")
    registry.calls.issue(2, 7)
    registry.update(scrubs=False)
    assert reports.rows("SELECT tons FROM warrants ORDER BY key") == [(0,), (7,)]


def test_a_reader_keeps_its_snapshot_while_all_rows_are_replaced(registry: Copied, reports: Reports):
    with closing(reports.open()), closing(reports.connect()) as reader:  # the copier is running
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ" if reports.is_postgres else "BEGIN")
        assert reader.execute("SELECT version FROM bft_copy").fetchall() == [(1,)]
        registry.calls.issue(1, 11)
        registry.upgrade(2)
        registry.update()
        assert reader.execute("SELECT sum(tons) FROM warrants").fetchall() == [(90,)]


def test_a_database_with_other_content_is_refused(reports: Reports):
    if reports.is_postgres:
        reports.rows("CREATE SCHEMA bft")
    reports.rows("CREATE TABLE mine (value text)")
    with closing(reports.open()) as database, pytest.raises(ConfigurationError, match="is not a copy"):
        CopyWriter(database)


# --- only in PostgreSQL


@pytest.mark.e2e
@pytest.mark.parametrize(
    "addition",
    ["TABLE public.mine (id bytea REFERENCES rows ON DELETE CASCADE)", "INDEX mine ON rows (value)"],
    ids=["foreign key", "index"],
)
def test_the_error_names_the_user_defined_object_that_blocks_a_write(addition: str, postgres: Postgres):
    reports = postgres.new_database()
    copied = Copied(one_table(int, str), reports)
    copied.update()
    reports.rows(f"CREATE {addition}")
    copied.calls.put(1, Random(1).randbytes(20_000).hex())
    with pytest.raises(ConfigurationError, match="mine"):
        copied.update()


@pytest.mark.e2e
def test_a_latin1_database_is_rejected(postgres: Postgres):
    with pytest.raises(ConfigurationError, match="LATIN1"):
        postgres.new_database("ENCODING LATIN1 TEMPLATE template0").open()
