"""CSV files become calls, tables become CSV files, and the record recognises rows that were sent."""

import csv
import io
from contextlib import AbstractContextManager
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import msgspec.json
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client import TableInfo, TableRow
from bft.client.typed.interface import Interface
from bft.errors import ApplicationError, EnvironmentFailure, Executed, InvalidArgument
from bft.ops.spreadsheets.cells import Conventions
from bft.ops.spreadsheets.escapes import escaped, unescaped
from bft.ops.spreadsheets.export import CsvExport
from bft.ops.spreadsheets.record import Record, State, opened_record
from bft.ops.spreadsheets.rows import Findings, Row, RowChecker
from bft.ops.spreadsheets.sheet import Sheet
from bft.service import Context, Service, operation, places, renamed_from, since
from tests.helpers.services.stockroom import Stockroom

INTERFACE = msgspec.json.decode(Stockroom.describe(1, documented=True), type=Interface)
PARIS = ZoneInfo("Europe/Paris")


def check(
    content: str | bytes,
    encoding: str = "UTF-8",
    ignored: tuple[str, ...] = (),
    interface: Interface = INTERFACE,
    **conventions: Any,
) -> tuple[list[Row], list[str]]:
    file: Any = io.BufferedReader(io.BytesIO(content.encode() if isinstance(content, str) else content))
    signature = interface.signature("add")
    sheet = Sheet(file, encoding, signature.argument_names, signature.arguments["required"])
    shown: list[str] = []
    checker = RowChecker(sheet, interface, "add", Conventions(**conventions), ignored)
    return list(checker.rows(Findings(shown.append), 1000)), shown


def arguments_in(content: str | bytes, **options: Any) -> list[dict[str, Any]]:
    rows, shown = check(content, **options)
    assert shown == []
    return [msgspec.json.decode(row.call)[1] for row in rows]


# --- files

PLAIN = 'number,unit_price,note\nÄ1,9.5,"two\nlines"\nB2,-3,\n'


@pytest.mark.parametrize(
    "content",
    [
        "\ufeff" + PLAIN,
        PLAIN.encode("utf-16"),
        PLAIN.replace(",", "\t"),
        PLAIN.replace(",", ", "),
        "sep=;\n" + PLAIN.replace(",", ";").replace(".", ","),
        'Number,,\n"Stock, 12"" tubes",,\n,,\n' + PLAIN + ",,\n\n",
        ' NOTE ,Unit price,Number,,\r\n"two\nlines",9.50,Ä1,,\r\n\r\n,-3.00,"B2",,',
        PLAIN.replace("-3,", "-3"),
    ],
)
def test_a_file_that_is_saved_in_another_way_has_the_same_rows(content):
    assert arguments_in(content) == [
        {"number": "Ä1", "unit_price": "9.50", "note": "two\nlines"},
        {"number": "B2", "unit_price": "-3.00"},
    ]
    assert [row.digest for row in check(content)[0]] == [row.digest for row in check(PLAIN)[0]]


def test_other_line_ends_within_a_cell_do_not_make_a_new_row():
    assert check(PLAIN.replace("\n", "\r\n"))[0][0].digest == check(PLAIN)[0][0].digest


def test_an_upgrade_that_renames_an_argument_and_adds_places_does_not_make_a_new_row():
    class Prices(Service):
        version = 2

        @operation
        def add(
            self,
            ctx: Context,
            cost: Annotated[Decimal, places(4), since(2, before=places(2)), renamed_from(2, "price")],
        ) -> None:
            pass

    def row(version: int, header: str) -> Row:
        interface = msgspec.json.decode(Prices.describe(version, documented=True), type=Interface)
        return check(f"{header}\n9.50", interface=interface)[0][0]

    assert row(1, "price").call != row(2, "cost").call
    assert row(1, "price").digest == row(2, "price").digest == row(2, "cost").digest


def test_the_options_name_an_encoding_and_leave_out_a_column():
    content = "number,unit_price,My notes\nÄ,1,x\n".encode("cp1252")
    assert arguments_in(content, encoding="cp1252", ignored=("my notes",)) == [{"number": "Ä", "unit_price": "1.00"}]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (PLAIN.encode("cp1252"), "line 2 is not UTF-8 text: .*--encoding"),
        (b"PK\x03\x04\x14", "save the sheet as CSV"),
        ("", "no header"),
        ("A1,9.5\n", "no header"),
        ("Stock\nnumber,price\n", "line 2: the column 'price' is no argument.*the column unit_price is missing"),
        ("number,unit_price,Number\n", "two columns for number"),
        (PLAIN + 'C3,1,"open\nD4,1,\n', "line 5 is not valid CSV"),
    ],
)
def test_a_file_that_cannot_be_read_gets_one_reason(content, reason):
    with pytest.raises(InvalidArgument, match=reason):
        check(content)


def test_each_problem_is_shown_with_its_line_and_column():
    rows = ['A,1,"x\ny"', ",free,", "B,1,a,b", "Number,unit_price,note", "C,,", f"D,1,{'x' * 1000}", "Total:,,"]
    valid, shown = check("\n".join(["Number,unit_price,note", *rows]))
    assert [row.line for row in valid] == [2]
    beginnings = [
        "line 4: column Number: '' must",
        "line 4: column unit_price: 'free' is not a number",
        "line 5: cell 4 has no name",
        "line 6: the header is repeated",
        "line 7: column unit_price: '' is empty",
        "line 8: the row has 10",
        "line 9: column unit_price",
        "line 9: 'Total:' seems to begin a row of totals",
    ]
    assert [line[: len(beginning)] for line, beginning in zip(shown, beginnings, strict=True)] == beginnings


def test_the_findings_are_bounded_and_name_an_option_once():
    assert len(check("number;unit_price\n" + "A;x\n" * 99)[1]) == 20
    assert len(check("number;unit_price\n" + "A;1,200\n" * 99)[1]) == 1


# --- cells


@pytest.mark.parametrize(
    ("column", "text", "conventions", "value"),
    [
        ("count", "1,234", {"decimal": "."}, 1234),
        ("count", "1.234.567", {}, 1234567),
        ("count", "1\u202f234,00", {}, 1234),
        ("count", " \u22127 ", {}, -7),
        ("weight", "1,234", {"decimal": ","}, "1.234"),
        ("weight", "0,123", {}, "0.123"),
        ("weight", "1.234,5", {}, "1234.500"),
        ("weight", "12,34,567.5", {}, "1234567.500"),
        ("weight", "1E-03", {}, "0.001"),
        ("is_sold", "TRUE", {}, True),
        ("grade", "New ", {}, "new"),
        ("day", "03/04/2027", {"dates": "dmy"}, "2027-04-03"),
        ("day", "3/4/2027", {"dates": "mdy"}, "2027-03-04"),
        ("day", "25/03/2027", {}, "2027-03-25"),
        ("day", "03.04.2027 00:00", {}, "2027-04-03"),
        ("day", "Mar 4, 2027", {}, "2027-03-04"),
        ("seen", "2027-07-01 12:30", {"zone": PARIS}, "2027-07-01T10:30:00Z"),
        ("seen", "1/25/2027 12:05:09 AM", {"zone": PARIS}, "2027-01-24T23:05:09Z"),
        ("seen", "2027-07-01T12:30:00.5-01:00", {"zone": PARIS}, "2027-07-01T13:30:00.500000Z"),
        ("note", "null", {}, "null"),
        ("note", "007 ", {}, "007 "),
        ("note", "'tis", {}, "'tis"),
        ("sizes", "[1, 2]", {}, [1, 2]),
    ],
)
def test_a_cell_has_the_value_that_its_author_sees(column, text, conventions, value):
    assert arguments_in(f"number;unit_price;{column}\nA;1;{text}", **conventions)[0][column] == value


@pytest.mark.parametrize(
    ("column", "text", "conventions", "reason"),
    [
        ("count", "1,234", {}, "can mean 1234 or 1.234: pass --decimal"),
        ("count", "1.000", {}, "can mean 1 or 1000: pass --decimal"),
        ("count", "1,5", {}, "is not a whole number"),
        ("count", "1.23E+15", {}, "has lost digits"),
        ("note", "1,23E+15", {}, "has lost digits"),
        ("weight", "1,5", {"decimal": "."}, "is not a number"),
        ("weight", "5%", {}, "is not a number"),
        ("weight", "-,", {}, "is not a number"),
        ("weight", "0.0001", {}, "must be"),
        ("day", "03/04/2027", {}, "can mean 2027-03-04 or 2027-04-03: pass --dates"),
        ("day", "25/03/2027", {"dates": "mdy"}, "is not a date"),
        ("day", "25/03/27", {}, "four-digit year"),
        ("day", "2027-03-04 08:00", {}, "has a time of day"),
        ("seen", "2027-07-01 12:30", {}, "pass --time-zone"),
        ("seen", "2027-03-28 02:30", {"zone": PARIS}, "when the clocks change"),
        ("seen", "2027-10-31 02:30", {"zone": PARIS}, "when the clocks change"),
        ("is_sold", "maybe", {}, "neither true nor false"),
        ("sizes", "[1", {}, "is not JSON"),
    ],
)
def test_a_cell_without_one_clear_value_is_a_finding(column, text, conventions, reason):
    rows, (shown,) = check(f"number;unit_price;{column}\nA;1;{text}", **conventions)
    assert rows == []
    assert shown.startswith(f"line 2: column {column}: {text!r} ")
    assert reason in shown


# --- exports


@given(st.text("=+-@'\" ,;\t\r\n1E.\uff1da") | st.sampled_from(["1.2E+15", "'1.2E+15"]), st.sampled_from(",;"))
def test_escaped_text_is_reversible_and_no_formula_with_any_separator(text, separator):
    safe = escaped(text, separator)
    assert unescaped(safe, separator) == text
    cells = [safe]
    for other in ",;\t\r\n".replace(separator, ""):
        cells += safe.split(other)
    assert [cell for cell in cells if cell.lstrip('" ').startswith(tuple("=+-@\uff1d"))] == []


def test_an_export_escapes_text_and_names_but_not_numbers():
    fields = {"key": {"type": "string"}, "=sum": {"type": "string", "format": "decimal"}}
    export = CsvExport(TableInfo("t", ["integer"], {"properties": fields}, [], 1, 0), has_decimal_comma=False)
    text = export.header() + export.page([TableRow(-1, {"key": "-2.5", "=sum": "-2.5"})])
    assert list(csv.reader(io.StringIO(text))) == [["key of row", "key", "'=sum"], ["-1", "'-2.5", "-2.5"]]
    with pytest.raises(ApplicationError, match="incomplete"):
        export.page([TableRow(1, {"key": "", "=sum": "1"}, unconverted=True)])
    with pytest.raises(ApplicationError, match="the export is incomplete"):
        export.page([TableRow(1, "not a record")])


# --- the record


def opened(folder: Path, cluster: str = "first", *, is_restored: bool = False) -> AbstractContextManager[Record]:
    return opened_record(folder, cluster, is_restored=is_restored)


def add(record: Record, letters: str) -> None:
    """Each letter is a row, and the first is on line 1."""
    record.add_file([Row(line, each.encode(), each.encode(), None) for line, each in enumerate(letters, 1)])
    record.match()


def send(folder: Path, letters: str, *outcomes: Executed, **cluster: Any) -> str:
    """Return the rows that a run sends.  They are executed, unless they have other outcomes."""
    with opened(folder, **cluster) as record:
        add(record, letters)
        record.continue_load()
        rows = record.take(100)
        record.finish(rows, outcomes or ["yes"] * len(rows))
    return b"".join([row.call for row in rows]).decode()


def lines(folder: Path, letters: str, state: State, **cluster: Any) -> list[int]:
    with opened(folder, **cluster) as record:
        add(record, letters)
        return list(record.lines(state))


def test_a_sorted_and_extended_file_sends_only_its_new_rows(tmp_path):
    assert send(tmp_path, "abac", "yes", "yes", "yes", "no") == "abac"
    assert send(tmp_path, "dcbaaa") == "dca"
    assert lines(tmp_path, "aaabcd", State.LOADED) == [1, 2, 3, 4, 5, 6]


def test_correcting_the_refused_one_of_two_identical_rows_does_not_repeat_the_other(tmp_path):
    send(tmp_path, "aa", "no", "yes")
    assert send(tmp_path, "ba") == "b"


def test_the_rows_of_several_earlier_files_are_all_recognised(tmp_path):
    send(tmp_path, "ab")
    send(tmp_path, "cd")
    assert lines(tmp_path, "abcde", State.LOADED) == [1, 2, 3, 4]


def test_a_row_is_unknown_from_the_moment_that_it_is_taken(tmp_path):
    with opened(tmp_path) as record:
        add(record, "abc")
        record.take(2)
    assert lines(tmp_path, "cab", State.UNKNOWN) == [2, 3]
    with opened(tmp_path) as record:
        add(record, "cab")
        assert record.settle([range(1, 3)], [range(3, 4)]) == (1, 1)
    assert send(tmp_path, "cab") == "cb"


def test_a_row_that_another_file_shares_is_in_doubt_until_it_is_settled(tmp_path):
    send(tmp_path, "a")
    send(tmp_path, "abc")
    assert lines(tmp_path, "xa", State.SHARED) == [2]
    with opened(tmp_path) as record:
        add(record, "xa")
        record.settle([range(100)], [])
    assert lines(tmp_path, "xa", State.LOADED) == [2]


def test_only_a_restored_cluster_doubts_the_rows_of_other_clusters(tmp_path):
    send(tmp_path, "aab")
    assert send(tmp_path, "aac", cluster="second") == "aac"
    assert lines(tmp_path, "aaabcd", State.UNKNOWN, cluster="third", is_restored=True) == [1, 2, 4, 5]


def test_a_second_load_cannot_open_the_record(tmp_path):
    for _ in range(2):  # a new record, and an existing one
        with opened(tmp_path), pytest.raises(EnvironmentFailure, match="another load"), opened(tmp_path):
            pass


def test_a_row_with_a_key_is_sent_again_and_a_reused_key_is_found(tmp_path):
    rows = [Row(1, b"a", b"a", b"1"), Row(2, b"a", b"a", b"1"), Row(3, b"b", b"b", None), Row(4, b"c", b"c", b"1")]
    for expected in ([1, 2, 3, 4], [1, 2, 4]):
        with opened(tmp_path) as record:
            record.add_file(rows)
            record.match()
            assert list(record.reused_keys()) == [(4, 1)]
            assert [row.line for row in record.take(9)] == expected


@pytest.mark.parametrize(("key_then", "in_doubt"), [(None, [1]), (b"1", [])])
@pytest.mark.parametrize("cluster", ["first", "restored"])
def test_a_row_is_sent_again_only_if_it_had_its_key_the_first_time(tmp_path, cluster, key_then, in_doubt):
    with opened(tmp_path) as record:
        record.add_file([Row(1, b"a", b"a", key_then)])
        record.take(1)
    with opened(tmp_path, cluster, is_restored=cluster == "restored") as record:
        record.add_file([Row(1, b"a", b"a", b"1")])
        record.match()
        assert list(record.lines(State.UNKNOWN)) == in_doubt
        assert len(record.take(1)) == 1 - len(in_doubt)
