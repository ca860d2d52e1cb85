"""How calls are grouped into bundles."""

import math

import pytest

from bft.client.protocol.bundler import OPERATION_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES, Bundler, PendingCall
from bft.protocol.messages import RequestKind
from tests.unit.client.world import Waiter


def bundler_of(*sizes: int, operations_max: int = 100, payload: int = 1000) -> tuple[Bundler, list[PendingCall]]:
    bundler = Bundler(operations_max=operations_max, bundle_bytes_max=payload + REQUEST_OVERHEAD_BYTES)
    calls = [PendingCall(bytes(size), 10.0 + at, Waiter()) for at, size in enumerate(sizes)]
    for call in calls:
        bundler.queue.add(call)
    return bundler, calls


def test_a_bundle_holds_the_oldest_calls_up_to_the_operation_limit():
    bundler, calls = bundler_of(1, 1, 1, operations_max=2)
    assert (bundler.take(0), bundler.take(0), bundler.take(0)) == (calls[:2], calls[2:], [])


def test_interleaved_writes_and_ordered_reads_are_grouped_into_two_bundles():
    bundler, calls = bundler_of(*[1] * 6)
    for call in calls[1::2]:
        call.kind = RequestKind.QUERY
    assert (bundler.take(0), bundler.take(0), bundler.take(0)) == (calls[::2], calls[1::2], [])


def test_a_bundle_holds_calls_up_to_the_byte_limit():
    size = 500 - OPERATION_OVERHEAD_BYTES
    bundler, calls = bundler_of(size, size, 0)
    assert (bundler.take(0), bundler.take(0)) == (calls[:2], calls[2:])


def test_bundles_shrink_after_a_partial_execution_and_then_grow_again():
    """Otherwise a thousand expensive operations would be sent again for every few that execute."""
    bundler, calls = bundler_of(*[0] * 300, operations_max=100)
    bundler.on_executed(bundler.take(0), 30)
    bundles = []
    while bundle := bundler.take(0):
        bundles.append(bundle)
        bundler.on_executed(bundle, len(bundle))
    assert [len(bundle) for bundle in bundles] == [30, 31, 33, 37, 45, 61, 33]
    assert [call for bundle in bundles for call in bundle] == calls[30:]


@pytest.mark.parametrize("fitting", [1, 3, 27])
def test_few_calls_are_sent_twice_however_few_fit_into_a_request(fitting: int):
    bundler, calls = bundler_of(*[0] * 1000)
    copies = 0
    while bundle := bundler.take(0):
        copies += len(bundle)
        bundler.on_executed(bundle, min(fitting, len(bundle)))
    assert copies < 1.7 * len(calls)


def test_requeued_calls_still_respect_the_operation_limit():
    """A receipt shows the whole bundle, so a client may allow one operation to keep the other operations secret."""
    bundler, calls = bundler_of(1, 1, operations_max=1)
    bundler.on_executed(bundler.take(0), 0)
    assert bundler.take(0) == calls[:1]


def test_a_call_exceeding_the_bundle_size_is_sent_alone():
    bundler, calls = bundler_of(1, 5000, 1)
    assert [bundler.take(0) for _ in calls] == [[call] for call in calls]


def test_a_cancelled_call_is_never_bundled():
    bundler, calls = bundler_of(1, 1)
    waiter = calls[0].waiter = Waiter()
    waiter.cancelled = True
    assert bundler.take(0) == calls[1:]
    bundler.queue.add(calls[0])
    assert bundler.take(0) == []


def test_expired_calls_are_removed_and_the_rest_stay_queued():
    bundler, calls = bundler_of(1, 1, 1)
    assert list(bundler.queue.expired(9.0)) == []
    assert list(bundler.queue.expired(11.0)) == calls[:2]
    assert bundler.queue.earliest_deadline == calls[2].deadline
    assert bundler.take(0) == calls[2:]
    assert bundler.queue.earliest_deadline == math.inf


def test_a_few_large_cancelled_calls_do_not_pile_up():
    bundler, calls = bundler_of(1)
    waiter = Waiter()
    waiter.cancelled = True
    for _ in range(100):
        bundler.queue.add(PendingCall(bytes(1 << 20), 1e9, waiter))
    assert len(bundler.queue) < 20
    assert bundler.take(0) == calls


def test_many_cancelled_calls_are_purged_before_their_deadline():
    """This happens during an outage, when callers have shorter timeouts than the client."""
    bundler, calls = bundler_of(1)
    for _ in range(5000):
        waiter = Waiter()
        waiter.cancelled = True
        bundler.queue.add(PendingCall(b"", 1e9, waiter))
    assert len(bundler.queue) < 2000
    assert bundler.take(0) == calls
