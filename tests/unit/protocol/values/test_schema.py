"""The types that a typed service may declare, and its error messages for invalid values."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum, IntFlag
from typing import Annotated, Any, Literal, Union

import pytest

from bft.protocol.values.codec import Codec
from bft.protocol.values.schema import Mismatch, SchemaWriter, conform
from bft.service import Meta, Record, since
from tests.helpers.services.registry import Circle, Colour, Item, Name, Square


class Tree(Record):
    children: list[Tree]


class Rights(IntFlag):
    READ = 1
    WRITE = 2


class Lenient(Enum):
    YES = "yes"

    @classmethod
    def _missing_(cls, value: object) -> Lenient:
        return cls.YES


class Terse(Record, omit_defaults=True):
    note: str = ""


@dataclass
class WithDefault:
    floor: int = 0


class NewWithoutDefault(Record):
    note: Annotated[str, since(2)]


class NewInside(Record):
    notes: tuple[Annotated[str, since(2)], ...] = ()


class WrongDefault(Record):
    note: str = object()  # type: ignore[assignment]


class Page[T](Record):
    rows: list[T]


@pytest.mark.parametrize(
    ("declared", "reason"),
    [
        (float, "a float"),
        (Decimal, "a Decimal"),
        (Annotated[datetime, Meta(tz=False)], "must have a time zone"),
        (dict[datetime, int], "unsupported type"),
        (list[set[int]], "a set"),
        (frozenset[int], "a set"),
        (Any, "Any"),
        (dict, "Any"),
        (list, "Any"),
        (Tree, "recursive"),
        (dict[int, int], "unsupported type"),
        (dict[bytes, int], "unsupported type"),
        (dict[Colour, int], "unsupported type"),
        (Rights, "a Flag"),
        (Lenient, "_missing_"),
        (Terse, "omit_defaults"),
        (WithDefault, "slots=True"),
        (NewWithoutDefault, "needs a default"),
        (NewInside, "only mark a whole field"),
        (Annotated[str, since(2)], "only mark a whole field"),
        (WrongDefault, "object"),
        (Literal["all"] | str, "ambiguous union.*a string"),  # noqa: PYI051
        (Item | Circle, "must be tagged"),
        (Annotated[int, Meta(lt=2**64)], "int64"),
        (Annotated[str, Meta(pattern="[a-z]+$")], "a pattern must begin with"),
        (Annotated[str, Meta(pattern=r"^\W+$")], "a pattern must begin with"),
        (Annotated[str, Meta(pattern=r"^[^\d]$")], "a pattern must begin with"),
        (Annotated[str, Meta(pattern="^(?i:a)$")], "a pattern must begin with"),
    ],
)
def test_an_unsupported_type_is_rejected_with_its_location_and_the_reason(declared, reason):
    with pytest.raises(TypeError, match=f"^here.*{reason}"):
        Codec(declared, "here")


@pytest.mark.parametrize("declared", [Page[int], Annotated[str, Meta(pattern=r"^(?:a|\\d)\.$")], tuple[()]])
def test_unusual_but_deterministic_types_are_accepted(declared):
    assert Codec(declared, "here").schema(1)


def test_a_type_can_be_nested_at_most_14_levels_deep():
    declared: Any = int
    for _ in range(14):
        declared = list[declared]
    Codec(declared, "here")
    with pytest.raises(TypeError, match="more than 14 levels"):
        Codec(list[declared], "here")


def test_a_schema_does_not_depend_on_the_order_of_union_members():
    members: Any = (None, Square, str, Circle, Literal[2], Literal[1])
    union: Any = Union
    assert SchemaWriter(1).of(union[members], "here") == SchemaWriter(1).of(union[members[::-1]], "here")


def test_null_may_appear_twice_in_a_union():
    assert conform(None, SchemaWriter(1).of(Literal["a", None] | None, "x"), "x") is None  # noqa: PYI061


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"count": "1"}, "x.count must be an integer"),
        ({"count": True}, "x.count must be an integer"),
        ({"count": 1.5}, "x.count must be an integer"),
        ({"count": 10**256}, "x.count must have at most 256 digits"),
        ({"is_new": 1}, "x.is_new must be true or false"),
        ({"label": 1}, "x.label must be a string or null"),
        ({"label": ""}, "x.label must have at least 1 characters"),
        ({"label": "é" * 9}, "x.label must have at most 8 characters"),
        ({"label": "\ud800"}, "x.label must be valid Unicode"),
        ({"seal": "AA"}, "x.seal must be base64, with padding"),
        ({"seal": "AB=="}, "x.seal must be base64, with padding"),
        ({"seal": "AAAAAAA="}, "x.seal must have at most 4 bytes"),
        ({"colour": "blue"}, "x.colour must be one of 'green', 'red'"),
        ({"grade": 4}, "x.grade must be one of 3"),
        ({"parts": [1, None]}, "x.parts[1] must be an integer"),
        ({"parts": [1] * 4}, "x.parts must have at most 3 items"),
        ({"pair": [1]}, "x.pair must have at least 2 items"),
        ({"pair": [1, 1]}, "x.pair[1] must be a string"),
        ({"stock": {"A": []}}, "a key of x.stock must match ^[a-z]+$"),
        ({"stock": {"a": [0]}}, "x.stock['a'][0] must be true or false"),
        ({"shape": {"type": []}}, "x.shape.type must be one of 'circle', 'square'"),
        ({"shape": {"type": "circle"}}, "x.shape needs radius"),
        ({"shape": {"type": "circle", "radius": 0}}, "x.shape.radius must be greater than 0"),
        ({"shape": {"type": "circle", "radius": 1001}}, "x.shape.radius must be at most 1000"),
        ({"shape": {"type": "square", "side": 7}}, "x.shape.side must be a multiple of 5"),
        ({"place": {"town": "", "\u202e": 1}}, "x.place has no '\\u202e'; it takes town, floor"),
    ],
)
def test_a_validation_error_states_the_field_and_the_violated_rule(fields, text):
    with pytest.raises(Mismatch) as refused:
        conform({"count": 1} | fields, SchemaWriter(1).of(Item, "x"), "x")
    assert str(refused.value) == text


def test_a_pattern_does_not_accept_a_trailing_newline():
    with pytest.raises(Mismatch, match="must match"):
        conform("south\n", SchemaWriter(1).of(Name, "x"), "x")
