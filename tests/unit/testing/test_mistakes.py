"""An error speaks about the author's code.  Each line of mistakes.txt has a place, a mistake and the expected words."""

from collections.abc import Iterator
from inspect import isfunction, signature
from itertools import pairwise
from pathlib import Path
from traceback import extract_tb
from typing import Any

import pytest

import bft.service
from bft.service import Table
from tests.unit.testing.shop_scenes import failure, told

MISTAKES = [line.split(" | ") for line in Path(__file__).with_name("mistakes.txt").read_text().splitlines()]


@pytest.mark.parametrize(("place", "code", "words"), MISTAKES)
def test_a_beginners_mistake_is_explained(place: str, code: str, words: str) -> None:
    assert words in told(**{place: code.replace("\\n", "\n")})


@pytest.mark.parametrize(
    "parts",
    [
        {"operation": "row = self.rows.get(ctx, 'a'); row.n = 1; self.rows.put(ctx, 'a', row)"},
        {"operation": "row = self.rows.get(ctx, 'a'); row.n = 1; self.rows.put(ctx, 'copy', row)"},
        {"operation": "row = self.rows.get(ctx, 'a'); self.rows.delete(ctx, 'a'); row.n = 1"},
        {"operation": "row = self.rows.get(ctx, 'a'); row.n -= 9\nif row.n > 0: self.rows.put(ctx, 'a', row)"},
        {"operation": "row = Row('secret'); self.rows.put(ctx, 'a', row); row.name = ''; return row"},
        {"query": "row = self.rows.get(ctx, 'a'); row.name = ''; return row"},
        {"operation": "self.later.schedule(ctx, ctx.now + timedelta(seconds=60))"},
        {"operation": "self.by_n.count(ctx, Decimal(7)); self.both.count(ctx, *('x', 7)); self.both.get(ctx, None)"},
        {"operation": "if ctx.user: ctx.emit(b'raw', b'')", "test": "harness.subscribe('raw')"},
        {"test": "harness.subscribe('sal'); harness.subscribe('sales/a/')"},
        {"declaration": "def setup(self): pass", "operation": "self.setup()"},
        {
            "declaration": "mixed = Table[str, int | str](); by_value = mixed.index(lambda row: row)",
            "operation": "self.mixed.put(ctx, 'a', 1); self.by_value.count(ctx, 'x')",
        },
    ],
)
def test_correct_code_raises_no_alarm(parts: dict[str, str]) -> None:
    assert told(**parts) == ""


def test_a_service_catches_the_same_error_as_on_a_replica() -> None:
    query = "try: self.rows.delete(ctx, 'a')\nexcept AttributeError as error: return Row(str(error))"
    assert told(query=query, test="raise Exception(shop.look().name)") == "'ReadView' object has no attribute 'delete'"


def test_a_silent_mistake_points_to_the_authors_line_and_is_undone() -> None:
    operation = "if ctx.seq > 2: self.rows.delete(ctx, 'a'); self.later.schedule(ctx, 60)"
    test = "try: shop.go()\nfinally: assert shop.look()"
    error = failure(operation=operation, query="return self.rows.get(ctx, 'a')", test=test)
    assert isinstance(error, TypeError)
    assert extract_tb(error.__traceback__)[-1].name == "go"


def test_the_classes_are_unchanged_after_a_call() -> None:
    before = dict(vars(Table))
    assert told(operation="self.rows.get()")
    assert vars(Table) == before


# --- every public function

OWNERS = {
    "Table": "self.rows",
    "Index": "self.by_n",
    "Topic": "self.sales",
    "Timer": "self.later",
    "Context": "ctx",
    "ReadContext": "ctx",
    "ReadStore": "ctx.store",
    "ReadWriteStore": "ctx.store",
    "Grants": "Grants('a', frozenset([ROOT]), ())",
    "Seal": "Seal('bid', int)",
    "TimeZones": "TimeZones.__new__(TimeZones)",
}
DECLARATIONS = {
    "Table.index": "more = rows.index({})",
    "Table.migration": "more = rows.migration({})",
    **{name: f"def more(self, ctx) -> None: pass\nmore = {name}({{}})" for name in ("operation", "query", "timer")},
    **{name: f"more = Topic[Annotated[Literal[1, 2], {name}({{}})]]()" for name in ("since", "retired")},
    "places": "more = Topic[Annotated[Decimal, places({})]]()",
}
VALUES = {
    "ctx": "ctx",
    "row": "Row('x')",
    "at": "ctx.now",
    "access": "'read'",
    "method": "more",
    "value_of": "lambda row: 1",
    "convert": "lambda key, row, version: row",
    "sealed": "Sealed(b'', {})",
    "opening": "Opening(b'', '')",
    "place": "()",
    "event": "ServiceEvent(1, b'', b'')",
    **dict.fromkeys(("key", "role", "name", "client_name"), "'a'"),
    **dict.fromkeys(("value", "work", "size", "since", "version", "count"), "2"),
    "note": "None",
}
ACCEPT_ANYTHING = ("default", "note")
CALLED_BY_BFT = ("Service", "StateMachine", "declare")


def public_functions() -> Iterator[tuple[str, Any]]:
    for name in bft.service.__all__:
        public = getattr(bft.service, name)
        if isfunction(public):
            yield name, public
        elif isinstance(public, type) and name not in CALLED_BY_BFT:
            for method, function in vars(public).items():
                if isfunction(function) and not method.startswith("_") and method not in CALLED_BY_BFT:
                    yield f"{name}.{method}", function


def wrong_calls(function: Any) -> Iterator[tuple[list[str], list[str]]]:
    """Yield arguments of which one is missing, swapped or of a wrong type, and the names of the affected parameters."""
    parameters = [each for each in signature(function).parameters.values() if each.name != "self"]
    right = {}
    for each in parameters:
        is_variadic = each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
        if (each.default is each.empty and not is_variadic) or each.name == "method":
            value = "b'a'" if each.annotation in (bytes, bytes | None) else VALUES[each.name]
            right[each.name] = f"{each.name}={value}" if each.kind is each.KEYWORD_ONLY else value
    for each in parameters:
        if each.name in right and each.default is each.empty:
            yield [value for name, value in right.items() if name != each.name], list(right)
        if each.name not in ACCEPT_ANYTHING:
            is_positional = each.kind is each.VAR_POSITIONAL or "=" not in right.get(each.name, "=")
            wrong = "1.5" if is_positional else f"{each.name}=1.5"
            yield list((right | {each.name: wrong}).values()), [each.name]
    for one, other in pairwise(right):
        if right[one] != right[other] and "=" not in right[other]:
            yield list((right | {one: right[other], other: right[one]}).values()), [one, other]


@pytest.mark.parametrize("name", dict(public_functions()))
def test_every_public_function_explains_a_missing_swapped_or_mistyped_argument(name: str) -> None:
    owner, _, method = name.rpartition(".")
    for arguments, parameters in wrong_calls(dict(public_functions())[name]):
        listed = ", ".join(arguments)
        if name in DECLARATIONS:
            message = told(declaration="version = 2\n" + DECLARATIONS[name].format(listed))
            words = ["more", f"`{method}`", f"@{method}"]
        else:
            called = f"{OWNERS[owner]}.{method}" if owner else method
            consume = "list" if method == "items" else "str"
            message = told(operation=f"{consume}({called}({listed}))")
            words = [called.removeprefix("self.")] if called.startswith("self.") else []
        words += [f"{quote}{each}{quote}" for each in parameters for quote in "`'"]
        assert any(word in message for word in words), f"{name}({listed}): {message}"
        assert "object has no attribute" not in message
