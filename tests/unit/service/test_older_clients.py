"""A client with an older class reads what a newer version sends, and sends it back without loss."""

import copy
import dataclasses
import pickle

import msgspec
import pytest

from bft.service import OlderClassWarning, Unknown
from bft.testing import ServiceHarness
from tests.unit.service.versioned import release

STATUS = "class Status(enum.Enum): A = 'a'{}\n"
OLD_FIELDS = "a: int = 0; status: Status = Status.A; word: Literal['x'] = 'x'; pay: Cash | Card | None = None"
NEW_FIELDS = (
    "a: int = 0; middle: Annotated[str, since(2)] = ''; status: Annotated[Status, since(2, Status.B)] = Status.A; "
    "word: Annotated[Literal['x', 'y'], since(2, 'y')] = 'x'; "
    "pay: Annotated[Cash | Card | Voucher | None, since(2, Voucher)] = None"
)
KINDS = {
    "Record": ("class Row(Record): ", msgspec.structs.replace),
    "frozen Record": ("class Row(Record, frozen=True, forbid_unknown_fields=True): ", msgspec.structs.replace),
    "dataclass": ("@dataclasses.dataclass(slots=True)\nclass Row: ", dataclasses.replace),
}


def clients(head: str = KINDS["Record"][0]):
    old = release("Row", types=STATUS.format("") + head + OLD_FIELDS)
    new = release("Row", version=2, types=STATUS.format("; B = 'b'") + head + NEW_FIELDS)
    harness = ServiceHarness(new.Shop())
    return old, harness.service(old.Shop), new, harness.service(new.Shop)


def test_an_older_client_reads_new_enum_and_union_values_as_unknown():
    old, older, new, newer = clients()
    newer.put(new.Row(1, "m", new.Status.B, "y", new.Voucher("v")))
    expected = old.Row(1, Unknown("b"), "y", Unknown({"type": "Voucher", "code": "v"}))
    assert older.get() == [event.value for event in older.news.subscribe()] == [expected]


@pytest.mark.parametrize("kind", KINDS)
def test_an_older_client_preserves_unknown_fields_when_it_updates_a_record(kind):
    head, replace = KINDS[kind]
    _, older, new, newer = clients(head)
    stored = new.Row(1, "m", new.Status.B, "y", new.Voucher("v"))
    newer.put(stored)
    (read,) = older.get()
    older.put(replace(pickle.loads(pickle.dumps(copy.deepcopy(read))), a=2))  # noqa: S301 (the tests' own)
    assert newer.get() == [replace(stored, a=2)]


def test_unknown_fields_do_not_affect_the_repr_or_equality_of_a_record():
    old, older, new, newer = clients()
    newer.put(new.Row(1, "m"))
    (read,) = older.get()
    assert (isinstance(read, old.Row), repr(read)) == (True, repr(old.Row(1)))
    assert old.Row(1) == read != old.Row(2)


def test_rebuilding_a_record_warns_that_newer_fields_will_be_reset():
    old, older, new, newer = clients()
    newer.put(new.Row(1, "m"))
    (read,) = older.get()
    with pytest.warns(OlderClassWarning, match="more fields"):
        older.put(old.Row(read.a + 1))


def test_an_older_client_can_read_a_value_beyond_its_own_bound():
    old = release("Annotated[int, Meta(le=3)]")
    new = release("Annotated[int, Meta(le=9), since(2, before=Meta(le=3))]", version=2)
    harness = ServiceHarness(new.Shop())
    harness.service(new.Shop).put(9)
    assert harness.service(old.Shop).get() == [9]


def test_an_undecodable_event_arrives_as_unknown_instead_of_ending_the_subscription():
    old, new = [release("Row", types=f"class Row(Record): {name}: int") for name in "ab"]
    harness = ServiceHarness(new.Shop())
    harness.service(new.Shop).put(new.Row(1))
    assert [event.value for event in harness.service(old.Shop).news.subscribe()] == [Unknown('{"b":1}')]


def test_an_older_client_sends_back_a_new_member_where_its_class_has_a_date():
    old = release("date")
    new = release("date | Annotated[int, since(2)]", version=2)
    assert old.Shop.put.encode(Unknown(7)) == new.Shop.put.encode(7)


@pytest.mark.parametrize("kept", ["date", "int"])
def test_a_newer_client_encodes_the_scalars_in_a_retired_member_as_the_older_one_does(kept):
    old = release(f"{kept} | list[timedelta]")
    new = release(f"{kept} | Annotated[list[timedelta], retired(2)]", version=2)
    assert new.Shop.put.encode([new.timedelta(1)]) == old.Shop.put.encode([old.timedelta(1)])


def test_an_older_client_sends_required_fields_first_beside_a_newer_value():
    row = "@dataclasses.dataclass(slots=True, kw_only=True)\nclass Row: note: str = ''; status: {}"
    old = release("Row", types=STATUS.format("") + row.format("Status"))
    new = release(
        "Row", version=2, types=STATUS.format("; B = 'b'") + row.format("Annotated[Status, since(2, Status.B)]")
    )
    harness = ServiceHarness(new.Shop())
    harness.service(old.Shop).put(old.Row(note="n", status=Unknown("b")))
    assert harness.service(new.Shop).get() == [new.Row(note="n", status=new.Status.B)]
