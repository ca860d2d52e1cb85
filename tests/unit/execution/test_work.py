"""The most expensive request: the work that a client can cause with one request is bounded, for every service."""

import cProfile
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import repeat

import pytest
from msgpack import packb

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.contract.store_hooks import StoreHooks
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.parameters import Parameters
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import OPERATION_WORK_MAX, Context, StateMachine
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from tests.helpers.execution.checkpoints import content_at
from tests.helpers.execution.script import Script

REQUEST_BYTES_MAX = Parameters(n=4).request_bytes_max
RESULT_BYTES_MAX = Parameters(n=4).result_bytes_max
OPERATIONS_MAX = 1024
PRICES = RULES[NEWEST].prices
FREE_WORK = PRICES.free
COST_UNIT = PRICES.work_per_cost_unit
PUTS = [kv.encode_put(b"new%d" % i, b"v") for i in range(OPERATIONS_MAX)]
LARGE = kv.encode_put(b"large", bytes(1_000_000))
SMALL = [kv.encode_put(b"k%d" % i, b"") for i in range(3000)]
MANY = [kv.encode_put(b"k%d" % i, b"") for i in range(9000)]
OF_ONE_LEASE = [kv.encode_lease_grant(7, 60), *[kv.encode_put(b"k%d" % i, b"", lease=7) for i in range(3000)]]
REFUSED = kv.encode_put(b"", b"")
REFUSED_LATE: list[object] = [4, b"", None, 1, 1 << 62]  # a range at a future revision: the parts before are executed


class Replica:
    def __init__(self, service: StateMachine, before: list[bytes] = ()) -> None:  # type: ignore[assignment]
        self.state = ReplicatedState(service)
        self.seq = 0
        while before:
            before = before[len(self.execute(before[:OPERATIONS_MAX])) :]
        self.state.checkpoints.take(self.seq)

    def execute(self, operations: list[bytes]) -> list[bytes]:
        self.seq += 1
        results, _ = self.state.apply_all(
            operations, client=bytes(32), client_name="mallory", seq=self.seq, time_ns=self.seq, budget=1 << 20
        )
        self.state.finish_batch()
        return results

    def calls(self, operations: list[bytes]) -> int:
        """Count the function calls, including built-ins, made by one request and the following checkpoint."""
        with cProfile.Profile() as profile:
            self.execute(operations)
            self.state.checkpoints.take(self.seq)
        return sum(function.callcount for function in profile.getstats())


def filled(operations: Iterator[bytes]) -> list[bytes]:
    """Return as many of the operations as fit into one request."""
    request: list[bytes] = []
    size = 0
    for operation in operations:
        size += len(operation) + 5
        if size > REQUEST_BYTES_MAX or len(request) == OPERATIONS_MAX:
            break
        request.append(operation)
    return request


def transaction(*parts: list[object], compares: list[object] | None = None) -> bytes:
    return bytes(packb([6, compares or [], list(parts), []]))


def long_keys(number: int) -> bytes:
    return kv.encode_txn([], [kv.Put((b"%d.%d" % (number, i)).rjust(kv.KEY_BYTES_MAX), b"") for i in range(128)])


def nested(width: int, depth: int) -> bytes:
    """Arrays of arrays; the innermost hold a number."""
    encoded = b"\x01"
    for _ in range(depth):
        encoded = bytes([0x90 | width]) + encoded * width
    return encoded


MOST_EXPENSIVE: dict[str, tuple[list[bytes], Callable[[], Iterator[bytes]]]] = {
    "compares a large value": ([LARGE], lambda: repeat(transaction(compares=[[0, 1, b"large", None]] * 128))),
    "compares a large value's version": ([LARGE], lambda: repeat(transaction(compares=[[1, 3, b"large", 0]] * 128))),
    "reads too much and is refused": ([LARGE], lambda: repeat(transaction([2, b"large"], [2, b"large"]))),
    "asks for ranges in which nothing is": (SMALL, lambda: repeat(transaction(*[[4, b"z", None, 1]] * 128))),
    "ranges and is refused": (SMALL, lambda: repeat(transaction(*[[4, b"", None, 1000]] * 9, REFUSED_LATE))),
    "writes many keys": (
        [],
        lambda: (transaction(*[[1, b"%d.%d" % (n, i), b""] for i in range(128)]) for n in range(1024)),
    ),
    "writes and ranges in turn": (
        SMALL,
        lambda: repeat(transaction(*[[1, b"z", b""], [4, b"z", None, 1], [3, b"z"]] * 42)),
    ),
    "has a mistake at its end": ([], lambda: repeat(packb([6, [], [[2, b"k"]] * 128, [*[[2, b"k"]] * 127, [2, 0]]]))),
    "asks for events": (SMALL * 3, lambda: repeat(kv.encode_events(1, b"z"))),
    "asks for all events": (SMALL * 3, lambda: repeat(kv.encode_events(1))),
    "asks for all events and what was there before": (SMALL * 3, lambda: repeat(kv.encode_events(1, previous=True))),
    "compares all keys": (SMALL, lambda: repeat(transaction(compares=[[1, 3, b"k", 0, None]] * 128))),
    "ranges at an old revision": (SMALL * 3, lambda: repeat(kv.encode_range(revision=2))),
    "counts at an old revision": (SMALL * 3, lambda: repeat(kv.encode_range(limit=0, revision=3000, count=True))),
    "keeps a large value": ([LARGE], lambda: repeat(kv.encode_txn([], [kv.Put(b"large", b"", keep_value=True)]))),
    "nests transactions": ([], lambda: repeat(kv.encode_txn([], [kv.Txn([kv.Compare.absent(b"k")])] * 128))),
    "writes long keys": ([], lambda: map(long_keys, range(1024))),
    "removes a range and is refused": (SMALL, lambda: repeat(transaction([14, b"", None], REFUSED_LATE))),
    "removes all keys": (SMALL, lambda: repeat(kv.encode_delete_range())),
    "removes many keys, ranges and is refused": (
        MANY,
        lambda: repeat(transaction([14, b"", b"k8"], [4, b"z", None, 1], REFUSED_LATE)),
    ),
    "is malformed at its end": ([], lambda: repeat(packb([6, [[0]] * 128, [[0]] * 128, [*[[0]] * 127, *[[[0]]] * 9]]))),
    "nests half a million arrays in an operation": ([], lambda: iter([b"\x92\x01" + nested(2, 18)])),
    "grants leases": ([], lambda: (kv.encode_lease_grant(n, 1) for n in range(1, 1025))),
    "revokes a lease with many keys": (OF_ONE_LEASE, lambda: repeat(kv.encode_lease_revoke(7))),
}


@pytest.fixture(scope="module")
def ordinary_calls() -> int:
    return Replica(KeyValue()).calls(PUTS)


@pytest.mark.parametrize("name", MOST_EXPENSIVE)
def test_worst_case_requests_cost_under_ten_times_an_ordinary_full_request(name, ordinary_calls):
    before, operations = MOST_EXPENSIVE[name]
    assert Replica(KeyValue(), before).calls(filled(operations())) < 10 * ordinary_calls


def test_a_put_with_a_huge_array_as_its_key_uses_little_memory():
    """Decoding the half million arrays used to take 30 MB and up to half a second."""
    operation = b"\x93\x01\xdd" + (500_000).to_bytes(4) + b"\x91\x01" * 500_000 + b"\x01"
    replica = Replica(KeyValue())
    tracemalloc.start()
    try:
        replica.execute([operation])
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("write", [lambda key: kv.encode_put(key, b""), kv.encode_delete])
def test_a_request_that_replaces_many_large_values_copies_none(write):
    """The history keeps the old values: a thousand small puts once copied a gigabyte, which took more than 1 s."""
    keys = [b"%d" % i for i in range(20)]
    replica = Replica(KeyValue(), [kv.encode_put(key, bytes(500_000)) for key in keys])
    tracemalloc.start()
    try:
        assert len(replica.execute(list(map(write, keys)))) == len(keys)
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


def test_a_full_request_can_overwrite_small_values():
    replica = Replica(KeyValue(), [kv.encode_put(b"new%d" % i, bytes(4000)) for i in range(OPERATIONS_MAX)])
    assert len(replica.execute(PUTS)) == OPERATIONS_MAX


class Service(StateMachine):
    """Runs a function supplied by the test."""

    def __init__(self, do: Callable[[Context], object]) -> None:
        self.do = do

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        self.do(ctx)
        return b"done"

    def query(self, ctx, operation: bytes) -> bytes:
        return self.apply(ctx, operation)


def count(limit: int, step: Callable[[Context, int], object]) -> Callable[[Context], None]:
    def do(ctx: Context) -> None:
        for i in range(limit):
            step(ctx, i)

    return do


ENDLESS = {
    "get": count(10**9, lambda ctx, i: ctx.store.get(b"k")),
    "peek": count(10**9, lambda ctx, i: ctx.store.peek(b"k")),
    "range": count(10**9, lambda ctx, i: list(ctx.store.range(limit=1))),
    "count": count(10**9, lambda ctx, i: ctx.store.count()),
    "put": count(10**9, lambda ctx, i: ctx.store.put(b"%d" % i, bytes(1 << 20))),
    "delete": count(10**9, lambda ctx, i: ctx.store.delete(b"k")),
}


@pytest.mark.parametrize("name", ENDLESS)
def test_an_operation_over_the_work_limit_is_refused_and_changes_nothing(name):
    replica = Replica(Service(ENDLESS[name]))
    results = replica.execute([b""])
    assert decode_result(results[0]) == NotOk("too_much_work", SENTENCES[RefusalKind.TOO_MUCH_WORK])
    replica.state.checkpoints.take(1)
    assert not any(key.startswith(application_key(b"")) for key in content_at(replica.state, 1))


def test_a_request_stops_after_an_operation_exceeds_the_work_limit():
    replica = Replica(Service(ENDLESS["get"]))
    assert len(replica.execute([b"", b""])) == 1


def test_a_query_over_the_work_limit_does_not_affect_the_next_query():
    service = Service(ENDLESS["get"])
    replica = Replica(service)
    for _ in range(2):
        answer = decode_result(replica.state.reads.query(b"", client=bytes(32), client_name="mallory"))
        assert answer == NotOk("too_much_work", SENTENCES[RefusalKind.TOO_MUCH_WORK])
    service.do = count(1, lambda ctx, i: ctx.store.get(b"k"))
    assert decode_result(replica.state.reads.query(b"", client=bytes(32), client_name="ada")) == Ok(b"done")


def test_bulk_puts_stop_at_the_result_size_limit():
    """Two reads leave a budget of 58 bytes, enough for 29 puts, but all 900 used to be executed."""
    reads = {b"a": 1_000_000, b"b": 48_500}
    operations = [*map(kv.encode_get, reads), *PUTS[:900]]
    replica = Replica(KeyValue(), [kv.encode_put(key, bytes(size)) for key, size in reads.items()])
    results = replica.execute(operations)
    assert sum(map(len, results[:-1])) < RESULT_BYTES_MAX <= sum(map(len, results))


def test_operations_run_individually_if_apply_many_returns_too_many_results():
    class Generous(Service):
        def apply_many(self, ctx, operations, start):
            return [b"too many"] * 3

    assert Replica(Generous(lambda ctx: None)).execute([b"", b""]) == [b"\0done"] * 2


class Together(StoreHooks, Service):
    """Executes two operations in one call and charges the given work."""

    def __init__(self, work: int) -> None:
        super().__init__(lambda ctx: None)
        self.work = work

    def apply_many(self, ctx, operations, start):
        ctx.store.charge(self.work)
        return [b"together"] * 2


def executed_together(work: int, budget: int, work_max: int | None = None) -> tuple[list[bytes], int]:
    """The results, and the cost beyond what the operations declare."""
    results, cost = ReplicatedState(Together(work)).apply_all(
        [b""] * 6, client=bytes(32), client_name="mallory", seq=1, time_ns=1, budget=budget, work_max=work_max
    )
    return results, cost - PRICES.declared_operation * len(results)


def test_bulk_operations_are_charged_for_work_beyond_the_free_allowance():
    assert executed_together(2 * FREE_WORK, 1000) == ([b"\0together"] * 6, 0)
    assert executed_together(2 * FREE_WORK + 100 * COST_UNIT, 1000) == ([b"\0together"] * 6, 300)


def test_bulk_operations_stop_when_the_request_budget_is_spent():
    cost = 600 * PRICES.budget_stretch
    assert executed_together(2 * FREE_WORK + cost * COST_UNIT, 1000) == ([b"\0together"] * 4, 2 * cost)


@pytest.mark.parametrize("work_max", [None, 100_000])
def test_bulk_operations_over_the_work_limit_are_executed_one_by_one(work_max):
    most = OPERATION_WORK_MAX if work_max is None else work_max * COST_UNIT
    assert executed_together(most + 1, 1000, work_max) == ([b"\0done"] * 6, 0)


def test_the_work_counter_restarts_for_each_query():
    seen: list[int] = []

    def do(ctx: Context) -> None:
        ctx.store.charge(7)
        seen.append(ctx.store.work)

    state = ReplicatedState(Service(do))
    for _ in range(2):
        state.reads.query(b"", client=bytes(32), client_name="ada")
    assert seen == [7, 7]


def test_exceeding_the_work_limit_does_not_affect_key_expiry():
    """Replicas answer different queries, so previously counted work must not affect when a key expires."""

    class Greedy(KeyValue):
        def apply(self, ctx: Context, operation: bytes) -> bytes:
            if not operation:
                ENDLESS["get"](ctx)
            return super().apply(ctx, operation)

    replica = Replica(Greedy(), [kv.encode_put(b"lease", b"", 1)])
    due_ns = replica.state.timers.due_ns
    assert due_ns is not None
    replica.execute([b""])
    assert replica.state.timers.due_ns == due_ns


def test_a_batch_expires_keys_even_if_all_its_requests_are_refused():
    script = Script(KeyValue(), version=NEWEST)
    script.batch("session", script.register("ada"))
    script.batch("put", script.call("ada", kv.encode_put(b"k", b"v", 1)))
    script.batch("refused", script.call("ada", REFUSED), wait_s=5)
    assert decode_result(script.state.reads.query(kv.encode_get(b"k"), client=b"", client_name="ada")) == Ok(
        packb(None)
    )


def test_reading_system_records_is_exempt_from_the_work_limit():
    state = ReplicatedState(KeyValue())
    state.records.put(SystemRecord.SESSION, bytes(OPERATION_WORK_MAX), b"k")
    for _ in range(20):
        assert state.records.get(SystemRecord.SESSION, b"k")


def test_the_largest_transaction_on_large_values_is_within_the_limit():
    """Comparisons and writes read only a few bytes of each value, so the values may have the maximum size."""
    keys = [b"%d" % i for i in range(16)]
    replica = Replica(KeyValue(), [kv.encode_put(key, bytes(1_000_000)) for key in keys])
    compares = [kv.Compare.version(keys[i % 16], ">", 0) for i in range(128)]
    writes = [kv.Put(keys[i % 16], b"") for i in range(128)]
    result = decode_result(replica.execute([kv.encode_txn(compares, writes)])[0])
    assert isinstance(result, Ok)
    assert kv.decode_txn(result.value, writes).succeeded


def test_a_value_comparison_uses_the_whole_value():
    replica = Replica(KeyValue(), [kv.encode_put(b"k", b"abc")])

    def holds(relation: str, operand: bytes) -> bool:
        result = decode_result(replica.execute([kv.encode_txn([kv.Compare.value(b"k", relation, operand)])])[0])
        assert isinstance(result, Ok)
        return kv.decode_txn(result.value).succeeded

    for operand in (b"", b"a", b"ab", b"abc", b"abcd", b"abd", b"b"):
        told = tuple(holds(relation, operand) for relation in ("==", "!=", "<", ">"))
        assert told == (operand == b"abc", operand != b"abc", operand > b"abc", operand < b"abc")
