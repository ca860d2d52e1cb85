"""A batch's trace shows which request had a different result or different writes."""

import pytest

from bft.execution.trace import BatchTrace, Tracer, first_difference
from bft.service import Context, StateMachine
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import Stage


class Scribe(StateMachine):
    """Request 2 writes `written`, in this order, and returns `result`."""

    def __init__(self, written: dict[bytes, bytes], result: bytes = b"") -> None:
        self._written, self._result = written, result

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation != b"write":
            return b""
        for key, value in self._written.items():
            ctx.store.put(key, value)
        return self._result


def trace_of(service: Scribe) -> BatchTrace:
    stage, traces = Stage(n=4, me=1, service=service), list[BatchTrace]()
    stage.executor.trace(Tracer(traces.append, has_details=True))
    stage.order(1, register())
    stage.order(2, operation(1), operation(2, b"write"), operation(3))
    return traces[-1]


@pytest.mark.parametrize(
    "other",
    [Scribe({b"a": b"2"}), Scribe({b"b": b"1"}), Scribe({}), Scribe({b"a": b"1"}, b"other")],
    ids=["value", "key", "no write", "result"],
)
def test_comparing_traces_finds_the_request_that_diverged(other: Scribe) -> None:
    step = first_difference(trace_of(Scribe({b"a": b"1"})), trace_of(other))
    assert step is not None
    assert step.number == 2


def test_the_order_of_writes_does_not_affect_the_trace() -> None:
    """The order does not affect the state either."""
    assert trace_of(Scribe({b"a": b"1", b"b": b"2"})) == trace_of(Scribe({b"b": b"2", b"a": b"1"}))


def test_a_trace_lists_a_bounded_number_of_keys() -> None:
    trace = trace_of(Scribe({b"%01000d" % number: b"" for number in range(100)}))
    assert 0 < sum(len(step.keys) for step in trace.steps) < 100
