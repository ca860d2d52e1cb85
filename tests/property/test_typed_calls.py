"""msgspec's fast path and our own validation accept the same calls and reject the rest with the same message."""

import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Annotated, Any, Literal

from hypothesis import given, settings
from hypothesis import strategies as st

from bft.rules.versions import NEWEST, RULES
from bft.service import ApplicationError, Meta, ReadContext, Service, query
from tests.registry import Circle, Colour, Name, Place, Size, Square

NUMBERS = st.sampled_from([-11, -10, 0, 1, 2, 3, 5, 1000, 1001, 2**63, -(2**64), 10**30]) | st.integers()
WORDS = st.sampled_from(["", "a", "b", "a\n", "A", "é", "red", "circle", "square", "AA==", "AB==", "AA", "a" * 17])
SCALARS = st.none() | st.booleans() | NUMBERS | WORDS | st.text(max_size=3) | st.just(1.0)
KEYS = st.sampled_from(["type", "radius", "side", "town", "floor", "a", "b"])
ANYTHING = st.recursive(SCALARS, lambda each: st.lists(each, max_size=3) | st.dictionaries(KEYS, each), max_leaves=4)
SHAPES = st.one_of(
    [
        st.fixed_dictionaries({"type": st.just(tag), key: NUMBERS})
        for tag, key in (("circle", "radius"), ("square", "side"))
    ]
)
# Each type, with values that nearly fit it.
TYPES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (Annotated[int, Meta(gt=0, multiple_of=5)] | None, NUMBERS),
    (Name | bool, WORDS),
    (Annotated[bytes, Meta(min_length=1, max_length=2)], WORDS),
    (Colour | Size, SCALARS),
    (Literal["a", 1, True] | None, SCALARS),
    (Annotated[list[Size], Meta(max_length=2)], st.lists(st.integers(0, 2), max_size=3)),
    (tuple[int, str], st.tuples(NUMBERS, WORDS)),
    (dict[Name, int], st.dictionaries(WORDS, NUMBERS, max_size=3)),
    (Circle | Square, SHAPES),
    (Place, st.fixed_dictionaries({"town": WORDS}, optional={"floor": NUMBERS})),
]


def operation_with(declared: Any) -> Any:
    def take(self: Any, ctx: ReadContext, value: Any, more: int = 0) -> None: ...

    take.__annotations__["value"] = declared
    return vars(type("Taker", (Service,), {"take": query(take), "version": 2}))["take"]


OPERATIONS = [(operation_with(declared), values) for declared, values in TYPES]
CONTEXT = SimpleNamespace(
    version=1, store=SimpleNamespace(charge=lambda _: None, surcharge=lambda _: None, rules=RULES[NEWEST])
)


def verdict(decode: Callable[..., object], *arguments: object) -> str:
    try:
        return repr(decode(*arguments))
    except ApplicationError as error:
        return f"{error.code}: {error.message}"


@settings(max_examples=10 * settings().max_examples)
@given(st.data())
def test_the_fast_path_and_the_checked_path_agree(data):
    operation, values = data.draw(st.sampled_from(OPERATIONS))
    value = data.draw(data.draw(st.sampled_from([values, values, ANYTHING])))
    more = data.draw(st.sampled_from([{}, {"more": 0}, {"more": 1}, {"other": 1}]))
    call = json.dumps(["take", {"value": value, **more}], separators=(",", ":"), ensure_ascii=False).encode()
    if data.draw(st.integers(0, 3)) == 3:
        at = data.draw(st.integers(len(b'["take",'), len(call)))
        call = call[:at] + data.draw(st.sampled_from([b"", b" ", b"0", b"-", b"\\", b",1", b"\x7f"])) + call[at + 1 :]
    assert verdict(operation.arguments_of, CONTEXT, call) == verdict(operation._checked_arguments, 1, call)
