"""A lease belongs to the client that created it, and each tenant has its own limit on leases."""

import pytest

from bft import kv
from bft.service.results import NotOk, Ok
from tests.unit.governance.consortium import Cluster, code
from tests.unit.governance.rights import with_rights
from tests.unit.kv.kv_client import Client

LOCK, FOREIGN = b"order/lock", b"orders/x"  # `owner` may write the first key, `neighbour` both
RENEW, REVOKE = kv.encode_lease_keep_alive(7), kv.encode_lease_revoke(7)
ATTACH = kv.encode_put(FOREIGN, b"", lease=7)


@pytest.fixture
def cluster() -> Cluster:
    """`owner` holds a lock with lease 7, among keys that `neighbour` may write too."""
    cluster = with_rights(kv.KeyValue)
    cluster.change_policy(("grant", "neighbour", "clerk"))
    assert code(cluster.call("owner", kv.encode_lease_grant(7, 60), kv.encode_put(LOCK, b"", lease=7))) == ""
    return cluster


@pytest.mark.parametrize("name", ["neighbour", "admin"])
def test_no_other_name_attaches_a_key_to_a_lease(cluster, name):
    for attach in (
        ATTACH,
        kv.encode_put(b"order/shared", b"", lease=7),
        kv.encode_txn([], [kv.Put(FOREIGN, b"", lease=7)]),
        kv.encode_txn([kv.Compare.exists(FOREIGN)], [], [kv.Delete(LOCK), kv.Put(FOREIGN, b"", lease=7)]),
        kv.encode_txn([], [kv.Txn([], [kv.Put(FOREIGN, b"", lease=7)])]),
    ):
        assert cluster.call(name, attach) == NotOk("permission_denied", f"lease 7 does not belong to {name}")
    assert [code(cluster.call("owner", operation)) for operation in (RENEW, REVOKE)] == ["", ""]


@pytest.mark.parametrize("operation", [RENEW, REVOKE], ids=["renew", "revoke"])
def test_another_name_renews_or_revokes_a_lease_only_with_the_right_to_write_everything(cluster, operation):
    assert code(cluster.call("neighbour", operation)) == "permission_denied"
    assert code(cluster.call("admin", operation)) == ""


def test_a_lease_that_an_administrator_renewed_stays_with_its_holder(cluster):
    assert code(cluster.call("admin", RENEW)) == ""
    assert code(cluster.call("owner", RENEW)) == ""


def test_a_holder_does_not_renew_the_lease_of_a_name_that_took_the_number_afterwards(cluster):
    """Otherwise the first holder would believe that the lock is still held."""
    assert code(cluster.call("admin", REVOKE)) == ""
    assert code(cluster.call("neighbour", kv.encode_lease_grant(7, 60), kv.encode_put(LOCK, b"", lease=7))) == ""
    assert code(cluster.call("owner", RENEW)) == "permission_denied"


def test_a_key_that_another_name_attached_while_access_control_was_disabled_does_not_block_the_holder(cluster):
    cluster.change_policy(removed=[("access-control",)])
    assert code(cluster.call("neighbour", ATTACH)) == ""
    cluster.change_policy(("access-control",))
    for operation in (RENEW, kv.encode_put(b"order/2", b"", lease=7), REVOKE):
        assert code(cluster.call("owner", operation)) == ""


def test_a_holder_that_lost_the_right_to_a_key_neither_keeps_nor_removes_the_key_through_the_lease(cluster):
    cluster.change_policy(("grant", "owner", "other"), removed=[("grant", "owner", "clerk")])
    for operation in (RENEW, REVOKE):
        assert code(cluster.call("owner", operation)) == "permission_denied"


def test_the_clients_of_a_name_have_so_many_leases_and_get_another_when_one_is_revoked_or_over():
    client = Client(leases_per_tenant=3)
    for lease, ttl in ((1, 100), (2, 100), (3, 5)):
        client.grant(lease, ttl)
    refused = client.call(kv.encode_lease_grant(4, 5))
    assert refused == NotOk("too_many_leases", "ada has 3 leases, and the limit is 3: revoke some")
    assert client.code(kv.encode_lease_status(4)) == "no_lease"
    client.value(kv.encode_lease_keep_alive(1))
    client.revoke(2)
    client.grant(4, 100)
    assert client.code(kv.encode_lease_grant(5, 5)) == "too_many_leases"
    client.pass_time(6)
    client.grant(5, 100)
    assert client.code(kv.encode_lease_grant(6, 5)) == "too_many_leases"


def test_the_leases_of_one_name_take_no_place_from_another():
    client = Client(leases_per_tenant=1)
    client.grant(1, 100)
    for name, lease in (("bob", 2), ("bob", 3)):
        client.name = name
        result = client.call(kv.encode_lease_grant(lease, 100))
        assert isinstance(result, Ok) == (lease == 2)
    client.revoke(1)  # ada's lease
    assert client.code(kv.encode_lease_grant(3, 100)) == "too_many_leases"


def test_operators_see_whose_leases_are_half_used_up():
    client = Client(leases_per_tenant=3)
    client.grant(1, 100)
    assert client.state.reads.nearly_full == []
    client.grant(2, 100)
    assert client.state.reads.nearly_full == [("ada", "leases", 2, 3)]
