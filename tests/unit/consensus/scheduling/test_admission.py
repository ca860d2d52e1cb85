"""How much a tenant may have in the pool, and how much a backup may relay."""

import random

import pytest

from bft.consensus.scheduling.admission import TENANTS, RelayBudget, make_capacity
from bft.consensus.scheduling.request_pool import ENTRY_BYTES, RequestPool, size_of
from bft.protocol.cost import Estimate
from bft.protocol.parameters import MS, SECOND, Parameters
from bft.protocol.rules.prices import SMALL
from tests.helpers.consensus.requests import operation

TIMEOUT_NS = 2 * SECOND
LIMITS = Parameters(n=4, pending_bytes_max=8 * ENTRY_BYTES, pending_bytes_per_tenant_max=6 * ENTRY_BYTES)
SMALLEST, LARGEST_SMALL, LARGE = (Estimate("alice", cost, 0) for cost in (SMALL // 14, SMALL, 2 * SMALL))


def offer(pool: RequestPool, tenant: str, count: int, *, size: int = 1) -> int:
    """Offer ``count`` requests from the tenant, and return how many the pool accepts."""
    taken = 0
    for number in range(len(held(pool, tenant)), len(held(pool, tenant)) + count):
        request = operation(number, bytes(size), client=tenant.encode().ljust(32))
        if make_capacity(pool, tenant, size_of(request), LIMITS):
            pool.add(request, tenant, 0)
            taken += 1
    return taken


def held(pool: RequestPool, tenant: str) -> list[int]:
    return [pending.request.message.number for pending in pool if pending.tenant == tenant]


def test_a_tenant_is_limited_to_its_quota_until_its_requests_are_removed() -> None:
    pool = RequestPool()
    assert offer(pool, "alice", 10) == 6
    for pending in pool:
        pool.remove(pending.id)
    assert offer(pool, "alice", 10) == 6


def test_requests_that_exceed_the_quota_of_a_tenant_are_admitted_one_at_a_time() -> None:
    assert offer(RequestPool(), "alice", 2, size=3 * ENTRY_BYTES) == 1


def test_a_full_pool_evicts_the_newest_requests_of_the_largest_tenant() -> None:
    pool = RequestPool()
    offer(pool, "alice", 6)
    assert offer(pool, "bob", 6) == 4
    assert held(pool, "alice") == [0, 1, 2, 3]


def test_eviction_picks_the_largest_tenant_by_bytes_not_by_request_count() -> None:
    pool = RequestPool()
    offer(pool, "alice", 1, size=4 * ENTRY_BYTES)
    offer(pool, "bob", 3)
    assert offer(pool, "carol", 1) == 1
    assert (held(pool, "alice"), held(pool, "bob")) == ([], [0, 1, 2])


def test_a_dequeued_request_is_never_evicted() -> None:
    pool = RequestPool()
    offer(pool, "alice", 6)
    for pending in pool:
        pool.dequeue(pending)
    assert offer(pool, "bob", 6) == 2
    assert len(held(pool, "alice")) == 6


def granted(budget: RelayBudget, estimate: Estimate, *, timeouts: int) -> int:
    """Return how many relays the budget allows to a backup that relays as fast as it can."""
    count = 0
    for now_ns in range(0, timeouts * TIMEOUT_NS, 10 * MS):
        while budget.allowed_from_ns(estimate) <= now_ns and count < 10_000:
            budget.charge(estimate, now_ns)
            count += 1
    return count


def test_the_primary_allows_slightly_more_relays_than_a_correct_backup_sends() -> None:
    own, at_primary = (
        granted(RelayBudget(TIMEOUT_NS, at_primary=at), LARGEST_SMALL, timeouts=20) for at in (False, True)
    )
    assert 20 * 2 * TENANTS <= own < at_primary < 1.5 * own


def test_large_relays_do_not_use_up_the_budget_for_small_relays() -> None:
    budget = RelayBudget(TIMEOUT_NS, at_primary=True)
    assert granted(budget, LARGE, timeouts=1) < 10
    assert budget.allowed_from_ns(LARGEST_SMALL) <= 0


def test_an_idle_backup_saves_up_no_more_than_one_burst() -> None:
    budget, now_ns = RelayBudget(TIMEOUT_NS, at_primary=True), 1000 * TIMEOUT_NS
    for _ in range(5 * TENANTS):
        budget.charge(LARGEST_SMALL, now_ns)
    assert budget.allowed_from_ns(LARGEST_SMALL) > now_ns


@pytest.mark.parametrize("seed", range(5))
def test_the_primary_accepts_every_relay_sent_within_budget_despite_varying_delays(seed: int) -> None:
    draw = random.Random(seed)
    own, at_primary = RelayBudget(TIMEOUT_NS, at_primary=False), RelayBudget(TIMEOUT_NS, at_primary=True)
    kinds = draw.choice([[SMALLEST, LARGEST_SMALL], [LARGE], [SMALLEST, LARGEST_SMALL, LARGE]])
    sent_ns = arrived_ns = 0
    for _ in range(2000):
        estimate = draw.choice(kinds)
        sent_ns = max(sent_ns + (TIMEOUT_NS if draw.random() < 0.01 else 0), own.allowed_from_ns(estimate))
        own.charge(estimate, sent_ns)
        arrived_ns = max(arrived_ns, sent_ns + (TIMEOUT_NS // 2 if draw.random() < 0.05 else 0))
        assert at_primary.allowed_from_ns(estimate) <= arrived_ns
        at_primary.charge(estimate, arrived_ns)
