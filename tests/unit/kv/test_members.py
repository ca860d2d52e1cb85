"""A member's clients share one tenant's limits in the key-value service, but each keeps its own rights."""

import pytest

from bft import kv
from bft.kv import history_writer
from bft.kv.history import read_record
from bft.kv.records import LOG, UNCOUNTED
from bft.protocol.contract.results import NotOk, Ok
from bft.protocol.rules.prices import SMALL
from tests.unit.kv.kv_client import EXPIRED_A_BATCH, Client

HISTORY_BYTES = 100_000
NORTH = [f"north/{number:02}" for number in range(40)]
SOUTH = "south/ada"


def key_of(name: str) -> bytes:
    return name.encode() + b"/key"


@pytest.fixture
def client() -> Client:
    """Each client may use only the keys that begin with its name."""
    client = Client(history_bytes=HISTORY_BYTES, leases_per_tenant=3)
    client.admit(**{name: name.encode() for name in (*NORTH, SOUTH)})
    client.name = SOUTH
    return client


def history_bytes(client: Client) -> int:
    return sum(len(key) + len(value) for key, value in client.records().items() if key.startswith(UNCOUNTED))


def test_all_clients_of_a_member_share_one_lease_limit(client):
    results = [client.batch([kv.encode_lease_grant(1 + at, 60)], name)[0][0] for at, name in enumerate(NORTH)]
    assert set(results[3:]) == {NotOk("too_many_leases", "north/ has 3 leases, and the limit is 3: revoke some")}
    assert client.state.reads.nearly_full == [("north/", "leases", 3, 3)]
    client.grant(100, 60)


def test_revoking_a_lease_frees_capacity_for_other_clients_of_the_member(client):
    client.work([kv.encode_lease_grant(lease, 60) for lease in (1, 2, 3)] + [kv.encode_lease_revoke(1)], NORTH[0])
    client.work([kv.encode_lease_grant(4, 60)], NORTH[1])


def test_a_lease_belongs_to_its_client_rather_than_the_whole_member(client):
    client.work([kv.encode_lease_grant(7, 60)], NORTH[0])
    client.name = NORTH[1]
    for operation in (kv.encode_lease_keep_alive(7), kv.encode_put(key_of(NORTH[1]), b"", lease=7)):
        assert client.code(operation) == "permission_denied"


def test_the_expiry_backlog_of_one_member_does_not_delay_another_member(client):
    for name in NORTH:
        client.work([kv.encode_put(key_of(name) + b"%d" % i, b"", 1) for i in range(EXPIRED_A_BATCH // 16)], name)
    client.put(key_of(SOUTH), ttl=2)
    client.pass_time(3)
    assert client.get(key_of(SOUTH)) is None


def test_adding_an_expiring_key_removes_an_expired_key_of_the_same_member(client):
    client.work([kv.encode_put(key_of(NORTH[0]) + b"%d" % i, b"", 1) for i in range(EXPIRED_A_BATCH + 1)], NORTH[0])
    client.pass_time(2)
    client.work([kv.encode_put(key_of(NORTH[1]), b"", 1)], NORTH[1])
    assert kv.decode_status(client.answer(kv.encode_status())).expiring == 1


@pytest.mark.parametrize("end", ["delete", "ttl", "lease"])
def test_all_clients_of_a_member_share_one_history_limit(client, end):
    client.put(key_of(SOUTH))
    for lease, name in enumerate(NORTH, start=1):
        key, value = key_of(name), bytes(HISTORY_BYTES // 4)
        operations = {
            "delete": [kv.encode_put(key, value), kv.encode_delete(key)],
            "ttl": [kv.encode_put(key, value, 1)],
            "lease": [kv.encode_lease_grant(lease, 1), kv.encode_put(key, value, lease=lease)],
        }
        client.work(operations[end], name)
        client.pass_time(lease % 2)  # the keys of several names expire together
    client.wait(5)
    assert history_bytes(client) <= HISTORY_BYTES
    assert len(client.events(1, key_of(SOUTH), key_of(SOUTH) + b"\0")) == 1


@pytest.mark.parametrize("with_lease", [False, True], ids=["ttl", "lease"])
def test_an_expiry_is_logged_under_the_client_that_wrote_the_key(client, with_lease):
    for lease, name in enumerate(NORTH[:2], start=1):
        if with_lease:
            client.work([kv.encode_lease_grant(lease, 1), kv.encode_put(key_of(name), b"", lease=lease)], name)
        else:
            client.work([kv.encode_put(key_of(name), b"", 1)], name)
    client.wait(60)
    log = [read_record(record) for place, record in client.records().items() if place.startswith(LOG)]
    logged = [(part.name, key) for _, parts in log for part in parts for key, _, _ in part.events]
    assert sorted(logged) == [(name, key_of(name)) for name in NORTH[:2] for _event in ("put", "expire")]


def test_a_full_history_blocks_all_clients_of_that_member_only(client, monkeypatch):
    monkeypatch.setattr(history_writer, "HISTORY_OVERSHOOT_BYTES_MAX", 0)
    monkeypatch.setattr(history_writer, "HISTORY_EXCESS_WORK", -1)  # removal does not keep up
    client.work([kv.encode_txn([], [kv.Put(key_of(NORTH[0]), bytes(2 * HISTORY_BYTES))])] * 2, NORTH[0])
    results = [client.batch([kv.encode_put(key_of(name), b"")], name)[0][0] for name in (NORTH[1], SOUTH)]
    assert [getattr(result, "code", "") for result in results] == ["history_full", ""]


def test_compactions_share_one_record_per_member_and_do_not_affect_other_members(client):
    """Trimming the history reads all compaction records, so one record per client could stall expiry for everyone."""
    first = client.put(key_of(SOUTH))
    revisions = [client.put(key_of(SOUTH)) for _ in NORTH]
    before = len(client.records())
    for name, revision in zip(NORTH, revisions, strict=True):
        client.work([kv.encode_compact(revision)], name)
    assert len(client.records()) == before + 1
    assert client.range(key_of(SOUTH), key_of(SOUTH) + b"\0", revision=first).items


@pytest.mark.parametrize("taken", [1, 2, 255, 1024])
def test_squatting_on_predicted_lease_ids_does_not_make_grants_expensive(taken):
    def granted_after(numbers: range) -> tuple[int, int]:
        client = Client()
        client.work([kv.encode_lease_grant(number, 60) for number in numbers], NORTH[0])
        (result,), work = client.batch([kv.encode_lease_new(60)], SOUTH)
        assert isinstance(result, Ok)
        return kv.decode_lease_new(result.value).lease, work

    disk_estimate, _ = granted_after(range(1, 1 + taken))
    lease, work = granted_after(range(disk_estimate, disk_estimate + taken))
    assert lease == disk_estimate + taken
    assert work < SMALL // 2


def test_the_service_does_not_reassign_the_id_of_a_revoked_lease(client):
    """Otherwise the first holder would renew the second holder's lease, and believe that a lock is still held."""
    first = kv.decode_lease_new(client.value(kv.encode_lease_new(60))).lease
    (_, second), _ = client.batch([kv.encode_lease_revoke(first), kv.encode_lease_new(60)])
    assert kv.decode_lease_new(second.value).lease != first


def test_imported_leases_count_towards_the_lease_limit_of_the_member():
    client = Client(leases_per_tenant=1)
    imported = kv.encode_import(9, [], [(7, 60)], holder=NORTH[0])
    client.work([kv.encode_import_begin(9), imported, kv.encode_import_end(9)])
    client.name = NORTH[1]
    assert client.code(kv.encode_lease_grant(8, 60)) == "too_many_leases"
