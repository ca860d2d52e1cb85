"""A result depends only on the service and its input, not on the release, hashing, bft's stack or other users."""

import cProfile
from typing import Any

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import Table
from tests.unit.service.versioned import release

SECOND = 10**9
MEMBERS = """
@operation
def run(self, ctx: Context, expression: str, depth: int = 0) -> str:
    compiled = compile(expression, "", "eval")
    names = globals() | locals()
    def descend(left):
        return descend(left - 1) if left else eval(compiled, names)
    return repr(descend(depth))

@timer
def close(self, ctx: Context, from_ns: int = 0) -> None:
    assert ctx.time_ns >= from_ns
    self.news.emit(ctx, "", 1)
    self.rows.put(ctx, "closed", self.rows.get(ctx, "closed", 0) + 1)

def event_retention(self, version):
    return EventRetention(tenant_bytes_max=2000)  # three events
"""


class Replica:
    """Executes version 1 of a service whose rows have the `declared` type."""

    def __init__(self, declared: str = "int", *, execution: int = NEWEST, **options: Any) -> None:
        self.state = ReplicatedState(release(declared, more=MEMBERS, **options).Shop())
        self.state.set_initial_versions(Versions(execution, 1))
        self.cost = 0

    def run(self, expression: str, *, depth: int = 0, work_max: int | None = None) -> str:
        """Return the expression's value or the code of the refusal, or "" if it needs more than `work_max`."""
        call = dumps_in_order(["run", {"expression": expression, "depth": depth}])
        results, self.cost = self.state.apply_all(
            [call], client=b"", client_name="north/portal", seq=1, time_ns=1, budget=1, work_max=work_max
        )
        result = decode_result(results[0]) if results else Ok(b"")
        return result.value.decode().strip('"') if isinstance(result, Ok) else result.code

    def store(self, value: str) -> str:
        return self.run(f"self.rows.put(ctx, 'a', {value}) or ctx.store.get(b'rows/a')")

    def timers_run_at(self, *seconds: int) -> int:
        for second in seconds:
            self.state.pass_time(seq=second, time_ns=second * SECOND)
            self.state.finish_batch()
        return int(self.run("self.rows.get(ctx, 'closed', 0)"))


# --- a release and its successor


@pytest.mark.parametrize("execution", RULES)
def test_old_and_new_releases_charge_equally_for_an_out_of_bounds_value(execution):
    in_force = Replica("list[Annotated[int, Meta(le=5)]]", execution=execution)
    successor = Replica("list[Annotated[int, Meta(le=9), since(2, before=Meta(le=5))]]", version=2, execution=execution)
    assert in_force.store("[1] * 500 + [6]") == successor.store("[1] * 500 + [6]") == "internal"
    assert in_force.cost == successor.cost


def test_a_default_that_breaks_its_own_bound_is_never_stored():
    """Only a successor with a `__post_init__` would decode the row, and notice."""
    types = "class Row(Record): name: Annotated[str, Meta(min_length=1)] = ''"
    assert Replica("Row", types=types).store("{}") == "internal"


def test_a_value_that_one_version_adds_can_be_retired_by_the_next():
    replica = Replica("Annotated[Literal[1, 2], since(2, 2), retired(3, 2)]", version=3)
    assert (replica.store("1"), replica.store("2")) == ("b'1'", "internal")


# --- encoding


@pytest.mark.parametrize("value", ["{frozenset('a'), frozenset('b')}", "{(frozenset('a'),), (frozenset('b'),)}"])
def test_a_set_of_unsortable_items_cannot_be_stored(value):
    assert Replica("list[list[str | list[str]]]").store(value) == "internal"


@pytest.mark.parametrize(
    ("declared", "item"), [("int", "1"), ("str", "''"), ("dict[str, int]", "{}"), ("Cash", "Cash()")]
)
def test_encoding_a_large_value_stops_when_the_budget_is_spent(declared, item):
    replica = Replica(f"list[list[{declared}]]")
    with cProfile.Profile() as profile:
        assert replica.run(f"self.rows.put(ctx, 'a', [[{item}] * 300] * 300)", work_max=100_000) == ""
    assert sum([function.callcount for function in profile.getstats()]) < 20_000


# --- depth


@pytest.mark.parametrize(
    "call", ["get(ctx, 'a')", "put(ctx, 'a', 1)", "has(ctx, 'a')", "items(ctx, after='').__next__()"]
)
def test_framework_stack_depth_does_not_affect_results(call, monkeypatch):
    def deeper(*arguments: Any, levels: int = 30) -> bytes:
        return deeper(*arguments, levels=levels - 1) if levels else key_of(*arguments)

    replica = Replica()
    replica.store("1")
    assert replica.run(f"self.rows.{call}", depth=480) != "too_deep"
    key_of = Table[Any, Any]._key
    monkeypatch.setattr(Table, "_key", deeper)
    assert replica.run(f"self.rows.{call}", depth=480) != "too_deep"


# --- timers


def test_timers_have_a_bounded_event_reserve_that_calls_cannot_exhaust():
    replica = Replica()
    replica.run("[self.close.schedule(ctx, 10 + number) for number in range(9)]")
    assert [replica.run("self.news.emit(ctx, '', 1)") for _ in range(4)] == [*["None"] * 3, "events_full"]
    assert replica.timers_run_at(1) == 4
    assert replica.timers_run_at(4000) == 9


def test_equal_timers_that_fail_in_one_batch_are_both_retried():
    replica = Replica()
    replica.run(f"[self.close.schedule(ctx, at_ns, {2 * SECOND}) for at_ns in (10, 11)]")
    assert replica.timers_run_at(1, 5) == 2
