"""The queue of requests that came from clients."""

import pytest

from bft.consensus.scheduling.request_pool import ENTRY_BYTES, RequestPool
from tests.helpers.consensus.requests import operation


@pytest.fixture
def pool() -> RequestPool:
    """A pool with requests 1 to 3 from alice and 4 from bob. Each request's number is also its arrival time."""
    pool = RequestPool()
    for number, tenant in enumerate(["alice", "alice", "alice", "bob"], start=1):
        pool.add(operation(number), tenant, number)
    return pool


def queued(pool: RequestPool) -> dict[str, list[int]]:
    return {tenant: [each.request.message.number for each in queue.values()] for tenant, queue in pool.queues.items()}


def test_each_tenant_has_a_queue_in_order_of_arrival(pool: RequestPool) -> None:
    assert queued(pool) == {"alice": [1, 2, 3], "bob": [4]}
    assert pool.head("alice").request == operation(1)


def test_a_request_is_charged_for_its_memory_with_a_fixed_minimum(pool: RequestPool) -> None:
    large = operation(5, bytes(100_000))
    pool.add(large, "bob", 5)
    assert pool.bytes_of["alice"] == 3 * ENTRY_BYTES
    assert pool.bytes_of["bob"] > ENTRY_BYTES + len(large.payload) + len(large.message.operations[0])
    assert pool.bytes == pool.bytes_of.total()


def test_a_request_that_left_its_queue_still_counts_against_its_tenant(pool: RequestPool) -> None:
    pool.dequeue(pool.head("bob"))
    assert "bob" not in pool.queues
    assert (len(pool), pool.bytes_of["bob"]) == (4, ENTRY_BYTES)


def test_requeued_requests_return_to_the_front_in_order(pool: RequestPool) -> None:
    for _ in range(2):
        pool.dequeue(pool.head("alice"))
    pool.put_back([operation(number).message.id for number in (1, 2, 99)])
    assert queued(pool)["alice"] == [1, 2, 3]


def test_removed_requests_leave_nothing_behind(pool: RequestPool) -> None:
    pool.dequeue(pool.head("alice"))
    for number in (1, 2, 3, 4, 4):
        pool.remove(operation(number).message.id)
    assert (len(pool), pool.bytes, dict(pool.bytes_of), queued(pool)) == (0, 0, {}, {})


def test_the_wait_of_a_tenant_is_measured_from_its_oldest_pending_request(pool: RequestPool) -> None:
    oldest = pool.head("alice")
    pool.dequeue(oldest)
    assert pool.waits_ns(10) == {"alice": 9, "bob": 6}
    pool.put_back([oldest.id])
    assert pool.waits_ns(10)["alice"] == 9
    pool.remove(oldest.id)
    assert pool.waits_ns(10)["alice"] == 8
