"""No tenant makes another tenant's operation count as more work, and expired keys are removed under any load."""

from collections.abc import Callable, Sequence

import pytest

from bft import kv
from bft.governance.access_control import encode_access_command
from bft.kv.table import EXPIRE_MAX
from bft.service.results import Ok, decode_result
from tests.unit.kv.kv_client import Client

BACKLOG = 3 * EXPIRE_MAX


def batch(client: Client, operations: Sequence[bytes], name: str = "ada") -> int:
    """Execute a batch of one request, all of which has to succeed; return the work that the request is charged."""
    client.seq += 1
    client.state.pass_time(seq=client.seq, time_ns=client.time_ns)
    results, work = client.state.apply_all(
        operations, client=bytes(32), client_name=name, seq=client.seq, time_ns=client.time_ns, budget=1 << 40
    )
    assert [type(decode_result(result)) for result in results] == [Ok] * len(operations)
    return work


def expiring(client: Client) -> int:
    """Ask without a batch, which would remove expired keys."""
    answer = client.query(kv.encode_status())
    assert isinstance(answer, Ok)
    return kv.decode_status(answer.value).expiring


def with_ttl(count: int, value: bytes = b"", prefix: bytes = b"m") -> list[bytes]:
    return [kv.encode_put(prefix + b"%04d" % i, value, 1) for i in range(count)]


def with_lease(count: int, lease: int) -> list[bytes]:
    puts = [kv.encode_put(b"m%d.%d" % (lease, i), b"", lease=lease) for i in range(count - 1)]
    return [kv.encode_lease_grant(lease, 1), *puts]


def leases(count: int, first: int) -> list[bytes]:
    return [kv.encode_lease_grant(first + i, 1) for i in range(count)]


HOSTILE = {
    "lets keys expire": with_ttl(BACKLOG),
    "lets large values expire": with_ttl(EXPIRE_MAX) + with_ttl(20, bytes(100_000), b"n"),
    "lets leases expire": leases(BACKLOG, 100),
    "lets a lease with many keys expire": with_lease(BACKLOG, 100),
    "fills the history with large events": [kv.encode_put(b"m", bytes(4000))] * 200,
}
ORDINARY = {
    "plain puts": [kv.encode_put(b"a%d" % i, b"v") for i in range(200)],
    "puts with a ttl": with_ttl(20, prefix=b"a"),
    "a lock": [kv.encode_lease_grant(8, 5), kv.encode_txn([kv.Compare.absent(b"a")], [kv.Put(b"a", b"", lease=8)])],
    "a get, a range, a delete": [kv.encode_get(b"a0"), kv.encode_range(b"a", b"b"), kv.encode_delete(b"a0")],
    "a renewal": [kv.encode_lease_keep_alive(7)],
}


@pytest.mark.parametrize("ordinary", ORDINARY)
@pytest.mark.parametrize("hostile", HOSTILE)
def test_a_request_counts_as_the_same_work_whatever_another_tenant_did(hostile, ordinary):
    def work(before: list[bytes]) -> int:
        client = Client(history_revisions=100)
        client.state.change_rights(
            encode_access_command("set-quota", b"", 1 << 30, None), client_name="admin", is_administrator=True
        )
        client.grant(7, 60)
        client.put(b"a0", lease=7)
        batch(client, before, "mallory")
        client.pass_time(2)
        return batch(client, ORDINARY[ordinary])

    assert work(HOSTILE[hostile]) == work([])


def test_plain_puts_are_executed_together_while_expired_keys_are_left(monkeypatch):
    client = Client()
    batch(client, with_ttl(BACKLOG), "mallory")
    client.pass_time(2)
    monkeypatch.setattr(kv.KeyValue, "apply", None)
    batch(client, ORDINARY["plain puts"])


LOADS: dict[str, Callable[[int], list[bytes]]] = {
    "keys with a ttl": lambda turn: with_ttl(BACKLOG, prefix=b"%d" % turn),
    "leases": lambda turn: leases(BACKLOG, 1 + turn * BACKLOG),
    "keys of a lease": lambda turn: with_lease(BACKLOG, 1 + turn),
    "transactions": lambda turn: [
        kv.encode_txn([], [kv.Put(b"%d.%d.%d" % (turn, n, i), b"", 1) for i in range(64)]) for n in range(BACKLOG // 64)
    ],
}


@pytest.mark.parametrize("load", LOADS)
def test_removal_keeps_up_with_batches_that_add_more_than_a_batch_removes(load):
    client = Client()
    sizes = set()
    for turn in range(3):
        batch(client, LOADS[load](turn))
        sizes.add(client.state.store_bytes)
        client.pass_time(2)
    assert len(sizes) == 1


def test_an_operation_removes_only_as_many_expired_keys_as_the_operation_adds():
    client = Client()
    batch(client, with_ttl(BACKLOG), "mallory")
    client.pass_time(2)
    batch(client, [*with_ttl(3, prefix=b"a") * 2, kv.encode_put(b"b", b""), kv.encode_get(b"b")])
    assert expiring(client) == BACKLOG - EXPIRE_MAX


def test_an_operation_copies_no_large_expired_value_into_the_history():
    client = Client()
    batch(client, with_ttl(EXPIRE_MAX) + with_ttl(1, bytes(100_000), b"n") + with_ttl(1, b"small", b"o"), "mallory")
    client.pass_time(2)
    batch(client, with_ttl(2, prefix=b"a"))
    large, small = [event for event in client.events(1, b"n", previous=True) if event.kind == kv.EventKind.EXPIRE]
    assert large.previous is None
    assert small.previous is not None


def test_an_operation_too_large_to_remove_the_keys_of_an_expired_lease_leaves_the_lease():
    """Otherwise the keys would stay for ever, and come back with the next lease of that number."""
    client = Client()
    batch(client, with_lease(EXPIRE_MAX + 9, 7), "mallory")
    client.pass_time(2)
    client.put(b"a", bytes(kv.VALUE_BYTES_MAX), ttl=9)
    client.grant(7, 5)
    assert client.range(b"m").items == ()


def test_a_name_at_its_limit_gets_a_lease_in_the_first_batch_after_its_leases_expired():
    client = Client(leases_per_name=2)
    batch(client, leases(2, 1))
    client.pass_time(2)
    batch(client, leases(2, 3))
