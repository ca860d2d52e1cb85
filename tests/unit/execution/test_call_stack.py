"""A service hits the recursion limit on the same input, regardless of the caller's stack and the store's cache."""

import json
import sys
from bisect import bisect_left
from collections.abc import Callable
from typing import Any

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract import call_stack
from bft.protocol.contract.results import NotOk, decode_result
from bft.protocol.messages import Batch
from bft.protocol.rules.limits import CALL_DEPTH_MAX
from bft.service import Context, ReadContext, Service, StateMachine, Table
from bft.service import operation as typed_operation
from tests.helpers.consensus.requests import operation, outcomes, register
from tests.helpers.consensus.stage import Stage
from tests.helpers.execution.checkpoints import blocks_at


class Nested(StateMachine):
    """`calls 7` recurses seven times and then reads the store; `json 7` parses seven nested lists."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation == b"fill":
            for number in range(500):
                ctx.store.put(b"%d" % number, bytes(100))
            return b""
        ctx.store.put(b"last", operation)
        return self.query(ctx, operation)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        kind, _, depth = operation.partition(b" ")
        if kind == b"json":
            json.loads("[" * int(depth) + "]" * int(depth))
            return b""
        return self._descend(ctx, int(depth))

    def _descend(self, ctx: ReadContext, depth: int) -> bytes:
        if depth:
            return self._descend(ctx, depth - 1)
        for _ in ctx.store.range(b"3", limit=2):
            pass
        return ctx.store.get(b"250") or b""


def is_refused(result: bytes) -> bool:
    decoded = decode_result(result)
    assert not isinstance(decoded, NotOk) or decoded.code == "too_deep"
    return isinstance(decoded, NotOk)


def apply(state: ReplicatedState, operation: bytes) -> bytes:
    return state.apply(operation, client=b"c", client_name="ada", seq=1, time_ns=1)


def boundary(kind: bytes, execute: Callable[[bytes], bytes]) -> int:
    """Return the smallest depth that is refused."""
    return bisect_left(
        range(2 * CALL_DEPTH_MAX), True, 1, key=lambda depth: is_refused(execute(b"%s %d" % (kind, depth)))
    )


def below(frames: int, function: Callable[[], Any]) -> Any:
    return below(frames - 1, function) if frames else function()


@pytest.mark.parametrize("kind", [b"calls", b"json"])
def test_the_recursion_limit_does_not_depend_on_the_stack_of_the_caller(kind: bytes) -> None:
    state = ReplicatedState(Nested())
    found = {below(frames, lambda: boundary(kind, lambda each: apply(state, each))) for frames in (0, 1, 700)}
    assert len(found) == 1


def test_the_recursion_limit_is_the_same_below_a_constructor_that_python_has_specialised() -> None:
    """Such a call counts one level more than it shows frames."""

    class Applied:
        def __init__(self, state: ReplicatedState, operation: bytes) -> None:
            self.result = apply(state, operation)

    state = ReplicatedState(Nested())
    direct = boundary(b"calls", lambda each: apply(state, each))
    assert {boundary(b"calls", lambda each: Applied(state, each).result) for _ in range(3)} == {direct}


def test_a_service_can_recurse_almost_to_the_depth_limit_but_no_further() -> None:
    assert (
        CALL_DEPTH_MAX - 10 < boundary(b"calls", lambda each: apply(ReplicatedState(Nested()), each)) <= CALL_DEPTH_MAX
    )


def test_the_recursion_limit_is_the_same_with_a_cold_or_warm_cache() -> None:
    warm = ReplicatedState(Nested())
    apply(warm, b"fill")
    warm.checkpoints.take(1)
    blocks = blocks_at(warm, 1)

    def in_cold_store(operation: bytes) -> bytes:
        cold = ReplicatedState(Nested())
        cold.checkpoints.restore(1, blocks)
        cold._store.blocks.clear_cache()
        return cold.reads.query(operation, client=b"c", client_name="ada")

    assert boundary(b"calls", in_cold_store) == boundary(
        b"calls", lambda each: warm.reads.query(each, client=b"c", client_name="ada")
    )


@pytest.mark.parametrize("kind", [b"calls", b"json"])
def test_dry_run_execution_and_replay_agree_at_the_recursion_limit(kind: bytes) -> None:
    least = boundary(kind, lambda each: apply(ReplicatedState(Nested()), each))
    stage = Stage(n=4, me=1, service=Nested())
    stage.order(1, register())
    request = operation(1, b"%s %d" % (kind, least - 1), b"%s %d" % (kind, least))
    (predicted,) = stage.executor.dry_run(Batch(stage.now.wall_ns, (request,)))
    (executed,) = outcomes(stage.order(2, request))
    assert (
        predicted.results
        == executed.results
        == tuple([apply(ReplicatedState(Nested()), each) for each in request.message.operations])
    )
    root = stage.replica.state_root
    below(300, stage.restart)
    assert stage.replica.state_root == root


def test_excessive_recursion_rolls_back_and_restores_the_python_recursion_limit() -> None:
    state, limit = ReplicatedState(Nested()), sys.getrecursionlimit()
    assert is_refused(apply(state, b"calls 100000"))
    assert (state.reads.store_bytes, sys.getrecursionlimit()) == (0, limit)


class Deep(Service):
    rows = Table[int, tuple[str, int]]()
    by_text = rows.index(lambda row: row, unique=True)

    @typed_operation
    def fill(self, ctx: Context) -> None:
        for number in range(300):
            self.rows.put(ctx, number, ("." * 1000, number))

    @typed_operation
    def use(self, ctx: Context, depth: int) -> None:
        self._descend(ctx, depth)

    def _descend(self, ctx: Context, depth: int) -> None:
        if depth:
            return self._descend(ctx, depth - 1)
        self.rows.put(ctx, 7, ("", 0))
        next(self.by_text.items(ctx, reverse=True))
        self.rows.page(ctx)
        self.rows.delete(ctx, 200)
        return None


def test_a_table_and_the_store_below_it_need_only_a_quarter_of_the_levels_that_they_share(monkeypatch) -> None:
    """Otherwise a cold cache could make one replica refuse a call at the limit."""
    monkeypatch.setattr(call_stack, "_FRAMEWORK_DEPTH", call_stack._FRAMEWORK_DEPTH // 4)
    warm, cold = ReplicatedState(Deep()), ReplicatedState(Deep())
    apply(warm, Deep.fill.encode())
    warm.checkpoints.take(1)
    cold.checkpoints.restore(1, blocks_at(warm, 1))
    assert not is_refused(apply(cold, Deep.use.encode(CALL_DEPTH_MAX - 8)))
