"""A new version renames things, adds decimal places and changes roles, and everything older keeps its meaning."""

import json
import re
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec.json
import pytest

import bft
from bft.client.typed.interface import Interface
from bft.gateways.http.openapi import document_of
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.releases import premature_change
from bft.protocol.contract.canonical import DECLARATIONS, DESCRIBE
from bft.protocol.contract.typed_hooks import typed_hooks_of
from bft.protocol.values.declarations import changes_between, conflicts_between, declarations_of
from bft.protocol.values.names import EVERY
from bft.service import ApplicationError
from bft.testing import ServiceHarness, check_declarations
from tests.helpers.services.lending import first, second
from tests.unit.service.versioned import module_of, release

FEE = Decimal("1.25")
FINE_FEE = Decimal("1.2345")


def edited(module: ModuleType, *replacements: tuple[str, str]) -> Any:
    source = Path(str(module.__file__)).read_text()
    for old, new in replacements:
        assert old in source
        source = source.replace(old, new)
    return module_of(source)


def third() -> Any:
    """Return a version that changes the same things again."""
    return edited(
        second,
        ("version = 2", "version = 3"),
        ("borrower", "patron"),
        ('renamed_from(2, "reader")', 'renamed_from(2, "reader"), renamed_from(3, "borrower")'),
        ("def lend", "def hand_out"),
        ('{2: "borrow"}', '{2: "borrow", 3: "lend"}'),
        ('role="librarian", role_before={2: "clerk"}', 'role_before={2: "clerk", 3: "librarian"}'),
        ("places(4, ge=0), ", "places(6), since(3, before=places(4, ge=0)), "),
    )


def harness_of(module: Any, version: int) -> ServiceHarness:
    harness = ServiceHarness(module.Lending())
    harness.version = version
    harness.grant("alice", "clerk")
    harness.grant("alice", "librarian")
    return harness


def interface_of(module: Any, version: int) -> Interface:
    return msgspec.json.decode(module.Lending.describe(version, documented=True), type=Interface)


def answer(harness: ServiceHarness, call: bytes, client: str = "alice") -> bytes | str:
    try:
        return harness.query(call) if call.startswith(b'["$') else harness.call(call, client=client)
    except ApplicationError as refusal:
        return f"{refusal.code}: {refusal.message}"


@pytest.fixture
def upgraded() -> ServiceHarness:
    """Version 1 has stored a row, an event, a first result and a timer, and version 2 is in force."""
    harness = harness_of(second, 1)
    harness._switch_to(first.Lending())
    old = harness.service(first.Lending)
    old.borrow("dune", "ada", FEE, "r1")
    old.amend("emma", first.Loan("bob", FEE), seconds=60)
    harness._switch_to(second.Lending())
    return harness


# --- until the switch


def test_later_code_executes_an_earlier_version_with_the_same_bytes():
    calls = [
        b'["borrow",{"book":"dune","reader":"ada","fee":"1.25","reference":"r1"}]',
        b'["borrow",{"book":"dune","reader":"bob","fee":"1.25","reference":"r1"}]',
        b'["borrow",{"book":"dune","reader":"ada","fee":"1.2500"}]',
        b'["borrow",{"book":"dune","borrower":"ada","fee":"1.25"}]',
        b'["amend",{"book":"emma","loan":{"reader":"bob"}}]',
        b'["lend",{}]',
        b'["loan",{"book":"missing"}]',
        b'["$tables.list",{}]',
        b'["$tables.page",{"table":"loans"}]',
        b'["$tables.page",{"table":"borrowings"}]',
        DECLARATIONS,
    ]

    def outcome(module: Any, version: int) -> object:
        harness = harness_of(module, version)
        state = harness._state
        state.set_policy(Policy([*state.in_force.policy.rules, ("read-table", "clerk", "*")]))
        answers = [answer(harness, call, client) for call in calls for client in ("alice", "mallory")]
        state.checkpoints.take(100)
        snapshot = state.checkpoints.snapshot_at(100)
        assert snapshot is not None
        return answers, snapshot.root, module.Lending.describe(version, documented=False)

    assert outcome(first, 1) == outcome(second, 1) == outcome(third(), 1)
    assert outcome(second, 2) == outcome(third(), 2)


def test_each_version_passes_the_check_against_all_earlier_ones():
    check_declarations(second.Lending, first.Lending)
    check_declarations(third().Lending, first.Lending)
    check_declarations(third().Lending, second.Lending)


def test_a_client_with_the_new_class_can_call_the_old_code():
    new = harness_of(first, 1).service(second.Lending)
    assert new.lend("dune", borrower="ada", fee=FEE) == second.Loan("ada", FEE, (second.Note("new"),))
    with pytest.raises(ApplicationError, match="at most 2 places"):
        new.lend("dune", "ada", FINE_FEE)


def test_the_suspension_of_a_later_name_does_not_apply_yet():
    harness = harness_of(second, 1)
    state = harness._state
    state.set_policy(Policy([*state.in_force.policy.rules, ("suspend", "lend")]))
    assert harness.service(first.Lending).borrow("dune", "ada", FEE).reader == "ada"


def test_a_default_in_a_new_table_may_use_the_new_places():
    types = "class Rate(Record): rate: Annotated[Decimal, places({}), since(2, before=places(2))] = Decimal('0.0125')"
    added = release(version=2, types=types.format(4), more="rates = Table[str, Rate]()")
    check_declarations(added.Shop, release().Shop)
    with pytest.raises(TypeError, match="at most 3 places"):
        release("Rate", version=2, types=types.format(3))


@pytest.mark.parametrize(
    "member",
    [
        "old = Table[str, int](renamed_from={2: 'older'})",
        "@query(renamed_from={2: 'older'})\ndef old(self, ctx: ReadContext) -> None: ...",
        "@query(role_before={2: 'clerk'})\ndef old(self, ctx: ReadContext) -> None: ...",
        "@query\ndef old(self, ctx: ReadContext, a: Annotated[int, renamed_from(2, 'b')]) -> None: ...",
    ],
)
def test_each_kind_of_change_belongs_to_its_version(member: str):
    assert typed_hooks_of(release(version=2, more=member).Shop).changing_versions() == {1, 2}
    with pytest.raises(TypeError, match="set `version = 2`"):
        release(more=member)


# --- after the switch


def test_old_rows_events_timers_and_index_entries_keep_their_meaning(upgraded: ServiceHarness):
    new = upgraded.service(second.Lending)
    loan = second.Loan("ada", FEE, (second.Note("new"),))
    assert new.borrowing("dune") == next(new.lent.subscribe()).value == loan
    upgraded.wait(61)
    assert new.borrowing("emma") == second.Loan("bob", FEE)
    new.lend("faust", "cy", FINE_FEE)
    assert (new.with_fee(Decimal("1.2500")), new.with_fee(FINE_FEE)) == (["dune", "emma"], ["faust"])


def test_a_client_with_the_old_class_sends_and_reads_as_before(upgraded: ServiceHarness):
    old = upgraded.service(first.Lending)
    assert old.borrow("faust", reader="cy", fee=FEE) == first.Loan("cy", FEE, (first.Note("new"),))
    old.amend("dune", old.loan("faust"))
    upgraded.service(second.Lending).lend("faust", "cy", FINE_FEE)
    assert old.loan("faust").fee == FINE_FEE
    with pytest.raises(ApplicationError, match="at most 2 places"):  # it is never rounded
        old.amend("dune", old.loan("faust"))


def test_a_repeat_after_the_switch_returns_the_first_result(upgraded: ServiceHarness):
    new = upgraded.service(second.Lending)
    assert new.lend("dune", "ada", Decimal("1.2500"), ticket="r1") == new.borrowing("dune")
    assert upgraded.service(first.Lending).borrow("dune", "ada", FEE, "r1").fee == FEE
    assert len(upgraded.subscribe()) == 1
    with pytest.raises(ApplicationError, match="lend has already been executed with this ticket"):
        new.lend("dune", "ada", FINE_FEE, ticket="r1")


@pytest.mark.parametrize(("fee", "is_valid"), [("1.25", True), ("1.2500", True), ("1.250", False), ("1.2", False)])
def test_a_call_has_the_places_of_some_version(upgraded: ServiceHarness, fee: str, is_valid: bool):
    result = answer(upgraded, b'["with_fee",{"fee":"%s"}]' % fee.encode())
    assert (result == b'["dune"]') == is_valid


def test_the_largest_old_decimal_still_fits(upgraded: ServiceHarness):
    largest = Decimal("9" * 36 + ".99")
    assert upgraded.service(first.Lending).borrow("big", "ada", largest).fee == largest


def test_an_older_client_may_send_the_default_of_a_retired_decimal():
    declared = "Annotated[Decimal, places(2), since(2, before=places(0)), retired(2)]"
    harness = ServiceHarness(release("Row", version=2, types=f"class Row(Record): a: {declared} = Decimal(7)").Shop())
    assert answer(harness, b'["put",{"row":{"a":"7"}}]') == b"null"
    assert "retired" in str(answer(harness, b'["put",{"row":{"a":"8"}}]'))


def test_the_role_changes_with_the_version():
    harness = harness_of(third(), 1)
    harness.grant("bob", "clerk")
    harness.grant("cy", "librarian")
    harness.grant("dan", "visitor")
    call = first.Lending.borrow.encode("dune", "ada", FEE)
    for version, allowed in ((1, ["bob"]), (2, ["cy"]), (3, ["bob", "cy", "dan"])):
        harness.version = version
        assert [each for each in ("bob", "cy", "dan") if type(answer(harness, call, each)) is bytes] == allowed


@pytest.mark.parametrize("name", ["borrow", "lend"])
def test_a_suspension_applies_under_either_name(upgraded: ServiceHarness, name: str):
    upgraded.suspend(name)
    with pytest.raises(ApplicationError, match="lend is suspended"):
        upgraded.service(first.Lending).borrow("faust", "cy", FEE)


@pytest.mark.parametrize("granted", ["loans", "borrowings", "other"])
@pytest.mark.parametrize("asked", [b"loans", b"borrowings"])
def test_the_right_to_read_a_table_applies_under_either_name(upgraded: ServiceHarness, granted: str, asked: bytes):
    state = upgraded._state
    state.set_policy(Policy([*state.in_force.policy.rules, ("read-table", "clerk", granted)]))
    page = answer(upgraded, b'["$tables.page",{"table":"%s"}]' % asked)
    assert ("dune" if granted != "other" else "permission_denied") in str(page)


def test_tables_are_read_with_the_new_names(upgraded: ServiceHarness):
    (info,) = upgraded.tables()
    assert (info.name, info.former_names, info.rows) == ("borrowings", ("loans",), 1)
    row = {"borrower": "ada", "price": "1.2500", "notes": [{"remark": "new"}]}
    assert list(info.row_schema["properties"]) == list(row)
    found = [upgraded.table_row("borrowings", "dune"), *upgraded.table_rows("borrowings", "dune")]
    assert [each and each.row for each in found] == [row, row]


def test_a_renamed_table_is_not_migrated_again():
    table = "{0} = Table[str, int]({1})\nby_value = {0}.index(lambda row: row, since=2)\n"
    table += "@operation\ndef add(self, ctx: Context) -> None: self.{0}.put(ctx, 'a', 1)\n"
    table += "@query\ndef count(self, ctx: ReadContext) -> int: return self.by_value.count(ctx)"
    old = release(version=2, more=table.format("old", "")).Shop
    new = release(version=3, more=table.format("new", "renamed_from={3: 'old'}")).Shop
    harness = ServiceHarness(new())
    harness._switch_to(old())
    harness.version = 1
    harness.service(old).add()
    harness.version = 2
    harness.wait(1)
    harness._switch_to(new())
    assert [report.is_complete for report in harness._state.reads.migrations()] == [True]
    assert harness.service(old).count() == 1


def test_a_dict_in_place_of_a_record_may_use_the_new_name():
    types = "class Row(Record): b: Annotated[int, renamed_from(2, 'a')] = msgspec.field(name='a', default=0)"
    more = "@query\ndef loose(self, ctx: ReadContext) -> Row: return {'b': 7}"
    harness = ServiceHarness(release("Row", version=2, types=types, more=more).Shop())
    assert answer(harness, b'["loose",{}]') == b'{"a":7}'


# --- callers without the class


@pytest.mark.parametrize("operation", ["borrow", "lend", "hand_out"])
@pytest.mark.parametrize("argument", ["reader", "borrower", "patron"])
def test_every_name_leads_to_the_same_call(operation: str, argument: str):
    interface = interface_of(third(), 3)
    call = first.Lending.borrow.encode("dune", "ada", FEE)
    assert interface.encode(operation, {argument: "ada", "fee": "1.25", "book": "dune"}) == call
    assert interface.encode_words(operation, ["book=dune", f"{argument}=ada", "fee=1.25"]) == call


def test_people_see_the_new_names():
    interface = interface_of(second, 2)
    assert list(interface.operations) == ["amend", "borrowing", "lend", "with_fee"]
    assert interface.usage("lend") == "lend book=TEXT borrower=TEXT fee=DECIMAL [ticket=TEXT]"
    assert interface.signature("lend").idempotency_key == "ticket"
    with pytest.raises(ApplicationError, match=r"lend\.borrower must be"):
        interface.encode("borrow", {"book": "dune", "reader": 7, "fee": 1})
    with pytest.raises(ApplicationError, match=r"lend\.borrower must be"):
        second.Lending.lend.encode("dune", 7, FEE)  # type: ignore[arg-type]
    document = document_of(interface)
    assert document["paths"].keys() & {"/lend", "/borrow"} == {"/lend"}
    assert document["components"]["schemas"]["Loan"]["required"] == ["borrower"]


def test_a_result_with_all_names_can_be_sent_back_unless_they_disagree():
    interface = interface_of(third(), 3)
    stored = b'{"reader":"ada","fee":"1.250000","notes":[{"text":"new"}]}'
    assert list(json.loads(interface.signature("loan").named_result(stored))) == ["patron", "price", "notes"]
    loan = json.loads(interface.signature("loan").named_result(stored, EVERY))
    assert list(loan) == ["reader", "borrower", "patron", "fee", "price", "notes"]
    assert stored in interface.encode("amend", {"book": "dune", "loan": loan})
    with pytest.raises(ApplicationError, match="send only patron"):
        interface.encode("amend", {"book": "dune", "loan": loan | {"reader": "bob"}})


def test_jsonable_uses_the_names_of_the_clients_class():
    loan = second.Loan("ada", FEE, (second.Note("new"),))
    plain = {"borrower": "ada", "price": "1.25", "notes": [{"remark": "new"}]}
    assert bft.jsonable({"reader": [loan]}) == {"reader": [plain]}
    assert bft.jsonable(first.Loan("ada")) == {"reader": "ada", "fee": "2.50", "notes": []}


def test_an_ordered_description_has_the_names_too(upgraded: ServiceHarness):
    ordered = msgspec.json.decode(second.Lending.describe(2, documented=False), type=Interface)
    fast = msgspec.json.decode(upgraded.query(DESCRIBE), type=Interface)
    assert ordered.usage("lend") == fast.usage("lend")
    assert list(ordered.topics["lent"]["properties"]) == ["borrower", "price", "notes"]


# --- mistakes


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ('Borrower = field(name="reader")', "Borrower", '`= msgspec.field(name="reader")`'),
        ("price", "reader", "borrower and reader have both had the name reader"),
        ("ticket", "reader", "borrower and reader have both had the name reader"),
        ("def amend", "def borrow", "lend and borrow have both had the name borrow"),
        ("    lent =", "    loans = Table[str, int]()\n    lent =", "a name cannot be reused or swapped"),
        ("borrower: Borrower,", "borrower: Borrower | None,", "can only mark a whole field or argument"),
        ('{2: "loans"}', '"loans"', "as in {2: 'loans'}"),
        ('{2: "loans"}', '{2: "$timers"}', "expected its earlier name"),
        ("places(4, ge=0)", "places(1, ge=0)", "fewer places or narrower bounds"),
        ("places(4, ge=0)", "places(4, gt=0)", "fewer places or narrower bounds"),
        ("before=places(2, ge=0)", "before=2", "as in before=places(2)"),
    ],
)
def test_a_mistaken_mark_is_refused_with_what_to_write(old: str, new: str, told: str):
    with pytest.raises(TypeError, match=re.escape(told)):
        edited(second, (old, new))


def findings(new: Any, old: Any = first) -> list[str]:
    version = old.Lending.version
    return conflicts_between(declarations_of(old.Lending, version), declarations_of(new.Lending, version), version)


def test_a_refusal_lists_each_finding_once_and_the_impossible_ones_first():
    unmarked = edited(
        first,
        ("reader", "borrower"),
        ("loans", "borrowings"),
        ("def borrow", "def lend"),
        ("reference", "ticket"),
        ('"clerk"', '"librarian"'),
        ("places(2, ge=0)", "places(4, ge=0)"),
        ("seconds: int = 0", "seconds: int = 5"),
    )
    assert [re.sub(r" \(also .*?\)", "", line) for line in findings(unmarked)] == [
        (
            "impossible: the default of amend.seconds changes from 0 to 5: leave it unchanged and add a new field with "
            "`since(2)`"
        ),
        'the table loans seems to be renamed to borrowings: add `renamed_from={2: "loans"}` to it',
        (
            "the field reader of borrowings.row seems to be renamed to borrower: write "
            "`borrower: Annotated[..., "
            'renamed_from(2, "reader")] = msgspec.field(name="reader")`'
        ),
        (
            "borrowings.row.fee changes from a decimal number >= 0.00 with at most 2 places "
            "to a decimal number >= 0.0000 "
            "with at most 4 places: add `since(2, before=places(2, ge=0))`"
        ),
        'the operation borrow seems to be renamed to lend: add `renamed_from={2: "borrow"}` to it',
        'ROLE: lend now requires the role librarian instead of clerk: add `role_before={2: "clerk"}` to it',
        (
            "the argument reader of lend seems to be renamed to borrower: write "
            "`borrower: Annotated[..., "
            'renamed_from(2, "reader")]`'
        ),
        (
            "the argument reference of lend seems to be renamed to ticket: write `ticket: Annotated[..., "
            'renamed_from(2, "reference")]`'
        ),
    ]


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("borrower", "patron", 'renamed_from(3, "borrower")] = msgspec.field(name="reader")`, and keep its earlier'),
        ('(renamed_from={2: "loans"})', "()", "the earlier names of the table borrowings change from loans to none"),
        (", since(2, before=places(2, ge=0))", "", "the earlier places of borrowings.row.price change"),
        ("places(4, ge=0)", "places(3, ge=0)", "impossible: borrowings.row.price changes from"),
    ],
)
def test_a_mark_that_is_in_force_must_stay(old: str, new: str, told: str):
    assert told in findings(edited(second, (old, new)), second)[0]


def shop_findings(old: Any, new: Any) -> list[str]:
    return conflicts_between(declarations_of(old.Shop, 1), declarations_of(new.Shop, 1), 1)


@pytest.mark.parametrize(
    "member", ["@operation\ndef {0}(self, ctx: Context) -> None: ...\n", "{0} = Table[str, int]()\n"]
)
def test_no_rename_is_guessed_among_similar_declarations(member: str):
    old = release(more=member.format("approve") + member.format("reject"))
    new = release(more=member.format("grant") + member.format("deny"))
    approve, reject, *_ = shop_findings(old, new)
    assert 'approve was removed: if you have renamed it, add `renamed_from={2: "approve"}`' in approve
    assert "reject was removed" in reject


def test_similar_fields_are_paired_in_their_order():
    row = "class Row(Record):\n {}: Annotated[Decimal, places({})]\n {}: Annotated[Decimal, places(2)]"
    old = release("Row", types=row.format("net", 2, "gross"))
    price, _, total = shop_findings(old, release("Row", types=row.format("price", 4, "total")))
    assert price.startswith("the field net of rows.row seems to be renamed to price")
    assert total.startswith("the field gross of rows.row seems to be renamed to total")


def test_advice_quotes_a_value_unchanged():
    (finding,) = shop_findings(release("Literal['NOW']"), release("Literal['NOW', 'NEXT']"))
    assert "since(2, 'NEXT')" in finding


def test_a_decimal_in_a_key_cannot_gain_places():
    (finding,) = findings(edited(second, ("Table[str,", "Table[Money,")), edited(first, ("Table[str,", "Table[Money,")))
    assert finding.startswith("impossible: the key of the table loans changes from decimal with 2 places to")
    assert "decides where each row is stored" in finding


# --- approvers


def test_approvers_read_each_change_once_and_the_role_first():
    changes = changes_between(declarations_of(first.Lending, 1), declarations_of(second.Lending, 2))
    assert [change.what.partition(" (also")[0] for change in changes] == [
        "ROLE: lend now requires the role librarian instead of clerk",
        "the table loans is renamed to borrowings",
        "the field reader of borrowings.row is renamed to borrower",
        "the field fee of borrowings.row is renamed to price",
        (
            "borrowings.row.price changes from a decimal number >= 0.00 with at most 2 places to a decimal number >= "
            "0.0000 with at most 4 places"
        ),
        "the field text of borrowings.row.notes[*] is renamed to remark",
        "the operation borrow is renamed to lend",
        "the argument reader of lend is renamed to borrower",
        "the argument reference of lend is renamed to ticket",
        "the operation loan is renamed to borrowing",
        "the argument loan of apply_amendment is renamed to changed",
    ]
    assert "lend.fee" in changes[4].what
    for change in changes:
        assert not premature_change([change], Versions(6, 2))
        assert "requires version 6 of execution" in premature_change([change], Versions(5, 2))


def test_approvers_read_that_an_operation_is_opened_to_all():
    opened, *_ = changes_between(declarations_of(second.Lending, 2), declarations_of(third().Lending, 3))
    assert opened.what.endswith("no longer requires the role librarian, so every client of the service may call it")
