"""Types of arguments, with values that nearly fit them."""

from typing import Annotated, Any, Literal

from hypothesis import strategies as st

from bft.service import Meta, ReadContext, Service, query
from tests.helpers.services.registry import Circle, Colour, Name, Place, Size, Square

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
