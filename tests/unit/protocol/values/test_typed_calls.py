"""msgspec's fast path and our own validation accept the same calls and reject the rest with the same message."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import ApplicationError
from tests.unit.protocol.values.typed_arguments import ANYTHING, TYPES, operation_with

OPERATIONS = [(operation_with(declared), values) for declared, values in TYPES]


@dataclass(slots=True, kw_only=True)
class DefaultFirst:
    floor: int = 0
    town: str


def context(execution: int = NEWEST) -> SimpleNamespace:
    store = SimpleNamespace(charge=lambda _: None, surcharge=lambda _: None, rules=RULES[execution])
    return SimpleNamespace(version=1, store=store)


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
    assert verdict(operation.arguments_of, context(), call) == verdict(operation._checked_arguments, 1, call)


@pytest.mark.parametrize("execution", RULES)
def test_from_version_5_a_keyword_only_dataclass_has_one_order(execution):
    operation = operation_with(list[DefaultFirst])
    canonical = b'["take",{"value":[{"town":"a","floor":1}]}]'
    as_declared = b'["take",{"value":[{"floor":1,"town":"a"}]}]'
    assert operation.encode([DefaultFirst(floor=1, town="a")]) == canonical
    accepted = repr(operation.arguments_of(context(execution), canonical))
    expected = accepted if execution < 5 else "bad_operation"
    assert verdict(operation.arguments_of, context(execution), as_declared).startswith(expected)
