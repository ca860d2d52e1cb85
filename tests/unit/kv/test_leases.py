"""The keys of a lease expire together, never early, and with bounded work."""

import pytest

from bft import kv
from bft.kv import EventKind
from bft.kv.records import HEAD
from bft.protocol.contract.results import NotOk
from bft.protocol.rules.limits import TTL_NS_MAX
from tests.unit.kv.kv_client import EXPIRED_A_BATCH, SECOND, Client


@pytest.fixture
def client() -> Client:
    """A client that holds lease 7, with a TTL of ten seconds."""
    client = Client()
    client.grant(7, 10)
    return client


def keys(client: Client) -> list[bytes]:
    return [key for key, _ in client.range().items]


def test_leased_keys_are_deleted_together_when_the_lease_expires(client):
    for key in (b"a", b"b"):
        client.put(key, lease=7)
    client.put(b"c")
    client.pass_time(9.9)
    entry = client.get(b"a")
    assert entry is not None
    assert (entry.lease, entry.expires_ns) == (7, None)
    client.pass_time(0.2)
    assert keys(client) == [b"c"]
    assert client.get(b"a") is None
    removed = client.events()[3:]
    assert [(event.kind, event.key) for event in removed] == [(EventKind.EXPIRE, b"a"), (EventKind.EXPIRE, b"b")]
    assert len({event.revision for event in removed}) == 1


def test_a_keep_alive_resets_a_lease_to_its_full_ttl(client):
    client.put(b"a", lease=7)
    for _ in range(4):
        client.pass_time(7)
        assert kv.decode_lease_keep_alive(client.value(kv.encode_lease_keep_alive(7))).ttl == 10
    assert client.get(b"a") is not None
    client.pass_time(11)
    assert client.get(b"a") is None


def test_revoking_a_lease_deletes_its_keys_in_one_revision(client):
    for key in (b"a", b"b", b"c"):
        client.put(key, lease=7)
    client.put(b"b", b"lasts")
    revoked = client.revoke(7)
    assert (revoked.deleted, revoked.more) == (2, False)
    assert keys(client) == [b"b"]
    assert [event.key for event in client.events(revoked.revision)] == [b"a", b"c"]


def test_the_latest_write_determines_the_lease_or_ttl_of_a_key(client):
    client.grant(8, 30)
    for key in (b"a", b"b", b"c"):
        client.put(key, lease=7)
    client.put(b"a", lease=8)
    client.put(b"b", ttl=30)
    client.put(b"c")
    client.put(b"d", ttl=1)
    last = client.put(b"d", lease=8)
    assert client.revoke(7) == kv.RevokeResult(0, last, more=False)
    assert keys(client) == [b"a", b"b", b"c", b"d"]
    assert client.revoke(8).deleted == 2
    assert keys(client) == [b"b", b"c"]


@pytest.mark.parametrize("number", [8, 9])
def test_operations_on_a_missing_or_expired_lease_are_refused(client, number):
    client.grant(9, 1)
    client.pass_time(2)
    for operation in (
        kv.encode_put(b"k", b"v", lease=number),
        kv.encode_txn([], [kv.Put(b"k", b"v", lease=number)]),
        kv.encode_lease_keep_alive(number),
        kv.encode_lease_revoke(number),
        kv.encode_lease_status(number),
    ):
        assert client.code(operation) == "no_lease"


def test_a_lease_id_can_be_reused_only_after_its_lease_ends(client):
    assert client.code(kv.encode_lease_grant(7, 5)) == "lease_exists"
    client.revoke(7)
    client.grant(7, 5)
    client.pass_time(6)
    client.grant(7, 5)


def test_lease_status_reports_the_remaining_time_and_the_keys(client):
    for number in range(5):
        client.put(b"%d" % number, lease=7)
    client.time_ns += 4 * SECOND
    status = kv.decode_lease_status(client.value(kv.encode_lease_status(7, b"", 3)))
    assert 5.9 < status.remaining < 6
    assert (status.ttl, status.keys, status.next) == (10, (b"0", b"1", b"2"), b"3")
    status = kv.decode_lease_status(client.value(kv.encode_lease_status(7, b"3", 3)))
    assert (status.keys, status.next) == ((b"3", b"4"), None)


def test_the_lease_list_is_paginated_and_omits_expired_leases(client):
    for number in (3, -kv.LEASE_MAX - 1, -1, kv.LEASE_MAX, 1):
        client.grant(number, 30)
    client.grant(5, 1)
    client.wait(3)
    first = kv.decode_leases(client.answer(kv.encode_leases(1, 2)))
    assert (first.leases, first.next) == ((1, 3), 7)
    rest = kv.decode_leases(client.value(kv.encode_leases(7)))
    assert (rest.leases, rest.next) == ((7, kv.LEASE_MAX, -kv.LEASE_MAX - 1, -1), None)


def test_the_keys_of_a_large_expired_lease_are_removed_incrementally(client):
    count = 4 * EXPIRED_A_BATCH + 1
    client.work([kv.encode_put(b"%04d" % number, b"", lease=7) for number in range(count)])
    last = client.put(b"x")
    client.pass_time(11)
    assert client.status().keys == count + 1 - EXPIRED_A_BATCH
    assert client.code(kv.encode_lease_keep_alive(7)) == "no_lease"
    assert client.code(kv.encode_lease_grant(7, 5)) == "lease_exists"  # otherwise the new lease would have old keys
    client.wait(0)
    assert keys(client) == [b"x"]
    assert client.status().expiring == 0
    assert len(client.events(last + 1)) == count


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_large_lease_is_revoked_immediately_and_its_keys_removed_incrementally(client, is_repeated):
    """The remaining keys are removed whether or not the client repeats the revocation."""
    count = 700
    client.work([kv.encode_put(b"%04d" % number + bytes(3990), b"", lease=7) for number in range(count)])
    last = client.put(b"x")
    revoked = client.revoke(7)
    assert revoked.more
    assert 100 < revoked.deleted < count
    assert kv.decode_status(client.answer(kv.encode_status())).keys == count + 1 - revoked.deleted
    assert client.query(kv.encode_lease_status(7)) == NotOk("no_lease", "lease 7 does not exist or has expired")
    if is_repeated:
        assert not client.revoke(7).more
    else:
        client.wait(0)
    assert kv.decode_status(client.answer(kv.encode_status())).expiring == 0
    assert keys(client) == [b"x"]
    assert len(client.events(last + 1)) == count


def test_leases_can_be_kept_alive_and_revoked_while_the_store_is_full(client):
    client.put(b"a", lease=7)
    client.limit_store(client.state.reads.store_bytes)
    assert client.code(kv.encode_lease_grant(8, 5)) == "no_space"
    client.value(kv.encode_lease_keep_alive(7))
    assert client.revoke(7).deleted == 1
    assert client.state.reads.store_bytes == 0


def test_invalid_lease_ids_and_ttls_are_rejected(client):
    for lease in (0, kv.LEASE_MAX + 1):
        assert client.code(kv.encode_lease_grant(lease, 5)) == "bad_operation"
    assert client.code(kv.encode_leases(kv.LEASE_MAX + 1)) == "bad_operation"
    with pytest.raises(ValueError, match="lease"):
        kv.encode_put(b"k", b"v", lease=kv.LEASE_MAX + 1)
    with pytest.raises(ValueError, match="a ttl, or a lease"):
        kv.encode_put(b"k", b"v", 5, 7)
    with pytest.raises(ValueError, match="ttl"):
        kv.encode_lease_grant(8, TTL_NS_MAX)


def test_revoked_and_expired_leases_leave_no_records_behind():
    client = Client(history_seconds=300)
    client.grant(7, 5)
    client.grant(8, 5)
    client.put(b"a", lease=7)
    client.revoke(7)
    client.wait(400)
    assert list(client.records()) == [HEAD]
