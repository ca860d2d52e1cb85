"""A tenant with expensive requests cannot deprive the others of their share of a replica's time."""

import pytest

from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.fair_share import QUIET_NS, THROTTLE_MAX_NS, FairShare

LIGHT = (1, 1)


def time_shares(*tenants: tuple[int, int]) -> list[float]:
    """Return each tenant's share of ten seconds. Each batch contains one request from every eligible tenant.

    A tenant is given as (cost of a request, pause between a reply and the next request), in milliseconds.
    """
    shares, now_ns = FairShare(), SECOND
    ready_ns, used_ns = [SECOND] * len(tenants), [0] * len(tenants)
    while now_ns < 11 * SECOND:
        free_ns = [max(at_ns, shares.throttled_until_ns(str(tenant))) for tenant, at_ns in enumerate(ready_ns)]
        now_ns = max(now_ns, min(free_ns))
        batch = [tenant for tenant, at_ns in enumerate(free_ns) if at_ns <= now_ns]
        now_ns += sum(tenants[tenant][0] for tenant in batch) * MS
        for tenant in batch:
            cost_ms, pause_ms = tenants[tenant]
            shares.charge(str(tenant), cost_ms * MS, now_ns=now_ns)
            used_ns[tenant] += cost_ms * MS
            ready_ns[tenant] = now_ns + pause_ms * MS
        shares.next_turn(now_ns)
    return [each_ns / (now_ns - SECOND) for each_ns in used_ns]


@pytest.mark.parametrize("others", [1, 10])
@pytest.mark.parametrize("cost_ms", [5, 20, 100])
def test_a_light_tenant_keeps_much_of_its_share_despite_expensive_tenants(others: int, cost_ms: int):
    beside_its_like = time_shares(LIGHT, *[LIGHT] * others)[0]
    assert time_shares(LIGHT, *[(cost_ms, 0)] * others)[0] > 0.4 * beside_its_like


def test_a_throttled_tenant_is_not_starved():
    assert time_shares(LIGHT, (20, 0))[1] > 0.05


@pytest.mark.parametrize("cost_ms", [1, 50])
def test_two_equally_expensive_tenants_each_get_about_half_the_time(cost_ms: int):
    first, second = time_shares((cost_ms, 0), (cost_ms, 0))
    assert min(first, second) > 0.4


def test_a_lone_tenant_is_never_throttled():
    assert time_shares((500, 0)) == [1]


def test_a_busy_tenant_keeps_most_of_the_time_when_others_are_mostly_idle():
    """A client that loads large values is not held up by one that sends two requests per second."""
    assert time_shares((1, 500), (20, 0))[1] > 0.6


def test_throttling_ends_soon_after_the_other_tenants_go_idle():
    shares = FairShare()
    shares.charge("light", MS, now_ns=SECOND)
    for _ in range(100):
        shares.charge("heavy", 10 * MS, now_ns=SECOND)
        shares.next_turn(SECOND)
    assert SECOND < shares.throttled_until_ns("heavy") < SECOND + 10 * QUIET_NS


def test_a_tenant_waiting_behind_a_long_request_still_counts_as_active():
    """Otherwise a request that blocks the others for a second would make its tenant look like the only active one."""
    assert time_shares(LIGHT, (1000, 0))[0] > 0.4 * time_shares(LIGHT, LIGHT)[0]


def test_throttling_lasts_while_a_request_of_the_lighter_tenant_is_pending():
    waiting = ["light"]
    shares = FairShare(waiting)
    shares.charge("light", MS, now_ns=SECOND)
    shares.charge("heavy", 200 * MS, now_ns=SECOND)
    until_ns = shares.throttled_until_ns("heavy")
    waiting.clear()
    assert shares.throttled_until_ns("heavy") < until_ns


def test_a_tenant_is_not_throttled_because_others_watch_its_writes():
    shares = FairShare()
    for now_ns in range(SECOND, 2 * SECOND, 100 * MS):
        shares.charge("watching", MS, now_ns=now_ns, asked=False)
        shares.charge("writing", 50 * MS, now_ns=now_ns)
        assert shares.throttled_until_ns("writing") <= now_ns


def test_throttling_never_exceeds_the_maximum_duration():
    shares = FairShare()
    shares.charge("light", MS, now_ns=SECOND)
    for _ in range(100):
        shares.charge("heavy", 10 * SECOND, now_ns=SECOND)
    assert SECOND < shares.throttled_until_ns("heavy") <= SECOND + THROTTLE_MAX_NS


def test_a_replica_is_contended_only_while_several_tenants_are_served():
    shares = FairShare()
    contended = []
    for tenants in ("a", "ab", "a", "a"):
        for tenant in tenants:
            shares.charge(tenant, MS, now_ns=SECOND)
        shares.next_turn(SECOND)
        contended.append(shares.is_contended)
    assert (contended[0], contended[1], contended[3]) == (False, True, False)
