"""The etcd gateway in front of a cluster that cannot keep up."""

import asyncio
from unittest.mock import AsyncMock

import ngh2
import pytest

from bft import kv
from bft.errors import Timeout
from bft.gateways.etcd import leases, locks
from bft.gateways.etcd import messages as m
from bft.gateways.etcd.calls import timeout_in
from bft.gateways.etcd.errors import Refused
from bft.gateways.etcd.feeds import Feeds
from bft.gateways.etcd.kv import KVService
from bft.gateways.limits import Exhausted, Holdings, Limited
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, turns
from tests.helpers.etcd.served import framed, free_address, http2_client, serving

PUT = "/etcdserverpb.KV/Put"
BODY = framed(m.PutRequest(key=b"a"))


async def unsent(*_, **__):
    raise Timeout("the operation was not sent", ambiguous=False)


async def never(*_, **__):
    await asyncio.Future()


def test_a_grpc_timeout_is_converted_to_seconds_unless_it_is_invalid():
    texts = (b"2M", b"500m", b"", b"-1S", b"1.5S", b"9" * 5000 + b"H")
    assert [timeout_in({b"grpc-timeout": text}) for text in texts] == [120, 0.5, None, None, None, None]


async def test_the_sdk_gets_the_callers_deadline_and_no_expired_or_cancelled_call(monkeypatch):
    cluster = HarnessCluster()
    address = free_address()
    call = AsyncMock(side_effect=unsent)
    monkeypatch.setattr(cluster, "call", call)
    async with gateway_on(cluster) as gateway, serving(gateway, address), http2_client(address) as client:
        cancelled = client.post(PUT, BODY)
        request = client.session.data_to_send()
        client.session.reset_stream(cancelled)
        client.writer.write(request + client.session.data_to_send())
        for timeout, status in (("0n", b"4"), ("20S", b"14")):
            client.post(PUT, BODY, **{"grpc-timeout": timeout})
            assert (b"grpc-status", status) in (await client.next(ngh2.ResponseReceived)).headers
    (sent,) = call.call_args_list
    assert sent.kwargs["timeout"] <= 20


async def test_an_executed_transaction_is_not_reported_as_unsent_when_its_next_page_is(monkeypatch):
    cluster = HarnessCluster()
    for number in range(4):
        cluster.put(b"%d" % number, bytes(900_000))
    monkeypatch.setattr(cluster, "query", unsent)
    async with gateway_on(cluster) as gateway:
        with pytest.raises(Refused, match="was executed"):
            await KVService(gateway).delete_range(m.DeleteRangeRequest(key=b"0", range_end=b"9", prev_kv=True))


async def test_the_answer_to_any_call_shows_that_the_cluster_has_a_leader(monkeypatch):
    cluster = HarnessCluster()
    monkeypatch.setattr(cluster, "query", never)
    async with gateway_on(cluster) as gateway:
        for _ in range(2):
            probe = asyncio.create_task(gateway.probe())
            await turns()
            assert not probe.done()
            await gateway.call(kv.encode_put(b"a", b""))
            await probe


async def test_an_expired_lease_does_not_make_the_other_renewals_of_its_stream_wait_for_a_read(monkeypatch):
    cluster, send = HarnessCluster(), AsyncMock()
    cluster.execute(kv.encode_lease_grant(2, 10))
    monkeypatch.setattr(cluster, "query", never)
    monkeypatch.setattr(leases, "_REVISION_S", 0)

    async def requests():
        yield m.LeaseRequest(ID=1)
        yield m.LeaseRequest(ID=2)

    async with gateway_on(cluster) as gateway:
        await leases.LeaseService(gateway).keep_alive(requests(), send)
    assert [each.args[0].TTL for each in send.call_args_list] == [0, 10]


async def test_a_cancelled_lock_request_is_counted_until_its_key_is_deleted_after_the_overload(monkeypatch):
    cluster, account = HarnessCluster(), Holdings("a client", {Limited.CALL: 9, Limited.LOCK: 1})
    cluster.execute(kv.encode_lease_grant(1, 100))
    cluster.put(b"a/holder")
    monkeypatch.setattr(locks, "_RETRY_S", 0)

    async def lock():
        with account.hold(Limited.CALL):
            await service.lock(m.LockRequest(name=b"a", lease=1))

    async with gateway_on(cluster) as gateway:
        service = locks.LockService(gateway, Feeds(gateway), leases.LeaseService(gateway))
        waiting = asyncio.create_task(lock())
        await turns()
        with monkeypatch.context() as overload:
            overload.setattr(cluster, "call", unsent)
            waiting.cancel()
            await turns()
            with pytest.raises(Exhausted):
                await lock()
        await turns()
        assert kv.decode_get(await gateway.query(kv.encode_get(b"a/1"))) is None
        assert not account.counts[Limited.LOCK]
