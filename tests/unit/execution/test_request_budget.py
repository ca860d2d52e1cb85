"""A request holds a full bundle of ordinary calls, and still costs no more than its budget and one operation."""

import pytest

from bft import kv
from bft.client import ClientSettings
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import encode_ok, has_code, is_ok
from bft.protocol.parameters import Parameters
from bft.protocol.rules.prices import SMALL
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import (
    OPERATION_WORK_MAX,
    ApplicationError,
    Context,
    ReadContext,
    Service,
    StateMachine,
    Table,
    operation,
    query,
    timer,
)
from bft.testing import ServiceHarness

BUDGET = Parameters(n=4).result_bytes_max
BUNDLE = ClientSettings().bundle_operations_max
PRICES = RULES[NEWEST].prices
HEAVIEST = OPERATION_WORK_MAX - (1 << 16)


class Worker(StateMachine):
    """Each operation is a decimal number: the amount of work to charge."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"last", operation)
        ctx.store.charge(int(operation))
        return b""

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        ctx.store.charge(int(operation or 0))
        return ctx.store.get(b"last") or b""


class Bank(Service):
    balances = Table[str, int]()

    @operation
    def pay(self, ctx: Context, to: str, amount: int) -> None:
        self.balances.put(ctx, "bank", self.balances.get(ctx, "bank", 0) - amount)
        self.balances.put(ctx, to, self.balances.get(ctx, to, 0) + amount)

    @query
    def balance(self, ctx: ReadContext, name: str) -> int:
        return self.balances.get(ctx, name, 0)


def execute(
    state: ReplicatedState, operations: list[bytes], *, budget: int = BUDGET, work_max: int | None = None
) -> tuple[list[bytes], int]:
    return state.apply_all(
        operations, client=b"", client_name="ada", seq=1, time_ns=1, budget=budget, work_max=work_max
    )


def working(*amounts: int) -> list[bytes]:
    return [b"%d" % amount for amount in amounts]


@pytest.mark.parametrize(
    ("service", "call"),
    [
        (Bank, Bank.pay.encode("south", 30)),
        (kv.KeyValue, kv.encode_txn([kv.Compare.exists(b"k")], [kv.Put(b"k", bytes(100))], [kv.Put(b"k", b"")])),
    ],
    ids=["typed calls", "transactions"],
)
def test_a_full_bundle_of_ordinary_calls_is_executed_in_one_request(service, call):
    assert len(execute(ReplicatedState(service()), [call] * BUNDLE)[0]) == BUNDLE


def test_a_full_bundle_of_ordinary_fast_reads_fits_in_one_reply():
    reads = [Bank.balance.encode("south")] * BUNDLE
    results, _ = ReplicatedState(Bank()).reads.query_within(reads, client=b"", client_name="ada", budget=BUDGET)
    assert len(results) == BUNDLE


@pytest.mark.parametrize("before", [0, BUDGET, 2 * BUDGET, 3 * BUDGET, 5 * BUDGET, 11 * BUDGET])
@pytest.mark.parametrize("last", [OPERATION_WORK_MAX // 2, HEAVIEST, OPERATION_WORK_MAX])
def test_a_request_exceeds_its_budget_by_at_most_one_operation(before, last):
    _, cost = execute(ReplicatedState(Worker()), working(before, last, last))
    assert cost <= BUDGET + OPERATION_WORK_MAX // PRICES.work_per_cost_unit + 3 * PRICES.declared_operation


def test_a_heavy_operation_late_in_a_request_is_charged_and_deferred():
    state = ReplicatedState(Worker())
    first, heavy = working(4 * BUDGET, HEAVIEST)
    results, cost = execute(state, [first, heavy])
    assert (len(results), state.reads.query(b"", client=b"", client_name="ada")[1:]) == (1, first)
    assert cost > OPERATION_WORK_MAX // PRICES.work_per_cost_unit
    assert is_ok(execute(state, [heavy])[0][0])


def test_a_heavy_fast_read_late_in_a_bundle_is_deferred():
    reads = ReplicatedState(Worker()).reads
    first, heavy = working(4 * BUDGET, HEAVIEST)
    answers = [
        reads.query_within(each, client=b"", client_name="ada", budget=BUDGET)[0] for each in ([first, heavy], [heavy])
    ]
    assert answers == [[encode_ok(b"")]] * 2


def test_an_operation_over_the_work_limit_is_refused():
    results, _ = execute(ReplicatedState(Worker()), working(0, OPERATION_WORK_MAX))
    assert has_code(results[1], RefusalKind.TOO_MUCH_WORK.code)


def test_the_budget_of_a_small_request_is_never_extended():
    quarter = SMALL // 4 * PRICES.work_per_cost_unit + PRICES.free
    assert len(execute(ReplicatedState(Worker()), working(*[quarter] * 9), budget=SMALL, work_max=SMALL)[0]) == 4


class Filler(Service):
    rows = Table[int, int]()

    @operation
    def fill(self, ctx: Context, count: int) -> None:
        for number in range(count):
            self.rows.put(ctx, number, 0)

    @operation
    def fill_later(self, ctx: Context, count: int) -> None:
        self.fill_now.schedule(ctx, 0, count)

    @timer
    def fill_now(self, ctx: Context, count: int) -> None:
        for number in range(count):
            self.rows.put(ctx, number, 0)


def test_timers_have_the_same_work_limit_as_operations():
    harness = ServiceHarness(Filler())
    with pytest.raises(ApplicationError, match="too much"):
        harness.service(Filler).fill(7000)
    harness.service(Filler).fill_later(7000)
    with pytest.raises(ApplicationError, match="ApplicationError") as failed:
        harness.wait(1)
    assert "too much" in str(failed.value.__cause__)
