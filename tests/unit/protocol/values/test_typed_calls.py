"""msgspec's fast path and our own validation accept the same calls and reject the rest with the same message."""

import json
from collections.abc import Callable
from types import SimpleNamespace

from hypothesis import given, settings
from hypothesis import strategies as st

from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import ApplicationError
from tests.unit.protocol.values.typed_arguments import ANYTHING, TYPES, operation_with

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
