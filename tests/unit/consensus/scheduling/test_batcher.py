"""Which requests the primary puts into its next batch."""

from typing import Any

import pytest

from bft.consensus.scheduling.batcher import Batcher
from bft.consensus.scheduling.request_pool import RequestPool
from bft.protocol.cost import ExpectedCosts, declared
from bft.protocol.messages import Authenticated, Request
from bft.protocol.parameters import MS, SECOND, Parameters
from bft.protocol.rules.prices import SMALL
from tests.helpers.consensus.requests import operation

TIMEOUT_NS = 2 * SECOND


def request(name: str, size: int = 1) -> Authenticated[Request]:
    """``a1`` is request 1 of tenant a."""
    return operation(int(name[1:]), bytes(size), client=name[0].encode() * 32)


class Primary:
    """A batcher with its dependencies. Requests are identified by names such as ``a1``."""

    def __init__(self, **overrides: Any) -> None:
        self.pool, self.throttled = RequestPool(), set[str]()
        self.expected = ExpectedCosts(TIMEOUT_NS, lambda message: chr(message.client[0]))
        self.batcher = Batcher(Parameters(n=4, **overrides), self.pool, self.throttled, self.expected)

    def ask(self, names: str, *, size: int = 1) -> None:
        for name in names.split():
            self.pool.add(request(name, size), name[0], 0)
            self.batcher.on_request(request(name, size))

    def relay(self, name: str, *, by: int = 1, size: int = 1, now_ns: int = 0) -> bool:
        return self.batcher.on_relay(by, request(name, size), now_ns)

    def take(self, bytes_max: int = 1 << 20, *, now_ns: int = 0) -> str:
        taken = [each.message for each, _, _ in self.batcher.take(bytes_max, now_ns)]
        return " ".join(f"{chr(each.client[0])}{each.number}" for each in taken)

    def execute(self, names: str, *, left_out: str = "") -> None:
        done = [request(name).message.id for name in names.split()]
        for request_id in done:
            self.pool.remove(request_id)
        self.batcher.on_executed(done, done + [request(name).message.id for name in left_out.split()])


@pytest.fixture
def primary() -> Primary:
    return Primary()


# --- turns and limits


def test_requests_of_different_tenants_are_proposed_in_turn(primary: Primary) -> None:
    primary.ask("a1 a2 a3 b1 b2 c1")
    assert primary.take() == "a1 b1 c1 a2 b2 a3"


def test_the_round_robin_over_tenants_continues_across_batches() -> None:
    primary = Primary(batch_requests_max=2)
    primary.ask("a1 a2 b1 b2 c1 c2")
    assert [primary.take() for _ in range(4)] == ["a1 b1", "c1 a2", "b2 c2", ""]


def test_a_request_that_did_not_fit_goes_first_in_the_next_batch(primary: Primary) -> None:
    primary.ask("a1 a2")
    primary.ask("b1", size=5000)
    assert [primary.take(1000) for _ in range(3)] == ["a1", "b1", "a2"]


def test_a_batch_is_filled_to_at_most_half_the_cost_limit() -> None:
    primary = Primary(batch_cost_max=41 * declared(request("a1")))
    primary.ask(" ".join(f"a{number}" for number in range(1, 30)))
    assert len(primary.take().split()) == 20


def test_a_batch_holds_several_small_requests_however_low_the_cost_limit_is() -> None:
    """With one request in each batch, a correct primary could not keep up with the relays."""
    primary = Primary(batch_cost_max=1)
    primary.ask("a1 a2 a3")
    assert primary.take() == "a1 a2 a3"


def test_a_throttled_tenant_waits_without_blocking_others(primary: Primary) -> None:
    primary.throttled.add("a")
    primary.ask("a1 b1")
    assert primary.batcher.ready_count(0) == 1
    assert primary.take() == "b1"
    primary.throttled.clear()
    assert primary.take() == "a1"


# --- relays


def test_relays_are_proposed_before_queued_requests_with_small_relays_first(primary: Primary) -> None:
    primary.ask("a1 b1 b2")
    primary.relay("c1", size=70_000)
    primary.relay("b2")
    primary.relay("d1", now_ns=TIMEOUT_NS)
    assert primary.take(now_ns=TIMEOUT_NS) == "b2 d1 c1 a1 b1"


def test_a_burst_of_relays_from_one_backup_does_not_delay_other_backups(primary: Primary) -> None:
    for number in range(20):
        primary.relay(f"a{number}", by=3)
    primary.relay("b1", by=1)
    assert primary.take().startswith("a0 b1")


def test_a_relay_is_proposed_even_if_its_tenant_is_throttled(primary: Primary) -> None:
    primary.throttled.add("a")
    primary.ask("a1 a2")
    primary.relay("a1")
    assert primary.take() == "a1"


def test_a_request_received_from_several_senders_is_proposed_once(primary: Primary) -> None:
    assert [primary.relay("a1", by=backup) for backup in (1, 2, 1)] == [True, True, False]
    assert primary.take() == "a1"
    primary.ask("a1")
    primary.relay("a1", by=3)
    assert primary.take() == ""


def test_only_one_of_two_relays_with_the_same_id_is_proposed(primary: Primary) -> None:
    assert primary.relay("a1", by=1, size=1)
    assert primary.relay("a1", by=2, size=2)
    assert primary.take() == "a1"
    primary.execute("a1")
    assert (len(primary.batcher), primary.take()) == (0, "")


def test_each_backup_has_its_own_relay_budget_that_refills_over_time(primary: Primary) -> None:
    taken = [primary.relay(f"a{number}", by=3, size=60_000) for number in range(100)]
    assert 12 < sum(taken) < 60
    assert primary.relay("b1", by=1)
    assert not primary.relay("b2", by=3)
    assert primary.relay("b2", by=3, now_ns=TIMEOUT_NS // 10)


def test_small_relays_are_dropped_once_their_tenant_proves_expensive(primary: Primary) -> None:
    """The backups stop those timers. Relays that are still in transit must not use up the budget for large requests."""
    primary.relay("a1")
    primary.relay("b1")
    primary.expected.note("a", 8 * SMALL, 0)
    primary.batcher.on_expensive("a", 0)
    assert not any(primary.relay(f"a{number}", now_ns=MS) for number in range(2, 10))
    assert primary.relay("c1", size=70_000, now_ns=MS)
    assert primary.take() == "b1 c1"
    assert primary.relay("a1", now_ns=TIMEOUT_NS // 4)


def test_the_longest_wait_is_measured_from_the_oldest_unexecuted_relay(primary: Primary) -> None:
    primary.relay("a1", now_ns=1)
    primary.relay("a2", now_ns=5)
    primary.take()
    assert primary.batcher.longest_wait_ns(10) == 9
    primary.execute("a1")
    assert primary.batcher.longest_wait_ns(10) == 5


# --- after execution


def test_requests_postponed_during_execution_are_proposed_again_before_newer_ones(primary: Primary) -> None:
    primary.relay("b1")
    primary.ask("a1 a2")
    assert primary.take() == "b1 a1 a2"
    primary.ask("a3")
    primary.execute("a1", left_out="b1 a2")
    assert primary.take() == "b1 a2 a3"


def test_a_request_reproposed_by_a_new_view_is_not_batched_again(primary: Primary) -> None:
    primary.ask("a1 a2")
    primary.batcher.on_proposed([request("a1").message.id, request("b1").message.id])
    primary.relay("b1")
    assert primary.take() == "a2"


def test_expensive_tenants_share_a_single_batch_in_flight(primary: Primary) -> None:
    """A small request then waits for only one such batch."""
    for tenant in "ab":
        primary.expected.note(tenant, SMALL, 0)
    primary.ask("a1")
    assert primary.take() == "a1"
    primary.ask("a2 c1")
    primary.relay("b1")
    assert primary.take() == "c1"
    primary.execute("a1")
    assert primary.take() == "b1 a2"


@pytest.mark.parametrize("throttled", [set(), {"a"}])
def test_a_request_that_is_both_queued_and_relayed_counts_once(throttled: set[str]):
    primary = Primary()
    primary.throttled.update(throttled)
    primary.ask("a1")
    primary.relay("a1")
    assert primary.batcher.ready_count(0) == 1


# --- tenants whose requests each fill a batch


def after_expensive_requests(tenants: str) -> Primary:
    primary = Primary()
    for _ in range(10):
        primary.expected.speed.on_executed(100 * SMALL)
        primary.expected.speed.on_measured(300 * MS)
    for tenant in tenants:
        primary.expected.note(tenant, 100 * SMALL, 0)
        primary.expected.note_batch([(tenant, 100 * SMALL)])
    return primary


def test_slow_execution_does_not_divide_the_relays_among_several_batches() -> None:
    primary = after_expensive_requests("abc")
    for backup, name in enumerate(["a1", "b1", "c1"], start=1):
        assert primary.relay(name, by=backup)
    primary.ask("d1")
    assert primary.take() == "a1 b1 c1"


@pytest.mark.parametrize(("waited_ns", "batch"), [(0, "a1"), (TIMEOUT_NS, "a1 b1 c1")])
def test_expensive_tenants_that_have_waited_for_a_timeout_are_tried_in_one_batch(waited_ns: int, batch: str) -> None:
    primary = after_expensive_requests("abc")
    primary.ask("a1 b1 c1")
    assert primary.take(now_ns=waited_ns) == batch
