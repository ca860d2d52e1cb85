"""A new release declares the version in force exactly as the old one did, and marks everything else."""

import re
from pathlib import Path

import pytest

from bft.releases.release import Release
from bft.service import ApplicationError
from bft.testing import DeclarationsDiffer, ServiceHarness, check_declarations, check_determinism
from tests.unit.service.versioned import release

OLD_STATUS = "class Status(enum.Enum): A = 'a'; B = 'b'"
NEW_STATUS = f"{OLD_STATUS}; C = 'c'"
# What changes: the old type, the new type without and with its mark, and a value that only the new type has.
GROWN = {
    "a Literal": (
        "Literal['a', 'b']",
        "Literal['a', 'b', 'c']",
        "Annotated[Literal['a', 'b', 'c'], since(2, 'c')]",
        '"c"',
    ),
    "a Literal in a union": (
        "Literal['a']",
        "Literal['a', 'c']",
        "Literal['a'] | Annotated[Literal['c'], since(2)]",
        '"c"',
    ),
    "an Enum": ("Status", "Status", "Annotated[Status, since(2, Status.C)]", '"c"'),
    "an Enum, marked by value": ("Status", "Status", "Annotated[Status, since(2, 'c')]", '"c"'),
    "a union": (
        "Cash | Card",
        "Cash | Card | Voucher",
        "Annotated[Cash | Card | Voucher, since(2, Voucher)]",
        '{"type":"Voucher"}',
    ),
    "a record to a union": ("Cash", "Cash | Voucher", "Cash | Annotated[Voucher, since(2)]", '{"type":"Voucher"}'),
    "None": ("int", "int | None", "Annotated[int | None, since(2, None)]", "null"),
    "a bound": (
        "Annotated[int, Meta(le=3)]",
        "Annotated[int, Meta(le=9)]",
        "Annotated[int, Meta(le=9), since(2, before=Meta(le=3))]",
        "9",
    ),
    "no bound": (
        "Annotated[str, Meta(max_length=1)]",
        "str",
        "Annotated[str, since(2, before=Meta(max_length=1))]",
        '"ab"',
    ),
    "an item": (
        "list[Literal['a']]",
        "list[Literal['a', 'c']]",
        "list[Annotated[Literal['a', 'c'], since(2, 'c')]]",
        '["c"]',
    ),
}


def answer(service: type, version: int, call: bytes) -> bytes | tuple[str, str]:
    harness = ServiceHarness(service())
    harness.version = version
    try:
        return harness.call(call)
    except ApplicationError as error:
        return error.code, error.message


@pytest.mark.parametrize("case", GROWN)
def test_a_widened_type_requires_a_since_marker_and_applies_from_that_version(case):
    old, plain, marked, value = GROWN[case]
    first = release(old, types=OLD_STATUS).Shop
    with pytest.raises(DeclarationsDiffer, match=r"put\.row.*since\(2"):
        check_declarations(release(plain, version=2, types=NEW_STATUS).Shop, first)
    second = release(marked, version=2, types=NEW_STATUS).Shop
    check_declarations(second, first)
    call = b'["put",{"row":%s}]' % value.encode()
    for asked in (call, b'["put",{"row":[[]]}]', b'["put",{"row":"typo"}]'):
        assert answer(second, 1, asked) == answer(first, 1, asked) != b"null"
    assert answer(second, 2, call) == b"null"


def test_a_service_cannot_store_a_value_from_a_future_version():
    writes = "@operation\ndef slip(self, ctx: Context) -> None: self.rows.put(ctx, 'row', 'c')"
    shop = release(GROWN["a Literal"][2], version=2, more=writes).Shop
    assert (answer(shop, 1, b'["slip",{}]'), answer(shop, 2, b'["slip",{}]')) == (("internal", "TypeError"), b"null")


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        ("cents: int = 0; note: str = ''", "the field balance of rows.row seems to be renamed to cents"),
        ("note: str = ''", "impossible: the field balance of rows.row was removed"),
        ("balance: int = 0; note: str = ''; more: int = 0", r"the field more of rows.row is new .*: .*since\(2\)"),
        ("note: str = ''; balance: int = 0", "reordered .*: keep the order balance, note"),
        ("balance: int = 1; note: str = ''", r"the default of rows.row\.balance changes from 0 to 1"),
        ("balance: int; note: str = ''", "changes from 0 to none"),
        ("balance: int = 0; note: bytes = b''", r"rows\.row\.note changes from str to bytes"),
        ("balance: Annotated[int, Meta(ge=0)] = 0; note: str = ''", "to narrow one, check it in the operation"),
    ],
)
def test_an_incompatible_record_change_is_rejected_with_a_specific_error(fields, told):
    first = release("Row", types="class Row(Record): balance: int = 0; note: str = ''").Shop
    with pytest.raises(DeclarationsDiffer, match=told):
        check_declarations(release("Row", version=2, types=f"class Row(Record): {fields}").Shop, first)


OPEN = "@operation\ndef open(self, ctx: Context) -> None: ..."
TIMER = "@timer\ndef close(self, ctx: Context, at: int) -> None: ..."


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("", OPEN, "the operation open is new, and requires no role: declare it with `since=2`"),
        (OPEN, "", "the operation open was removed: .*`retired=2`"),
        (OPEN, OPEN.replace("@operation", "@operation(role='clerk')"), "open now requires the role clerk"),
        ("a = Table[str, int]()", "b = Table[int, int]()", "the table a was removed"),
        ("a = Table[str, int]()", "a = Table[int, int]()", "the key of the table a changes"),
        ("a = Topic[int]()", "a = Topic[str]()", "a.event changes from int to str"),
        (TIMER, "", "the timer close was removed"),
        (TIMER, TIMER.replace("at:", "when:"), "the argument at of close seems to be renamed to when"),
    ],
)
def test_an_incompatible_change_to_the_service_class_is_rejected(old, new, told):
    with pytest.raises(DeclarationsDiffer, match=told):
        check_declarations(release(version=2, more=new).Shop, release(more=old).Shop)


def test_new_tables_topics_timers_and_renamed_records_need_no_since_marker():
    first = release("Row", types="class Row(Record): a: int").Shop
    more = f"a = Table[str, int]()\nb = Topic[int]()\n{TIMER}"
    check_declarations(release("Line", types="class Line(Record): a: int", more=more).Shop, first)


def test_declarations_can_be_checked_against_a_release_in_a_zip_file(tmp_path: Path):
    source = b"from bft.service import *\nclass Shop(Service):\n    gone = Table[str, int]()\n"
    module = release()
    (tmp_path / "old.zip").write_bytes(Release.of_files(module.__name__, {b"": source}).as_zip())
    with pytest.raises(DeclarationsDiffer, match="the table gone seems to be renamed to rows"):
        check_declarations(module.Shop, tmp_path / "old.zip")
    with pytest.raises(ValueError, match="contains no release"):
        check_declarations(module.Shop, tmp_path)


@pytest.mark.parametrize(
    ("declared", "told"),
    [
        ("Annotated[Literal['a'], since(2, 'x')]", "is not a value or a member"),
        ("Annotated[Literal['a'], since(2, 'a')]", "at least one value"),
        ("Annotated[int, Meta(le=3), since(2, before=Meta(le=9))]", "only be widened"),
        ("Annotated[int, since(2, before=Meta(max_length=9))]", "do not apply"),
        ("Annotated[Literal['a', 'b'], since(3, 'b')]", "set `version = 3`"),
    ],
)
def test_an_invalid_since_marker_is_rejected_at_class_definition(declared, told):
    with pytest.raises(TypeError, match=re.escape(told)):
        release(declared, version=2)


# --- retiring


def test_retired_values_are_rejected_in_calls_but_still_returned_from_old_rows():
    row = "class Row(Record): kind: {}; note: {} = ''"
    first = release("Row", types=row.format("Literal['a', 'b']", "str"), more=OPEN)
    marked = row.format("Annotated[Literal['a', 'b'], retired(2, 'b')]", "Annotated[str, retired(2)]")
    second = release("Row", version=2, types=marked, more=OPEN.replace("@operation", "@operation(retired=2)"))
    check_declarations(second.Shop, first.Shop)
    harness = ServiceHarness(second.Shop())
    shop = harness.service(second.Shop)
    harness.version = 1
    shop.open()
    shop.put(second.Row("b", "old"))
    harness.version = 2
    assert shop.get() == [second.Row("b", "old")]
    refused = {"must be one of 'a'": second.Row("b"), "note is retired": second.Row("a", "new")}
    for told, sent in refused.items():
        with pytest.raises(ApplicationError, match=told):
            shop.put(sent)
    with pytest.raises(ApplicationError, match="no such operation; the service has get, put"):
        shop.open()
    shop.put(second.Row("a"))
    check_declarations(release("Row", version=3, types=marked).Shop, second.Shop)  # the operation can be removed now


def test_a_retired_table_is_no_longer_written():
    more = (
        "old = Table[str, int](retired=2)\n@operation\ndef write(self, ctx: Context) -> None: self.old.put(ctx, '', 1)"
    )
    shop = release(version=2, more=more).Shop
    assert (answer(shop, 1, b'["write",{}]'), answer(shop, 2, b'["write",{}]')) == (b"null", ("internal", "TypeError"))


# --- defaults and Python values


@pytest.mark.parametrize(
    "types",
    [
        "class Row(Record): at: int = msgspec.field(default_factory=time.time_ns)",
        "@dataclasses.dataclass\nclass Row: at: int = dataclasses.field(default_factory=time.time_ns)",
    ],
)
def test_a_field_with_a_default_factory_is_rejected(types):
    shop = release("list[Row]", types=types).Shop  # the class can be defined, for a cluster under version 1
    with pytest.raises(TypeError, match=r"row\.at has a `default_factory`"):
        ServiceHarness(shop())
    with pytest.raises(DeclarationsDiffer, match="default_factory"):
        check_declarations(shop, shop)


def test_empty_containers_are_allowed_as_defaults():
    module = release("Row", types="class Row(Record): a: list[int] = []; b: dict[str, int] = {}")
    assert answer(module.Shop, 1, b'["put",{"row":{}}]') == b"null"


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        ("bytes", "'abcd'"),
        ("str", "b'north'"),
        ("str", "__import__('uuid').UUID(int=1)"),
        ("list[bytes]", "[b'', 'abcd']"),
        ("dict[str, str]", "{'a': b''}"),
        ("Voucher | None", "Voucher(b'north')"),
    ],
)
def test_the_wrong_python_type_is_rejected_even_if_its_json_matches(declared, value):
    module = release(
        declared, more=f"@operation\ndef slip(self, ctx: Context) -> None: self.rows.put(ctx, '', {value})"
    )
    assert answer(module.Shop, 1, b'["slip",{}]') == ("internal", "TypeError")
    with pytest.raises(ApplicationError, match="of another type than declared"):
        module.Shop.put.encode(eval(value, vars(module)))  # noqa: S307 (the tests' own)


def test_the_determinism_check_detects_differences_between_two_imports(tmp_path, monkeypatch):
    (tmp_path / "change.py").write_text(
        "from bft.service import *\nfrom tests.helpers import library\nclass Change(Service):\n    @operation\n"
        "    def coin(self, ctx: Context, at: int = library.getpid()) -> int: return 1\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(AssertionError, match="has different declarations"):
        check_determinism("change:Change", [b'["coin",{}]'])


@pytest.mark.parametrize("end", [b',""]', b',"a b"]', b',"a\\""]', b',"a","b"]', b'"]', b',"%s"]' % (b"a" * 256)])
def test_a_call_with_a_malformed_user_is_refused(end):
    harness = ServiceHarness(release().Shop())
    harness.grant("alice", "act-for-users")
    with pytest.raises(ApplicationError, match="a user's name has"):
        harness.call(b'["put",{"row":1}' + end)
