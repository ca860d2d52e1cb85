"""Reads and writes through gateways: the cluster decides."""

import asyncio

import pytest

from bft import kv
from bft.etcd.errors import COMPACTED, Refused
from bft.etcd.kv import KVService
from bft.etcd.messages import (
    CompactionRequest,
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    SortTarget,
    TxnRequest,
)
from tests.unit.etcd.cluster import HarnessCluster, gateway_on


def put(key, value=b"", **options):
    return RequestOp(request_put=PutRequest(key=key, value=value, **options))


def get(key, **options):
    return RequestOp(request_range=RangeRequest(key=key, **options))


async def test_a_read_shows_what_another_gateway_wrote():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        for number in range(20):
            value = b"%d" % number
            written = await KVService(one).put(PutRequest(key=b"a", value=value))
            found = await KVService(other).range(RangeRequest(key=b"a"))
            assert [pair.value for pair in found.kvs] == [value]
            assert found.header.revision == found.kvs[0].mod_revision == written.header.revision


async def test_a_read_waits_for_events_that_are_late():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        cluster.is_silent = True
        await KVService(gateway).put(PutRequest(key=b"a", value=b"1"))
        reads = [
            asyncio.create_task(KVService(gateway).range(RangeRequest(key=b"a", serializable=s))) for s in (True, False)
        ]
        for _ in range(20):
            await asyncio.sleep(0)
        assert not any(read.done() for read in reads)

        cluster.is_silent = False
        cluster.tell()
        assert [[pair.value for pair in found.kvs] for found in await asyncio.gather(*reads)] == [[b"1"], [b"1"]]


async def test_transactions_of_two_gateways_lose_no_update():
    cluster = HarnessCluster()

    async def count(gateway, times):
        for _ in range(times):
            while True:
                found = (await KVService(gateway).range(RangeRequest(key=b"n"))).kvs
                value, revision = (int(found[0].value), found[0].mod_revision) if found else (0, 0)
                compare = Compare(key=b"n", target=CompareTarget.MOD, mod_revision=revision)
                txn = TxnRequest(compare=[compare], success=[put(b"n", b"%d" % (value + 1))])
                if (await KVService(gateway).txn(txn)).succeeded:
                    break

    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        await asyncio.gather(count(one, 20), count(one, 20), count(other, 20))
        assert (await KVService(other).range(RangeRequest(key=b"n"))).kvs[0].value == b"60"


async def test_a_condition_on_a_range_sees_a_key_that_comes_at_the_same_time():
    """Each puts its key if there is none yet: only one of them may."""
    cluster = HarnessCluster()
    none = Compare(key=b"lock/", range_end=b"lock0", target=CompareTarget.CREATE, create_revision=0)
    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        cluster.is_silent = True  # neither mirror hears of the other's key
        txns = [TxnRequest(compare=[none], success=[put(b"lock/%d" % number)]) for number in range(2)]
        calls = [asyncio.create_task(KVService(g).txn(txn)) for g, txn in zip((one, other), txns, strict=True)]
        for _ in range(20):
            await asyncio.sleep(0)
        cluster.is_silent = False
        cluster.tell()
        assert sorted(answer.succeeded for answer in await asyncio.gather(*calls)) == [False, True]


async def test_a_refusal_depends_on_the_store_and_not_on_a_stale_mirror():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        cluster.harness.call(kv.encode_put(b"a", b"1"))  # the mirror has not heard of it yet
        call = asyncio.create_task(KVService(gateway).put(PutRequest(key=b"a", ignore_value=True, prev_kv=True)))
        await asyncio.sleep(0)
        cluster.tell()
        assert (await call).prev_kv.value == b"1"


async def test_a_plain_put_has_no_condition_so_that_writers_never_wait_for_each_other():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        await asyncio.gather(*(KVService(gateway).put(PutRequest(key=b"a", value=b"%d" % n)) for n in range(9)))
        assert cluster.operations[1:] == [kv.encode_put(b"a", b"%d" % n) for n in range(9)]


async def test_a_transaction_that_looks_at_more_keys_than_the_service_compares_has_one_condition_for_all():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        compares = [Compare(key=b"%03d" % number, target=CompareTarget.VERSION) for number in range(128)]
        await KVService(gateway).put(PutRequest(key=b"x"))
        answer = await KVService(gateway).txn(
            TxnRequest(compare=compares, success=[put(b"x", b"1", ignore_lease=True)])
        )
        assert answer.succeeded


async def test_what_a_transaction_only_reads_never_makes_it_wait_for_others():
    """As clients do that take a lock: put a key, and read the oldest key."""
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        oldest = RangeRequest(key=b"lock/", range_end=b"lock0", sort_target=SortTarget.CREATE, limit=1)
        txns = [
            TxnRequest(
                compare=[Compare(key=b"lock/%d" % number, target=CompareTarget.CREATE)],
                success=[RequestOp(request_range=oldest), put(b"lock/%d" % number), RequestOp(request_range=oldest)],
            )
            for number in range(9)
        ]
        answers = await asyncio.gather(*[KVService(gateway).txn(txn) for txn in txns])
        assert len(cluster.operations) == 1 + len(txns)
        seen = [[[pair.key for pair in part.response_range.kvs] for part in answer.responses] for answer in answers]
        assert seen == [[[], [], [b"lock/0"]]] + [[[b"lock/0"], [], [b"lock/0"]]] * 8


async def test_what_expires_with_a_write_was_not_there_for_it():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        cluster.harness.call(kv.encode_put(b"a", b"old", ttl=1))
        cluster.tell()
        cluster.harness.time_ns += 10**10
        answer = await KVService(gateway).put(PutRequest(key=b"a", value=b"new", prev_kv=True))
        assert not answer.HasField("prev_kv")


async def test_old_revisions_can_be_read_until_they_are_compacted():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        service = KVService(gateway)
        first = (await service.put(PutRequest(key=b"a", value=b"1"))).header.revision
        second = (await service.put(PutRequest(key=b"a", value=b"2"))).header.revision
        await service.delete_range(DeleteRangeRequest(key=b"a"))
        old = await service.range(RangeRequest(key=b"a", revision=first))
        assert [pair.value for pair in old.kvs] == [b"1"]

        await service.compact(CompactionRequest(revision=second))
        with pytest.raises(Refused) as refused:
            await service.range(RangeRequest(key=b"a", revision=first))
        assert refused.value is COMPACTED
        assert (await service.range(RangeRequest(key=b"a", revision=second))).kvs[0].value == b"2"


async def test_the_mirror_forgets_with_the_store_also_when_nobody_reads():
    cluster = HarnessCluster(history_revisions=100)
    async with gateway_on(cluster) as gateway:
        for number in range(4000):
            cluster.harness.call(kv.encode_put(b"a", b"%d" % number))
            if number % 200 == 0:
                cluster.tell()
                await gateway.follower.reach(cluster.status().revision)
        assert len(list(gateway.mirror.changes(1))) < 3000


async def test_more_than_one_operation_can_remove_is_removed_by_several():
    cluster = HarnessCluster()
    for ten in range(10):
        cluster.harness.call(
            kv.encode_txn([], [kv.Put(b"%04d" % (100 * ten + one) + bytes(2000), b"") for one in range(100)])
        )
    async with gateway_on(cluster) as gateway:
        assert (await KVService(gateway).delete_range(DeleteRangeRequest(key=b"0", range_end=b"\0"))).deleted == 1000
        assert (await KVService(gateway).range(RangeRequest(key=b"0", range_end=b"\0"))).count == 0
