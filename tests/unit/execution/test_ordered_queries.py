"""An ordered query goes to the service's `query`, has the limits of a call, and leaves no trace in the state."""

import pytest

from bft import kv
from bft.consensus.ports import BatchOutcomes
from bft.execution.executor import BatchExecutor
from bft.execution.query_answers import QueryBudget
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import Authenticated, Batch, Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.protocol.rules.prices import SMALL, VERSION_3
from bft.service import OPERATION_WORK_MAX, Context, ReadContext, Service, StateMachine, typed
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from tests.helpers.consensus.requests import operation, register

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


def sent(executed: BatchOutcomes) -> tuple[Outcome, ...]:
    """Return the outcomes that are sent to the clients."""
    return tuple([executed.answers.get((o.client, o.session, o.number)) or o for o in executed.outcomes])


def told(executor: BatchExecutor, *requests: Authenticated[Request]) -> list[bytes | str]:
    """Return the value or the error code of each operation."""
    outcomes = sent(executor.execute(batch(*requests)))
    results = [decode_result(each) for outcome in outcomes for each in outcome.results]
    return [result.value if isinstance(result, Ok) else result.code for result in results]


def test_an_unsupported_ordered_query_is_refused_without_consuming_an_offset():
    assert told(executor_of(WithoutQueries()), query(1, b"5"), operation(2, b"5")) == ["no_queries", b"1"]


@pytest.mark.parametrize("count", [1, 3])
def test_writes_that_are_sent_as_queries_are_refused(count):
    executor = executor_of(kv.KeyValue())
    assert told(executor, query(1, *[kv.encode_put(b"a", b"1")] * count)) == ["bad_operation"] * count
    assert told(executor, query(2, kv.encode_get(b"a"))) == [b"\xc0"]


@pytest.mark.parametrize("attempt", [b"ctx.store.put(b'a', b'')", b"ctx.store.delete(b'a')", b"ctx.emit(b'', b'')"])
def test_the_context_of_an_ordered_query_has_no_way_to_write(attempt):
    assert told(executor_of(Evaluating()), query(1, attempt)) == ["internal"]


def test_ordered_queries_see_writes_in_their_batch_and_get_no_early_reply():
    executor = executor_of(kv.KeyValue())
    get, others = kv.encode_get(b"a"), (kv.encode_status(), kv.encode_events(1))
    ordered = batch(operation(1, kv.encode_put(b"a", b"new")), query(2, get), query(3, *others), operation(4, *others))
    predicted, outcomes = executor.dry_run(ordered), sent(executor.execute(ordered))
    assert len(predicted) == 1
    assert predicted == outcomes[: len(predicted)]
    assert outcomes[2].results == outcomes[3].results
    assert b"new" in outcomes[1].results[0]


@pytest.mark.parametrize(
    "expensive",
    [b"bytes(600_000)", b"bytes(3 << 20)", *[b"ctx.store.charge(%d)" % n for n in (600_000, OPERATION_WORK_MAX + 1)]],
)
def test_an_ordered_query_has_the_limits_and_the_cost_of_a_call(expensive):
    asked, called = [executor_of(Evaluating()).execute(batch(make(1, *[expensive] * 9))) for make in (query, operation)]
    assert sent(asked)[0].results == called.outcomes[0].results
    refusal_cost = VERSION_3.refusal // VERSION_3.work_per_cost_unit  # only a call has writes to roll back
    assert called.surpluses[0][1] - asked.surpluses[0][1] in (0, refusal_cost)


def test_the_work_of_an_ordered_query_does_not_depend_on_earlier_fast_reads():
    work = b"ctx.store.get(b'a') or b'%d' % ctx.store.work"
    reading, idle = executor_of(Evaluating()), executor_of(Evaluating())
    reading.state.reads.query(work, client=bytes(32), client_name="ada")
    assert told(reading, query(1, work, work)) == told(idle, query(1, work, work))
    assert reading.root() == idle.root()


class Moody(Service):
    """Its query's result and work depend on the replica."""

    def __init__(self, mood: int) -> None:
        self.mood = mood

    @typed.query
    def feel(self, ctx: ReadContext) -> str:
        if self.mood < 0:
            raise MemoryError
        ctx.store.charge(min(self.mood * 1000, OPERATION_WORK_MAX - 100_000))
        return "x" * self.mood

    @typed.operation
    def count(self, ctx: Context) -> int:
        ctx.store.charge(2 * SMALL * 4)  # not small, so a batch whose budget is spent leaves it out
        return ctx.offset


FEEL, COUNT = Moody.feel.encode(), Moody.count.encode()


@pytest.mark.parametrize("ask", [query, operation], ids=["as a query", "as a call"])
def test_query_results_and_costs_affect_neither_the_state_nor_the_journal(ask):
    executors = [executor_of(Moody(mood)) for mood in (-1, 1, 2, 1_000_000)]
    ordered = batch(ask(1, FEEL, FEEL), ask(2, FEEL), operation(3, COUNT, FEEL, COUNT), operation(4, FEEL, COUNT))
    executed = [executor.execute(ordered) for executor in executors]
    assert len({sent(each)[0].results for each in executed}) == len(executors)
    assert len({each.outcomes for each in executed}) == len({executor.checkpoint() for executor in executors}) == 1


def test_a_request_stops_at_the_first_switch_between_calls_and_queries():
    executor = executor_of(Moody(1))
    assert told(executor, operation(1, COUNT, COUNT, FEEL, COUNT)) == [b"1", b"2"]
    assert told(executor, operation(2, FEEL, FEEL, COUNT)) == [b'"x"', b'"x"']


def test_the_query_budget_of_a_batch_is_bounded_but_admits_other_tenants():
    executor = executor_of(Evaluating())
    expensive = b"ctx.store.charge(%d)" % (OPERATION_WORK_MAX - 1000)
    executed = executor.execute(batch(*[query(number, expensive) for number in range(1, 9)]))
    assert [answer is not None for answer in executed.answers.values()] == [True] + [False] * 7
    assert executor.last_reply(query(8, expensive)).status is ReplyStatus.EXECUTED  # once the client asks again
    assert executor.last_reply(query(8, b"b'another query with this number'")).results == ()
    budget = QueryBudget(0)
    budget.spend("north/", 10 * SMALL)
    assert (budget.admits("north/"), budget.admits("south/")) == (False, True)


def test_a_query_result_is_resent_only_a_limited_number_of_times():
    executor, asked = executor_of(Moody(1)), query(1, FEEL)
    executor.execute(batch(asked))
    repeated = [executor.last_reply(asked).results for _ in range(10)]
    assert (repeated[0], repeated[-1]) == ((b'\0"x"',), ())


def test_a_no_op_consumes_its_request_number_without_calling_the_service():
    executor = executor_of(WithoutQueries())
    assert told(executor, operation(1, b"", kind=RequestKind.NO_OP), operation(1), operation(2)) == [b"", b"", b"1"]
