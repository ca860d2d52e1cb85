"""A dry run predicts the first outcomes of a batch and leaves no trace."""

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from bft import kv
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.protocol.messages import Batch
from bft.protocol.parameters import SECOND, Parameters
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from tests.helpers.consensus.requests import operation, register

BEGIN_NS = 10**18
MANY = [b"many/%03d" % number for number in range(120)]
PUT, LARGE = kv.encode_put(b"a", b"1"), kv.encode_put(b"a", bytes(5000))
EXPENSIVE = kv.encode_delete_range(b"many/", b"many0")
QUOTA, LIMIT = ("quota", b"a", None, 1), ("store-limit", 1)

KEYS = st.sampled_from([b"a", b"ab", b"b"])
VALUES = st.sampled_from([b"1", bytes(700), bytes(5000)])
PARTS = st.one_of(st.builds(kv.Put, KEYS, VALUES), st.builds(kv.Delete, KEYS), st.builds(kv.Range, KEYS, st.just(b"c")))
LEASES = st.sampled_from([7, 8])
OPERATIONS = st.one_of(
    st.builds(kv.encode_put, KEYS, VALUES),
    st.builds(kv.encode_put, KEYS, VALUES, st.just(1)),
    st.builds(kv.encode_put, KEYS, VALUES, st.none(), LEASES),
    st.builds(kv.encode_get, KEYS),
    st.builds(kv.encode_delete, KEYS),
    st.builds(kv.encode_cas, KEYS, st.none() | VALUES, st.none() | VALUES),
    st.builds(kv.encode_range, KEYS, st.just(b"c")),
    st.builds(kv.encode_delete_range, KEYS, st.just(b"c")),
    st.builds(kv.encode_txn, st.just(()), st.lists(PARTS, max_size=3)),
    st.builds(kv.encode_lease_grant, LEASES, st.sampled_from([1, 60])),
    *[
        st.builds(encode, LEASES)
        for encode in (kv.encode_lease_keep_alive, kv.encode_lease_revoke, kv.encode_lease_status)
    ],
    st.sampled_from(
        [
            kv.encode_lease_new(1),
            kv.encode_leases(),
            kv.encode_status(),
            kv.encode_status((b"a", b"c")),
            kv.encode_events(2, b"a", b"c"),
            kv.encode_compact(2),
            kv.encode_range(b"many/"),
            EXPENSIVE,
            b"no operation",
        ]
    ),
)
# A request is (increment of the request number, whether it acknowledges all earlier requests, operations).
STEPS = st.sampled_from([1, 1, 1, 1, 1, 1, 0, -1, 2, 9])
REQUESTS = st.tuples(STEPS, st.sampled_from([True, True, False]), st.lists(OPERATIONS, min_size=1, max_size=3))
BATCHES = st.lists(st.tuples(st.sampled_from([0, 0, 0, 3]), st.lists(REQUESTS, min_size=1, max_size=4)), max_size=6)
RULES = st.sampled_from([(), (QUOTA,), (("quota", b"", 60_000, None),), (LIMIT,), (("store-limit", 60_000),)])
LIMITS = st.sampled_from([{}, {}, {"batch_cost_max": 1 << 14}, {"result_bytes_max": 1 << 12}])


def executor_with(rules: tuple[Any, ...] = (), **limits: Any) -> BatchExecutor:
    """Return an executor in which the client has a session and the keys in `MANY` exist."""
    state = ReplicatedState(kv.KeyValue())
    executor = BatchExecutor(Parameters(n=4, session_window=4, **limits), SymbolicMemberKeys(), state)
    executor.execute(Batch(BEGIN_NS, (register(),), (), BEGIN_NS))
    fill = kv.encode_txn([], [kv.Put(key, b"") for key in MANY])
    state.apply(fill, client=bytes(32), client_name="ada", seq=1, time_ns=BEGIN_NS)
    state.set_policy(Policy(rules))
    return executor


def singly(*operations: bytes) -> list[tuple[int, bool, list[bytes]]]:
    return [(1, True, [each]) for each in operations]


@settings(max_examples=40, deadline=None)
@given(BATCHES, RULES, LIMITS)
@example([(0, singly(PUT, kv.encode_range(b"a", b"c")))], (), {})
@example([(0, singly(PUT, kv.encode_status((b"a", b"c"))))], (), {})
@example([(0, singly(PUT, kv.encode_delete(b"a"), kv.encode_get(b"a")))], (), {})
@example([(0, singly(kv.encode_put(b"a", b"1", 1))), (3, singly(kv.encode_get(b"a")))], (), {})
@example([(0, singly(PUT, kv.encode_put(b"ab", b"1")))], (QUOTA,), {})
@example([(0, singly(PUT, kv.encode_status()))], (LIMIT,), {})
@example([(0, [(1, False, [PUT]), (0, False, [PUT])])], (), {})
@example([(0, [(2, True, [PUT]), (-1, False, [PUT])])], (), {})
@example([(0, [(9, False, [PUT])])], (), {})
@example([(0, singly(EXPENSIVE, PUT))], (), {})
def test_a_dry_run_predicts_the_first_outcomes_and_changes_nothing(batches, rules, limits):
    running_dry, plain = executor_with(rules, **limits), executor_with(rules, **limits)
    number, time_ns = 0, BEGIN_NS
    for pause_s, drawn in batches:
        time_ns += pause_s * SECOND
        requests = []
        for step, acknowledges, operations in drawn:
            number = max(1, number + step)
            requests.append(operation(number, *operations, acked=number - 1 if acknowledges else 0))
        batch = Batch(time_ns, tuple(requests), (), time_ns)
        predicted = running_dry.dry_run(batch)
        assert running_dry.root() == plain.root()
        executed = running_dry.execute(batch)
        assert executed == plain.execute(batch)
        assert predicted == executed.outcomes[: len(predicted)]
        assert running_dry.root() == plain.root()


def predicted_count(*operations: bytes) -> int:
    """Put each operation in its own request, and return how many of them a dry run answers."""
    requests = [operation(number, each, acked=number - 1) for number, each in enumerate(operations, start=1)]
    return len(executor_with().dry_run(Batch(BEGIN_NS, tuple(requests), (), BEGIN_NS)))


def test_a_dry_run_covers_the_usual_operations():
    get, lease = kv.encode_get(b"a"), kv.encode_lease_grant(7, 5)
    assert predicted_count(kv.encode_range(b"a", b"c"), PUT, get, kv.encode_cas(b"a", b"1", b"2"), lease) == 5


def test_a_dry_run_stops_at_results_too_large_for_an_early_reply():
    assert predicted_count(LARGE, kv.encode_get(b"a"), PUT) == 1


def test_a_dry_run_ends_before_an_expensive_operation():
    assert predicted_count(PUT, EXPENSIVE, PUT) == 1


@pytest.mark.parametrize(("before_ns", "is_predicted"), [(1, True), (0, False)])
def test_a_dry_run_predicts_nothing_once_a_key_is_due_to_expire(before_ns: int, is_predicted: bool) -> None:
    """Otherwise an early reply would show a key that the execution finds expired."""
    executor = BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), ReplicatedState(kv.KeyValue()))
    executor.execute(Batch(BEGIN_NS, (register(), operation(1, kv.encode_put(b"a", b"1", 1)))))
    assert executor.state.timers.due_ns is not None
    batch = Batch(executor.state.timers.due_ns - before_ns, (operation(2, kv.encode_get(b"a")),))
    predicted = executor.dry_run(batch)
    assert predicted == executor.execute(batch).outcomes[:is_predicted]
