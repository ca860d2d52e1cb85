"""An ordered query goes to the service's `query`, changes nothing, and costs what a call costs."""

import pytest

from bft import kv
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import Authenticated, Batch, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.service import OPERATION_WORK_MAX, Context, ReadContext, StateMachine
from bft.service.results import Ok, decode_result
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from tests.unit.core.requests import operation, register

BEGIN_NS = 10**18


class WithoutQueries(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"last", operation)
        return b"%d" % ctx.offset


class Evaluating(StateMachine):
    """A call and a query both evaluate the operation as an expression."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return self.query(ctx, operation)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        if operation == b"run out of memory":
            raise MemoryError
        return eval(operation, {"ctx": ctx}) or b""  # noqa: S307 (the tests' own)


def executor_of(service: StateMachine) -> BatchExecutor:
    executor = BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), ReplicatedState(service))
    executor.execute(batch(register()))
    return executor


def batch(*requests: Authenticated[Request]) -> Batch:
    return Batch(BEGIN_NS, requests, (), BEGIN_NS)


def query(number: int, *operations: bytes) -> Authenticated[Request]:
    return operation(number, *operations, kind=RequestKind.QUERY)


def told(executor: BatchExecutor, *requests: Authenticated[Request]) -> list[bytes | str]:
    """Of each operation: the value, or the code of the refusal."""
    results = [
        decode_result(each) for outcome in executor.execute(batch(*requests)).outcomes for each in outcome.results
    ]
    return [result.value if isinstance(result, Ok) else result.code for result in results]


def test_a_service_without_queries_refuses_an_ordered_query_which_uses_up_no_offset():
    assert told(executor_of(WithoutQueries()), query(1, b"5"), operation(2, b"5")) == ["no_queries", b"1"]


@pytest.mark.parametrize("count", [1, 3])
def test_writes_that_are_sent_as_queries_are_refused(count):
    executor = executor_of(kv.KeyValue())
    assert told(executor, query(1, *[kv.encode_put(b"a", b"1")] * count)) == ["bad_operation"] * count
    assert told(executor, query(2, kv.encode_get(b"a"))) == [b"\xc0"]


@pytest.mark.parametrize("attempt", [b"ctx.store.put(b'a', b'')", b"ctx.store.delete(b'a')", b"ctx.emit(b'', b'')"])
def test_the_context_of_an_ordered_query_has_no_way_to_write(attempt):
    assert told(executor_of(Evaluating()), query(1, attempt)) == ["internal"]


def test_an_ordered_query_and_its_dry_run_see_the_earlier_writes_of_the_batch():
    executor = executor_of(kv.KeyValue())
    get, others = kv.encode_get(b"a"), (kv.encode_status(), kv.encode_events(1))
    ordered = batch(operation(1, kv.encode_put(b"a", b"new")), query(2, get), query(3, *others), operation(4, *others))
    foretold, outcomes = executor.dry_run(ordered), executor.execute(ordered).outcomes
    assert len(foretold) >= 2
    assert foretold == outcomes[: len(foretold)]
    assert outcomes[2].results == outcomes[3].results
    assert b"new" in outcomes[1].results[0]


@pytest.mark.parametrize(
    "expensive",
    [b"bytes(600_000)", b"bytes(3 << 20)", *[b"ctx.store.charge(%d)" % n for n in (600_000, OPERATION_WORK_MAX + 1)]],
)
def test_an_ordered_query_has_the_limits_and_the_cost_of_a_call(expensive):
    asked, called = [executor_of(Evaluating()).execute(batch(make(1, *[expensive] * 9))) for make in (query, operation)]
    assert asked.outcomes[0].results == called.outcomes[0].results
    assert asked.surpluses == called.surpluses


def test_the_work_of_an_ordered_query_does_not_depend_on_earlier_fast_reads():
    work = b"ctx.store.get(b'a') or b'%d' % ctx.store.work"
    reading, idle = executor_of(Evaluating()), executor_of(Evaluating())
    reading.state.reads.query(work, client=bytes(32), client_name="ada")
    assert told(reading, query(1, work, work)) == told(idle, query(1, work, work))
    assert reading.root() == idle.root()


def test_an_ordered_query_that_runs_out_of_memory_stops_the_replica_because_its_result_is_part_of_the_state():
    with pytest.raises(MemoryError):
        told(executor_of(Evaluating()), query(1, b"run out of memory"))


def test_a_no_op_uses_up_its_number_and_reaches_no_service():
    executor = executor_of(WithoutQueries())
    assert told(executor, operation(1, b"", kind=RequestKind.NO_OP), operation(1), operation(2)) == [b"", b"", b"1"]
