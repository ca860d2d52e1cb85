"""Keep-alives do not wait for each other, and a revocation leaves no key."""

import pytest

from bft import kv
from bft.gateways.etcd import leases
from bft.gateways.etcd.errors import PERMISSION_DENIED
from bft.gateways.etcd.leases import LeaseService
from bft.gateways.etcd.messages import Empty, LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, refusal, turns
from tests.unit.gateways.etcd.streams import Stream, running


def lease_with_keys(cluster, count):
    """Grant lease 1, and attach keys so long that one operation can remove only a few hundred."""
    cluster.execute(kv.encode_lease_grant(1, 600))
    keys = [b"%04d" % number + bytes(3900) for number in range(count)]
    for first in range(0, count, 50):
        cluster.execute(kv.encode_txn([], [kv.Put(key, b"", lease=1) for key in keys[first : first + 50]]))
    return keys


async def test_keep_alives_on_one_stream_are_pipelined_and_answered_in_order():
    cluster, stream = HarnessCluster(), Stream()
    for lease in range(1, 20):
        cluster.execute(kv.encode_lease_grant(lease, 100 + lease))
        stream.requests.put_nowait(LeaseRequest(ID=lease))
    stream.requests.put_nowait(LeaseRequest(ID=404))
    stream.requests.put_nowait(None)
    cluster.delay(30)  # the first request is the last to arrive
    async with gateway_on(cluster) as gateway:
        await LeaseService(gateway).keep_alive(stream.asked(), stream.send)
    assert cluster.operations[-1] == kv.encode_lease_keep_alive(1)
    answers = [(answer.ID, answer.TTL) for answer in await stream.rest()]
    assert answers == [*((lease, 100 + lease) for lease in range(1, 20)), (404, 0)]


async def test_keep_alives_in_flight_are_bounded_when_the_client_stops_reading(monkeypatch):
    monkeypatch.setattr(leases, "_RENEWALS_MAX", 5)
    cluster, stream = HarnessCluster(), Stream()
    stream.is_reading.clear()
    for _ in range(50):
        stream.requests.put_nowait(LeaseRequest(ID=1))
    async with gateway_on(cluster) as gateway, running(LeaseService(gateway).keep_alive(stream.asked(), stream.send)):
        await turns()
        assert len(cluster.operations) < 10


@pytest.mark.parametrize("count", [500, 1000], ids=["the replicas remove the rest", "the gateway asks again"])
async def test_revoking_a_lease_deletes_all_its_keys_before_returning(count):
    cluster = HarnessCluster()
    lease_with_keys(cluster, count)
    before = cluster.status().revision
    async with gateway_on(cluster) as gateway:
        answer = await LeaseService(gateway).revoke(LeaseRequest(ID=1))
    assert (cluster.status().keys, cluster.status().expiring) == (0, 0)
    assert answer.header.revision == cluster.status().revision > before + 1


async def test_the_keys_of_a_lease_are_listed_across_multiple_pages():
    cluster = HarnessCluster()
    keys = lease_with_keys(cluster, 300)
    async with gateway_on(cluster) as gateway:
        assert (await LeaseService(gateway).time_to_live(LeaseTimeToLiveRequest(ID=1, keys=True))).keys == keys


async def test_leases_are_listed_in_expiry_order_across_multiple_pages():
    cluster, granted = HarnessCluster(), [*range(-600, 0), *range(600, 0, -1)]
    for ttl, lease in enumerate(granted, 600):
        cluster.execute(kv.encode_lease_grant(lease, ttl))
    async with gateway_on(cluster) as gateway:
        assert [lease.ID for lease in (await LeaseService(gateway).leases(Empty())).leases] == granted


async def test_only_the_tenant_that_created_a_lease_can_revoke_it():
    cluster = HarnessCluster()
    north, south = cluster.tenant("north", b"n/"), cluster.tenant("south", b"s/")
    async with gateway_on(north) as own, gateway_on(south) as other:
        lease = (await LeaseService(own).grant(LeaseGrantRequest(TTL=600))).ID
        north.put(b"n/1", lease=lease)
        assert await refusal(LeaseService(other).revoke(LeaseRequest(ID=lease))) is PERMISSION_DENIED
        await LeaseService(own).revoke(LeaseRequest(ID=lease))
    assert cluster.status().keys == 0
