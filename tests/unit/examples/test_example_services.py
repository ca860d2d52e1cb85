"""The worked examples of docs/coding/examples.md do what that page says."""

import pytest
from counter import Counter
from locks import Guarded, Locks

from bft.service import ApplicationError
from bft.testing import ServiceHarness, check_determinism


def refusal(harness: ServiceHarness, operation: bytes, *, client: str = "alice") -> str:
    """Return the code of the error that the operation raises."""
    with pytest.raises(ApplicationError) as caught:
        harness.call(operation, client=client)
    return caught.value.code


def test_each_named_counter_keeps_its_own_total() -> None:
    counter = ServiceHarness(Counter()).service(Counter)
    assert [counter.add("a", 2), counter.add("a", 40), counter.add("b"), counter.total("a")] == [2, 42, 1, 42]


def test_a_held_lock_cannot_be_acquired_by_another_client() -> None:
    harness = ServiceHarness(Locks())
    assert harness.call(b"acquire disk 10") == b"1"
    assert refusal(harness, b"acquire disk 10", client="bob") == "held"


def test_an_expired_lock_is_reacquired_with_a_higher_fencing_token() -> None:
    harness = ServiceHarness(Locks())
    first = harness.call(b"acquire disk 10")
    harness.wait(11, timers=False)
    second = harness.call(b"acquire disk 10", client="bob")
    assert int(second) > int(first)


def test_a_holder_that_lost_its_lock_can_neither_renew_nor_release_it() -> None:
    harness = ServiceHarness(Locks())
    token = harness.call(b"acquire disk 10")
    harness.wait(11, timers=False)
    assert refusal(harness, b"renew disk %s 10" % token) == "lost"
    harness.call(b"acquire disk 10", client="bob")
    assert refusal(harness, b"release disk %s" % token) == "lost"


def test_a_renewed_lock_is_held_longer_under_the_same_token() -> None:
    harness = ServiceHarness(Locks())
    token = harness.call(b"acquire disk 10")
    harness.wait(9, timers=False)
    assert harness.call(b"renew disk %s 10" % token) == token
    harness.wait(9, timers=False)
    assert harness.call(b"holder disk") == token


def test_a_guarded_resource_rejects_a_stale_fencing_token() -> None:
    harness = ServiceHarness(Locks())
    disk = Guarded()
    old = harness.call(b"acquire disk 10")
    harness.wait(11, timers=False)
    new = harness.call(b"acquire disk 10", client="bob")
    disk.write("bob was here", int(new))
    with pytest.raises(PermissionError):
        disk.write("alice woke up", int(old))
    assert disk.content == "bob was here"


@pytest.mark.parametrize(
    ("service", "operations"),
    [
        (Counter, [Counter.add.encode("a"), Counter.add.encode("a", -4), b"three"]),
        (Locks, [b"acquire a 5", b"acquire a 5", b"acquire b 1", b"release a 1", b"holder a", b"acquire a 7"]),
    ],
)
def test_every_example_is_deterministic(service: type, operations: list[bytes]) -> None:
    assert len(check_determinism(service, operations)) == 32
