"""The clients of one certified name have so many leases, and no name takes a place from another."""

from bft import kv
from bft.service.results import Error, Ok
from tests.unit.kv.kv_client import Client


def test_the_clients_of_a_name_have_so_many_leases_and_get_another_when_one_is_revoked_or_over():
    client = Client(leases_per_name=3)
    for lease, ttl in ((1, 100), (2, 100), (3, 5)):
        client.grant(lease, ttl)
    refused = client.call(kv.encode_lease_grant(4, 5))
    assert refused == Error("too_many_leases", "ada has 3 leases, and may have 3: revoke some")
    assert client.code(kv.encode_lease_status(4)) == "no_lease"
    client.value(kv.encode_lease_keep_alive(1))
    client.revoke(2)
    client.grant(4, 100)
    assert client.code(kv.encode_lease_grant(5, 5)) == "too_many_leases"
    client.pass_time(6)
    client.grant(5, 100)
    assert client.code(kv.encode_lease_grant(6, 5)) == "too_many_leases"


def test_the_leases_of_one_name_take_no_place_from_another():
    client = Client(leases_per_name=1)
    client.grant(1, 100)
    for name, lease in (("bob", 2), ("bob", 3)):
        client.name = name
        result = client.call(kv.encode_lease_grant(lease, 100))
        assert isinstance(result, Ok) == (lease == 2)
    client.revoke(1)  # of ada
    assert client.code(kv.encode_lease_grant(3, 100)) == "too_many_leases"


def test_operators_see_whose_leases_are_half_used_up():
    client = Client(leases_per_name=3)
    client.grant(1, 100)
    assert client.state.nearly_full == []
    client.grant(2, 100)
    assert client.state.nearly_full == [("ada", "leases", 2, 3)]
