"""Which requests a backup relays and runs timers for. The primary has no way to move their deadlines."""

from collections.abc import Callable
from typing import Any

import pytest

from bft.consensus.effects import Send
from bft.consensus.events import Throttled
from bft.protocol.messages import EARLY_OPERATIONS_MAX, Authenticated, Batch, Request
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import register
from tests.helpers.consensus.stage import Stage, left, sent
from tests.unit.consensus.tenants import EXPENSIVE, TENANT_COUNT, ask, key_of, request_of, with_tenants

Requests = list[Authenticated[Request]]
TIMEOUT_NS = 2 * SECOND
STRANGER = 200  # a tenant without a session


@pytest.fixture
def backup() -> Stage:
    return with_tenants(1)


def order(backup: Stage, *requests: Authenticated[Request]) -> list[Any]:
    return backup.order(backup.replica.last_executed + 1, *requests)


def relays(happened: list[Any], request: Authenticated[Request]) -> int:
    return sent(happened, Request).count(request.message)


# --- deadlines

# Each function maps a step (from 1) to the requests that hostile clients send and those that a faulty primary orders.
_ORDERS: dict[str, Callable[[int], tuple[Requests, Requests]]] = {
    "nothing": lambda _: ([], []),
    "later requests of the tenant": lambda step: ([request_of(0, step + 1)],) * 2,
    "timed requests of other tenants": lambda step: ([request_of(step, 1)],) * 2,
    "expensive requests of other tenants": lambda step: ([request_of(step, 1, result=1_000_000)],) * 2,
    "large requests of other tenants": lambda step: ([request_of(step, 1, size=900_000)],) * 2,
    "made-up keys": lambda step: ([], [request_of(STRANGER + step, 1, size=600_000)]),
    "full batches": lambda step: ([], [request_of(STRANGER + step, number) for number in range(256)]),
}


@pytest.mark.parametrize("orders", _ORDERS)
def test_the_primary_cannot_extend_the_deadline_of_a_small_request(backup: Stage, orders: str) -> None:
    ask(backup, request_of(0, 1))
    for step in range(1, 5):
        backup.wait(TIMEOUT_NS // 4 - 1)
        asked, ordered = _ORDERS[orders](step)
        ask(backup, *asked)
        if ordered:
            order(backup, *ordered)
            assert backup.replica.last_executed == step + 1
    assert left(backup.effects) == []
    assert left(backup.wait(4)) == [1]


def test_a_primary_cannot_postpone_a_timeout_with_made_up_requests(
    backup: Stage,
) -> None:
    """This attack once made every put take 92 s: each fake request in turn became the oldest, with a long timeout."""
    made_up = [request_of(STRANGER, number, size=600_000) for number in range(1, 9)]
    for request in made_up:
        backup.receive(0, request)
    ask(backup, request_of(0, 1))
    backup.wait(TIMEOUT_NS - 100 * MS)
    order(backup, made_up[0])
    assert left(backup.wait(100 * MS)) == [1]


def test_a_proposal_does_not_stop_the_timer(backup: Stage) -> None:
    """A faulty primary may send the proposal to too few backups."""
    ask(backup, request_of(0, 1))
    backup.receive(0, backup.proposal(seq=2, batch=Batch(backup.now.wall_ns, (request_of(0, 1),))))
    happened = backup.wait(TIMEOUT_NS)
    assert left(happened) == [1]
    assert sent(happened, Request) == []


def test_a_request_seen_only_in_a_large_batch_has_no_timer(backup: Stage) -> None:
    requests = tuple(request_of(0, number) for number in range(1, EARLY_OPERATIONS_MAX + 2))
    backup.receive(0, backup.proposal(seq=2, batch=Batch(backup.now.wall_ns, requests)))
    assert left(backup.wait(3 * TIMEOUT_NS)) == []


def test_replaying_an_old_expensive_request_does_not_extend_later_deadlines(backup: Stage) -> None:
    """Otherwise a faulty primary could keep replaying the old request to gain time for the tenant's new ones."""
    old = request_of(0, 1, result=EXPENSIVE)
    order(backup, old)
    backup.wait(5 * TIMEOUT_NS)
    order(backup, old)
    ask(backup, request_of(0, 2))
    assert left(backup.wait(TIMEOUT_NS)) == [1]


def test_throttling_a_tenant_does_not_extend_its_request_deadline(backup: Stage) -> None:
    backup.step(Throttled(frozenset({"client-00000000"})))
    ask(backup, request_of(0, 1))
    assert left(backup.wait(TIMEOUT_NS)) == [1]


@pytest.mark.parametrize("large", ["long", "expensive"])
def test_a_large_request_has_a_longer_but_finite_deadline(backup: Stage, large: str) -> None:
    order(backup, request_of(0, 1, result=EXPENSIVE if large == "expensive" else 0))
    ask(backup, request_of(0, 2, size=900_000 if large == "long" else 4))
    assert left(backup.wait(TIMEOUT_NS * 5 // 4)) == []
    assert left(backup.wait(2 * TIMEOUT_NS)) == [1]


def test_requests_are_timed_one_by_one_once_their_tenant_proves_expensive(backup: Stage) -> None:
    """The requests looked small, but no primary could execute them all within one timeout."""
    requests = [request_of(0, number, result=EXPENSIVE) for number in range(1, 9)]
    assert len(sent(ask(backup, *requests) + backup.wait(TIMEOUT_NS // 8), Request)) == 8
    happened = order(backup, requests[0]) + backup.wait(TIMEOUT_NS)
    assert {each.number for each in sent(happened, Request)} == {2}
    assert left(happened) == []


# --- relays


def test_a_small_request_is_relayed_to_the_primary_immediately(backup: Stage) -> None:
    assert [(e.to, e.message) for e in ask(backup, request_of(0, 1)) if isinstance(e, Send)] == [(0, request_of(0, 1))]


@pytest.mark.parametrize("size", [4, 60_000, 900_000])
def test_a_small_request_is_relayed_within_a_quarter_timeout_despite_floods(backup: Stage, size: int) -> None:
    ask(backup, *[request_of(tenant, number, size=size) for tenant in range(1, 11) for number in range(1, 5)])
    backup.wait(100 * MS)
    assert relays(ask(backup, request_of(0, 1)) + backup.wait(TIMEOUT_NS // 4), request_of(0, 1))


def test_requests_from_one_tenant_are_relayed_in_order_at_a_limited_rate(backup: Stage) -> None:
    """Otherwise a flooded primary on a slow network would receive almost nothing but relays."""
    happened = ask(backup, *[request_of(0, number) for number in range(1, 101)]) + backup.wait(400 * MS)
    numbers = [each.number for each in sent(happened, Request)]
    assert numbers == list(range(1, len(numbers) + 1))
    assert 10 < len(numbers) < 50


def test_a_lone_tenant_gets_the_whole_budget_while_the_primary_keeps_up(backup: Stage) -> None:
    """This is all the throughput that remains under a primary that proposes nothing but relays."""
    for number in range(1, 6):
        request = request_of(0, number)
        assert relays(ask(backup, request), request) == 1
        backup.order(backup.replica.last_executed + 1, request)
        backup.wait(7 * MS)


def test_a_relay_that_may_have_been_lost_is_repeated_a_few_times(backup: Stage) -> None:
    """Otherwise a relay lost in the network or in a restart would make the backup suspect a correct primary."""
    happened = ask(backup, request_of(0, 1)) + backup.wait(TIMEOUT_NS - 100 * MS)
    assert relays(happened, request_of(0, 1)) == 4


def test_a_relay_that_may_have_been_lost_is_repeated_under_load(backup: Stage) -> None:
    ask(backup, request_of(0, 1))
    happened: list[Any] = []
    for number in range(1, 18):
        happened += order(backup, request_of(1, number)) + backup.wait(100 * MS)
    assert relays(happened, request_of(0, 1))


def test_a_request_received_during_a_view_change_reaches_the_new_primary(backup: Stage) -> None:
    """Otherwise a client could make the backups suspect every new primary by sending only to them."""
    first = Batch(backup.now.wall_ns, tuple(register(client=key_of(tenant)) for tenant in range(TENANT_COUNT)))
    prepared = (backup.prepared(view=0, seq=1, digest=first.digest),)
    changes = [backup.view_change(replica, view=2, prepared=prepared) for replica in (0, 2, 3)]
    ask(backup, request_of(1, 1))
    for change in changes[:2]:
        backup.receive(change.message.replica, change)
    assert sent(ask(backup, request_of(0, 1)), Request) == []
    happened = backup.receive(2, backup.new_view(2, changes))
    assert Send(2, request_of(0, 1)) in happened
    assert Send(2, request_of(1, 1)) in happened


def test_a_long_request_is_relayed_only_if_it_is_not_proposed_soon(backup: Stage) -> None:
    """The client's own copy may still be on its way to the primary."""
    request = request_of(0, 1, size=900_000)
    assert not relays(ask(backup, request) + backup.wait(TIMEOUT_NS // 2), request)
    assert relays(backup.wait(TIMEOUT_NS // 2), request) == 1


def test_large_requests_are_timed_one_at_a_time_in_arrival_order(backup: Stage) -> None:
    """No number of clients can depose the primary by sending large requests only to the backups."""
    requests = [request_of(tenant, number, size=900_000) for number in (1, 2) for tenant in (0, 1)]
    for index, request in enumerate(requests):
        ask(backup, *requests[index:])
        happened = backup.wait(2 * TIMEOUT_NS)
        assert set(sent(happened, Request)) == {request.message}
        order(backup, request)
    assert left(backup.effects) == []
