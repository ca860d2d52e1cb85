"""A lease belongs to the client that created it, and each tenant has its own limit on leases."""

import pytest

from bft import kv
from bft.protocol.contract.results import NotOk, Ok
from tests.helpers.execution.consortium import GovernedCluster, code
from tests.unit.governance.rights import with_rights
from tests.unit.kv.kv_client import Client

LOCK, FOREIGN = b"order/lock", b"orders/x"  # `owner` may write the first key, `neighbour` both
RENEW, REVOKE = kv.encode_lease_keep_alive(7), kv.encode_lease_revoke(7)
ATTACH = kv.encode_put(FOREIGN, b"", lease=7)


@pytest.fixture
def cluster() -> GovernedCluster:
    """`owner` holds a lock with lease 7, among keys that `neighbour` may write too."""
    cluster = with_rights(kv.KeyValue)
    cluster.change_policy(("grant", "neighbour", "clerk"))
    assert code(cluster.call("owner", kv.encode_lease_grant(7, 60), kv.encode_put(LOCK, b"", lease=7))) == ""
    return cluster


@pytest.mark.parametrize("name", ["neighbour", "admin"])
def test_only_the_holder_can_attach_a_key_to_a_lease(cluster, name):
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
def test_renewing_or_revoking_a_foreign_lease_requires_full_write_permission(cluster, operation):
    assert code(cluster.call("neighbour", operation)) == "permission_denied"
    assert code(cluster.call("admin", operation)) == ""


def test_a_lease_that_an_administrator_renewed_stays_with_its_holder(cluster):
    assert code(cluster.call("admin", RENEW)) == ""
    assert code(cluster.call("owner", RENEW)) == ""


def test_a_former_holder_cannot_renew_a_lease_whose_id_was_reused(cluster):
    """Otherwise the first holder would believe that the lock is still held."""
    assert code(cluster.call("admin", REVOKE)) == ""
    assert code(cluster.call("neighbour", kv.encode_lease_grant(7, 60), kv.encode_put(LOCK, b"", lease=7))) == ""
    assert code(cluster.call("owner", RENEW)) == "permission_denied"


def test_a_foreign_key_in_a_lease_does_not_block_the_holder(cluster):
    cluster.change_policy(removed=[("access-control",)])
    assert code(cluster.call("neighbour", ATTACH)) == ""
    cluster.change_policy(("access-control",))
    for operation in (RENEW, kv.encode_put(b"order/2", b"", lease=7), REVOKE):
        assert code(cluster.call("owner", operation)) == ""


def test_renewing_or_revoking_a_lease_requires_permission_on_its_keys(cluster):
    cluster.change_policy(("grant", "owner", "other"), removed=[("grant", "owner", "clerk")])
    for operation in (RENEW, REVOKE):
        assert code(cluster.call("owner", operation)) == "permission_denied"


def test_revoked_and_expired_leases_no_longer_count_towards_the_lease_limit():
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


def test_each_tenant_has_its_own_lease_limit():
    client = Client(leases_per_tenant=1)
    client.grant(1, 100)
    for name, lease in (("bob", 2), ("bob", 3)):
        client.name = name
        result = client.call(kv.encode_lease_grant(lease, 100))
        assert isinstance(result, Ok) == (lease == 2)
    client.revoke(1)  # ada's lease
    assert client.code(kv.encode_lease_grant(3, 100)) == "too_many_leases"


def test_a_tenant_above_half_of_its_lease_limit_is_reported():
    client = Client(leases_per_tenant=3)
    client.grant(1, 100)
    assert client.state.reads.nearly_full == []
    client.grant(2, 100)
    assert client.state.reads.nearly_full == [("ada", "leases", 2, 3)]
