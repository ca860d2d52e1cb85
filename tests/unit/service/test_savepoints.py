"""An inner operation and `ctx.atomic()` are savepoints, and the policy can suspend an operation."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.protocol.contract.results import decode_result, is_ok
from bft.service import (
    ApplicationError,
    Context,
    ReadContext,
    Service,
    StateMachine,
    Table,
    Topic,
    operation,
    query,
    timer,
)
from bft.testing import ServiceHarness


class Bank(Service):
    paid = Table[str, int]()
    payments = Topic[str]()

    @operation
    def pay(self, ctx: Context, to: str) -> None:
        self.paid.put(ctx, to, 1)
        self.payments.emit(ctx, to, to)
        self.remind.schedule(ctx, ctx.time_ns + 10**9, to=to)
        if to == "nobody":
            raise ApplicationError("no_account")

    @operation
    def pay_all(self, ctx: Context, payees: list[str]) -> list[str]:
        refusals = []
        for payee in payees:
            try:
                self.pay(ctx, payee)
            except ApplicationError as error:
                refusals.append(error.code)
        return refusals

    @timer
    def remind(self, ctx: Context, to: str) -> None:
        self.paid.put(ctx, f"reminded {to}", 1)

    @query
    def names(self, ctx: ReadContext) -> list[str]:
        return [name for name, _ in self.paid.items(ctx)]


def test_a_refused_inner_operation_rolls_back_its_writes_events_and_timers():
    harness = ServiceHarness(Bank())
    bank = harness.service(Bank)
    assert bank.pay_all(["a", "nobody", "b"]) == ["no_account"]
    harness.wait(5)
    assert bank.names() == ["a", "b", "reminded a", "reminded b"]
    assert [(event.offset, event.value) for event in bank.payments.subscribe()] == [(1, "a"), (2, "b")]


def test_a_suspended_operation_is_refused_even_when_called_by_another_operation():
    harness = ServiceHarness(Bank())
    harness.suspend("pay", "names")
    bank = harness.service(Bank)
    assert bank.pay_all(["a"]) == ["suspended"]
    for refused in (lambda: bank.pay("a"), bank.names):
        with pytest.raises(ApplicationError, match="suspended"):
            refused()


def test_a_suspended_timer_runs_once_the_suspension_ends():
    harness = ServiceHarness(Bank())
    bank = harness.service(Bank)
    bank.pay("a")
    harness.suspend("remind")
    harness.wait(10)
    assert bank.names() == ["a"]
    harness.suspend()
    harness.wait(60)
    assert bank.names() == ["a", "reminded a"]


class Scripted(StateMachine):
    """Executes nested blocks of steps.  With `skips` it leaves out the blocks that fail, and needs no savepoint."""

    def __init__(self, steps: list[Any], *, skips: bool) -> None:
        self._steps = steps
        self._skips = skips

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation:
            ctx.store.put(operation, b"before")
            return b""
        self._run(ctx, self._steps)
        return repr((list(ctx.store.range()), ctx.store.count())).encode()

    def _run(self, ctx: Context, steps: list[Any]) -> None:
        for step in steps:
            match step:
                case ("put", key, value):
                    ctx.store.put(key, value)
                case ("delete", key):
                    ctx.store.delete(key)
                case ("emit", key):
                    ctx.emit(key, b"")
                case ("range",):
                    list(ctx.store.range())
                case ("block", inner, fails) if not (fails and self._skips):
                    with suppress(ApplicationError), ctx.atomic():
                        self._run(ctx, inner)
                        if fails:
                            raise ApplicationError("undone")


KEYS = st.sampled_from([b"a1", b"a2", b"b", b"c"])
PLAIN = st.one_of(
    st.tuples(st.just("put"), KEYS, st.binary(max_size=9)),
    st.tuples(st.sampled_from(["delete", "emit"]), KEYS),
    st.tuples(st.just("range")),
)
STEP = st.recursive(PLAIN, lambda step: st.tuples(st.just("block"), st.lists(step, max_size=5), st.booleans()))


@given(st.lists(STEP, max_size=8))
@example([("block", [("emit", b"b")], True), ("emit", b"c")])
def test_a_failed_atomic_block_leaves_the_state_unchanged(steps):
    seen = []
    for skips in (False, True):
        state = ReplicatedState(Scripted(steps, skips=skips))
        state.set_policy(Policy([("quota", b"a", None, 9)]))
        results = [state.apply(each, client=b"", client_name="ada", seq=1, time_ns=1) for each in (b"a1", b"b", b"")]
        assert is_ok(results[-1]), decode_result(results[-1])
        seen.append((results, state.root(), state.reads.quotas, state.reads.store_bytes))
    assert seen[0] == seen[1]


def test_an_open_range_skips_the_keys_of_a_rolled_back_block():
    class Ranging(StateMachine):
        def apply(self, ctx: Context, operation: bytes) -> bytes:
            with suppress(ApplicationError), ctx.atomic():
                ctx.store.put(b"a", b"")
                ctx.store.put(b"b", b"")
                rows = ctx.store.range()
                next(rows)
                raise ApplicationError("undone")
            return b"".join([key for key, _ in rows])

    assert ServiceHarness(Ranging()).call(b"") == b""
