"""The cost model: what a request declares, what execution adds, and what a tenant's next request may cost."""

import pytest

from bft.protocol.cost import SESSIONLESS_MAX, ExpectedCosts, declared, pace_ns, surplus
from bft.protocol.parameters import SECOND
from bft.protocol.rules.prices import SMALL
from tests.helpers.consensus.requests import operation, register

TIMEOUT_NS = 2 * SECOND
ALICE, BOB = b"a" * 32, b"b" * 32


@pytest.fixture
def expected() -> ExpectedCosts:
    return ExpectedCosts(TIMEOUT_NS, lambda request: {ALICE: "alice", BOB: "bob"}.get(request.client))


def is_small(expected: ExpectedCosts, client: bytes, at_ns: int) -> bool:
    return expected.estimate(operation(1, client=client), at_ns).is_small


@pytest.mark.parametrize(
    ("operations", "small"),
    [([bytes(60_000)], True), ([bytes(65_536)], False), ([bytes(20)] * 100, True), ([b""] * 128, False)],
    ids=["a value of 60 kB", "a value of 64 KiB", "100 short operations", "128 empty operations"],
)
def test_either_many_bytes_or_many_operations_make_a_request_large(operations: list[bytes], small: bool) -> None:
    assert (declared(operation(1, *operations)) <= SMALL) is small


def test_a_registration_is_small_but_is_charged_extra_for_its_certificate() -> None:
    assert 2 * declared(operation(1, *register().message.operations)) < declared(register()) <= SESSIONLESS_MAX


def test_only_work_or_results_beyond_the_declared_cost_are_a_surplus() -> None:
    assert surplus(1000, work=900, result_bytes=10) == 0
    assert surplus(1000, work=1500, result_bytes=10) == 500
    assert surplus(1000, work=0, result_bytes=1_000_000) >= SMALL


def test_the_pause_after_a_relay_grows_with_the_cost_up_to_a_timeout() -> None:
    assert 2 * pace_ns(SMALL // 2, TIMEOUT_NS) == pace_ns(SMALL, TIMEOUT_NS) < TIMEOUT_NS
    assert pace_ns(100 * SMALL, TIMEOUT_NS) == TIMEOUT_NS


def test_a_relay_without_a_session_costs_more_because_keys_can_be_made_up(expected: ExpectedCosts) -> None:
    made_up, known = (expected.estimate(operation(1, client=client), 0) for client in (bytes(32), ALICE))
    assert 2 * known.cost < made_up.cost <= SMALL


def test_an_expensive_request_raises_the_estimate_only_for_its_own_tenant(expected: ExpectedCosts) -> None:
    expected.note("alice", SMALL, 0)
    assert [is_small(expected, client, 1) for client in (ALICE, BOB, bytes(32))] == [False, True, True]


def test_a_high_cost_estimate_expires_with_time_not_with_cheap_requests(expected: ExpectedCosts) -> None:
    expected.note("alice", 8 * SMALL, 0)
    for now_ns in range(0, 3 * TIMEOUT_NS, SECOND // 10):
        expected.note("alice", 100, now_ns)
    assert not is_small(expected, ALICE, 3 * TIMEOUT_NS)
    assert is_small(expected, ALICE, 5 * TIMEOUT_NS)


def test_only_the_first_in_a_series_of_expensive_requests_is_flagged(expected: ExpectedCosts) -> None:
    found = [(SMALL - 1, 0), (SMALL, 0), (8 * SMALL, TIMEOUT_NS), (SMALL, 10 * TIMEOUT_NS)]
    assert [expected.note("alice", cost, now_ns) for cost, now_ns in found] == [False, True, False, True]


def test_activity_by_other_tenants_does_not_lower_a_backdated_estimate(expected: ExpectedCosts) -> None:
    """A backup relies on this, so that its estimate is never lower than the primary's."""
    expected.note("alice", SMALL, 0)
    expired_ns = next(at_ns for at_ns in range(0, 99 * SECOND, SECOND // 10) if is_small(expected, ALICE, at_ns))
    expected.note("bob", 1, expired_ns + TIMEOUT_NS // 4)
    assert not is_small(expected, ALICE, expired_ns - TIMEOUT_NS // 4)


def test_tenants_that_left_after_an_expensive_request_are_forgotten(expected: ExpectedCosts) -> None:
    for tenant in range(1000):
        expected.note(str(tenant), SMALL, tenant * TIMEOUT_NS)
    assert len(expected._until_ns) < 20
