"""Reads and writes through gateways: the cluster decides."""

import asyncio
from itertools import pairwise, product
from typing import Any
from unittest.mock import Mock, create_autospec

import pytest

from bft import kv
from bft.errors import ApplicationError
from bft.gateways.etcd import ranges
from bft.gateways.etcd.errors import COMPACTED, PERMISSION_DENIED, Refused
from bft.gateways.etcd.kv import KVService
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.messages import (
    CompactionRequest,
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    Empty,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    SortOrder,
    SortTarget,
    TxnRequest,
)
from bft.kv.table import KeyTable
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, refusal

ALL: dict[str, Any] = {"key": b"k/", "range_end": b"k0"}
LARGE = bytes(700_000)  # no two fit into a page, and no three into the result of a transaction


def put(key, value=b"", **options):
    return RequestOp(request_put=PutRequest(key=key, value=value, **options))


def get(key, **options):
    return RequestOp(request_range=RangeRequest(key=key, **options))


def fill(cluster, count, value=b""):
    """Write `count` keys under k/ and return them."""
    keys = [b"k/%04d" % number for number in range(count)]
    step = 1 if len(value) > 1000 else 250
    for first in range(0, count, step):
        cluster.execute(kv.encode_txn([], [kv.Put(key, value) for key in keys[first : first + step]]))
    return keys


class BusyCluster(HarnessCluster):
    """A cluster in which another client does something before each query."""

    def __init__(self, **options: int) -> None:
        super().__init__(**options)
        self.meanwhile: list[bytes] = []  # one of these operations is executed before each query

    async def query(self, operation, **options):
        if self.meanwhile:
            self.execute(self.meanwhile.pop(0))
        return await super().query(operation, **options)


async def test_a_read_shows_what_another_gateway_wrote():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        for number in range(20):
            value = b"%d" % number
            written = await KVService(one).put(PutRequest(key=b"a", value=value))
            found = await KVService(other).range(RangeRequest(key=b"a"))
            assert [pair.value for pair in found.kvs] == [value]
            assert found.header.revision == found.kvs[0].mod_revision == written.header.revision


async def test_concurrent_transactions_through_two_gateways_lose_no_updates():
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


async def test_a_range_comparison_sees_a_concurrently_inserted_key():
    """Each transaction puts its key only if the range is empty, so only one can succeed."""
    cluster = HarnessCluster()
    none = Compare(key=b"lock/", range_end=b"lock0", target=CompareTarget.CREATE, create_revision=0)
    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        txns = [TxnRequest(compare=[none], success=[put(b"lock/%d" % number)]) for number in range(2)]
        answers = await asyncio.gather(KVService(one).txn(txns[0]), KVService(other).txn(txns[1]))
        assert sorted(answer.succeeded for answer in answers) == [False, True]


async def test_a_put_is_forwarded_directly_and_reads_bypass_ordering():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        await KVService(gateway).put(PutRequest(key=b"a", value=b"1"))
        await KVService(gateway).range(RangeRequest(key=b"a"))
        await KVService(gateway).txn(TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=[get(b"a")]))]))
    assert cluster.operations == [kv.encode_put(b"a", b"1")]


async def test_a_maximum_size_transaction_can_return_all_previous_values():
    cluster = HarnessCluster()
    keys = fill(cluster, 128, b"old")
    compares = [Compare(key=key, target=CompareTarget.VERSION, version=1) for key in keys]
    async with gateway_on(cluster) as gateway:
        puts = [put(key, prev_kv=True) for key in keys]
        answer = await KVService(gateway).txn(TxnRequest(compare=compares, success=puts))
    assert [part.response_put.prev_kv.key for part in answer.responses] == keys


async def test_contending_transactions_need_only_one_operation_each():
    """This is how clients acquire a lock: put a key, then read the oldest key."""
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
        assert len(cluster.operations) == len(txns)
        seen = [[[pair.key for pair in part.response_range.kvs] for part in answer.responses] for answer in answers]
        assert seen == [[[], [], [b"lock/0"]]] + [[[b"lock/0"], [], [b"lock/0"]]] * 8


async def test_a_put_does_not_return_an_expired_key_as_its_previous_value():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        cluster.harness.call(kv.encode_put(b"a", b"old", ttl=1))
        cluster.harness.time_ns += 10**10
        answer = await KVService(gateway).put(PutRequest(key=b"a", value=b"new", prev_kv=True))
        assert not answer.HasField("prev_kv")


async def test_the_store_hash_is_nonzero_when_empty_and_changes_after_a_write():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        empty = (await MaintenanceService(gateway).hash(Empty())).hash
        cluster.put(b"a")
        assert empty not in {0, (await MaintenanceService(gateway).hash(Empty())).hash}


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
        assert await refusal(service.range(RangeRequest(key=b"a", revision=first))) is COMPACTED
        assert (await service.range(RangeRequest(key=b"a", revision=second))).kvs[0].value == b"2"


async def test_a_range_too_large_for_one_delete_operation_is_fully_deleted():
    cluster = HarnessCluster()
    for ten in range(10):
        cluster.harness.call(
            kv.encode_txn([], [kv.Put(b"%04d" % (100 * ten + one) + bytes(2000), b"") for one in range(100)])
        )
    async with gateway_on(cluster) as gateway:
        assert (await KVService(gateway).delete_range(DeleteRangeRequest(key=b"0", range_end=b"\0"))).deleted == 1000
        assert (await KVService(gateway).range(RangeRequest(key=b"0", range_end=b"\0"))).count == 0


async def test_a_deletion_of_several_operations_returns_every_previous_entry():
    cluster = HarnessCluster()
    keys = fill(cluster, 5000, b"old")
    last = cluster.put(b"l")
    async with gateway_on(cluster) as gateway:
        answer = await KVService(gateway).delete_range(DeleteRangeRequest(**ALL, prev_kv=True))
    assert answer.header.revision > last + 1
    assert [(pair.key, pair.value) for pair in answer.prev_kvs] == [(key, b"old") for key in keys]
    assert answer.deleted == len(keys)


async def test_a_client_that_may_not_read_the_previous_entries_deletes_nothing():
    cluster = HarnessCluster()
    fill(cluster, 5000)
    cluster.harness.grant("bob", "bob")
    cluster.harness.add_rules(("permit", "bob", "write", b"k/", b"k0"))
    async with gateway_on(cluster.client("bob")) as gateway:
        service = KVService(gateway)
        assert await refusal(service.delete_range(DeleteRangeRequest(**ALL, prev_kv=True))) is PERMISSION_DENIED
        assert (await service.delete_range(DeleteRangeRequest(**ALL))).deleted == 5000


async def test_a_refusal_in_the_middle_of_a_deletion_says_that_keys_are_gone(monkeypatch):
    cluster = HarnessCluster()
    fill(cluster, 5000)
    execute = cluster.execute

    def execute_once(operation):
        monkeypatch.setattr(cluster, "execute", Mock(side_effect=ApplicationError("history_full", "try later")))
        return execute(operation)

    monkeypatch.setattr(cluster, "execute", execute_once)
    async with gateway_on(cluster) as gateway:
        with pytest.raises(Refused, match=r"after deleting \d+ keys.*try later"):
            await KVService(gateway).delete_range(DeleteRangeRequest(**ALL))


# --- more than a page or a result -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("count", "value"), [(1100, b"old"), (3, LARGE)], ids=["many", "large"])
async def test_a_multi_page_range_returns_a_consistent_snapshot(count, value):
    cluster = BusyCluster()
    keys = fill(cluster, count, value)
    revision = cluster.status().revision
    cluster.meanwhile = [kv.encode_status(), kv.encode_txn([], [kv.Delete(keys[-1]), kv.Put(b"k/new", b"")])]
    async with gateway_on(cluster) as gateway:
        found = await KVService(gateway).range(RangeRequest(**ALL))
    assert not cluster.meanwhile
    assert [(pair.key, pair.value) for pair in found.kvs] == [(key, value) for key in keys]
    assert (found.count, found.more, found.header.revision) == (count, False, revision)


async def test_a_range_at_the_current_revision_survives_a_compaction_between_pages():
    cluster = BusyCluster()
    keys = fill(cluster, 4, LARGE)
    revision = cluster.status().revision
    cluster.meanwhile = [kv.encode_status(), kv.encode_put(keys[-1], b"later"), kv.encode_compact(revision + 1)]
    async with gateway_on(cluster) as gateway:
        found = await KVService(gateway).range(RangeRequest(**ALL))
    assert not cluster.meanwhile
    assert [(pair.key, pair.value) for pair in found.kvs] == [(key, LARGE) for key in keys]


async def test_limits_sorting_and_filters_apply_across_all_pages():
    cluster = HarnessCluster()
    keys = fill(cluster, 1100)
    last = cluster.put(keys[1050])
    async with gateway_on(cluster) as gateway:
        cases: list[tuple[dict[str, Any], list[bytes], bool]] = [
            ({"limit": 1001}, keys[:1001], True),
            ({"limit": 1100}, keys, False),
            ({"limit": 1, "sort_order": SortOrder.DESCEND}, keys[-1:], True),
            ({"limit": 1, "min_mod_revision": last}, [keys[1050]], False),
            ({"count_only": True}, [], False),
        ]
        for options, wanted, more in cases:
            found = await KVService(gateway).range(RangeRequest(**ALL, **options))
            assert ([pair.key for pair in found.kvs], found.more, found.count) == (wanted, more, 1100), options


async def test_oversized_ranges_in_a_transaction_reflect_exactly_the_preceding_writes():
    cluster = BusyCluster()
    keys = fill(cluster, 4, LARGE)
    cluster.meanwhile = [kv.encode_put(keys[-1], b"later")]
    deletion = RequestOp(request_delete_range=DeleteRangeRequest(key=keys[1], range_end=b"k0", prev_kv=True))
    async with gateway_on(cluster) as gateway:
        txn = TxnRequest(success=[get(**ALL), put(keys[0], b"new", prev_kv=True), get(**ALL), deletion, get(**ALL)])
        before, written, between, deleted, after = (await KVService(gateway).txn(txn)).responses
    assert not cluster.meanwhile
    assert [pair.value for pair in before.response_range.kvs] == [LARGE] * 4
    assert written.response_put.prev_kv.value == LARGE
    assert [pair.value for pair in between.response_range.kvs] == [b"new", LARGE, LARGE, LARGE]
    assert [pair.value for pair in deleted.response_delete_range.prev_kvs] == [LARGE] * 3
    assert [pair.value for pair in after.response_range.kvs] == [b"new"]


async def test_a_committed_transaction_is_reported_as_executed_if_its_results_are_compacted():
    cluster = BusyCluster(history_bytes=1)
    fill(cluster, 3, LARGE)
    cluster.meanwhile = [kv.encode_status()]  # a batch, which removes the history
    async with gateway_on(cluster) as gateway:
        with pytest.raises(Refused, match="executed"):
            await KVService(gateway).txn(TxnRequest(success=[get(**ALL), put(b"k/z")]))


# --- a gateway with rights on one prefix ------------------------------------------------------------------------------


async def test_a_restricted_gateway_can_read_and_write_within_its_prefix():
    async with gateway_on(HarnessCluster().tenant("north", b"k/")) as gateway:
        service = KVService(gateway)
        await service.put(PutRequest(key=b"k/a", value=b"1"))
        compare = Compare(**ALL, target=CompareTarget.VERSION, version=1)
        done = await service.txn(TxnRequest(compare=[compare], success=[put(b"k/b", b"2")]))
        assert [pair.value for pair in (await service.range(RangeRequest(**ALL))).kvs] == [b"1", b"2"]
        await service.compact(CompactionRequest(revision=done.header.revision))
        assert (await service.delete_range(DeleteRangeRequest(**ALL))).deleted == 2


@pytest.mark.parametrize(
    ("method", "asked"),
    [
        ("put", PutRequest(key=b"other")),
        ("range", RangeRequest(key=b"other")),
        ("range", RangeRequest(key=b"k/", range_end=b"\0", count_only=True)),
        ("delete_range", DeleteRangeRequest(key=b"other")),
        ("delete_range", DeleteRangeRequest(key=b"missing")),
        ("delete_range", DeleteRangeRequest(key=b"missing", prev_kv=True)),
        ("txn", TxnRequest(compare=[Compare(key=b"missing")])),
        ("txn", TxnRequest(success=[put(b"k/a")], failure=[put(b"other")])),
    ],
)
async def test_a_restricted_gateway_is_denied_access_outside_its_prefix(method, asked):
    cluster = HarnessCluster()
    revision = cluster.put(b"other")
    async with gateway_on(cluster.tenant("north", b"k/")) as gateway:
        assert await refusal(getattr(KVService(gateway), method)(asked)) is PERMISSION_DENIED
    assert cluster.status().revision == revision


def change_all(cluster, keys):
    """Overwrite or delete each key, and create some between them."""
    for number, key in enumerate(keys):
        cluster.execute(kv.encode_put(key, b"new") if number % 3 else kv.encode_delete(key))
        if number % 2:
            cluster.put(key + b"+")


@pytest.mark.parametrize("suffix", [b"\0", b""])
async def test_a_listing_at_one_revision_is_counted_only_once(suffix, monkeypatch):
    cluster = HarnessCluster()
    keys = fill(cluster, 50)
    counting = create_autospec(KeyTable.count_at, side_effect=KeyTable.count_at)
    monkeypatch.setattr(KeyTable, "count_at", counting)
    async with gateway_on(cluster) as gateway:
        service = KVService(gateway)
        page = await service.range(RangeRequest(**ALL, limit=7))
        revision = page.header.revision
        change_all(cluster, keys)
        while page.more:
            start = page.kvs[-1].key + suffix
            page = await service.range(RangeRequest(key=start, range_end=b"k0", limit=7, revision=revision))
            rest = [key for key in keys if key >= start]
            assert ([pair.key for pair in page.kvs], page.count, page.more) == (rest[:7], len(rest), len(rest) > 7)
    assert counting.call_count == 1


@pytest.mark.parametrize(
    "options", [{}, {"sort_order": SortOrder.DESCEND}, {"sort_target": SortTarget.MOD}, {"min_mod_revision": 9}]
)
async def test_an_earlier_page_changes_no_answer(options):
    cluster = HarnessCluster()
    keys = fill(cluster, 12)
    revision = [cluster.put(key) for key in reversed(keys)][-1]
    change_all(cluster, keys)
    async with gateway_on(cluster) as gateway:
        service = KVService(gateway)
        first = await service.range(RangeRequest(**ALL, limit=3, revision=revision, **options))
        for end, at in product([b"k0", b"k/0009", b"\0", b""], [revision, revision + 5, 0]):
            request = RangeRequest(key=first.kvs[-1].key + b"\0", range_end=end, limit=3, revision=at)
            assert await service.range(request) == await KVService(gateway).range(request)


async def test_a_listing_ends_when_its_revision_is_compacted():
    cluster = HarnessCluster()
    fill(cluster, 5)
    async with gateway_on(cluster) as gateway:
        service = KVService(gateway)
        first = await service.range(RangeRequest(**ALL, limit=2))
        await service.compact(CompactionRequest(revision=cluster.put(b"other")))
        following = RangeRequest(key=first.kvs[-1].key + b"\0", range_end=b"k0", revision=first.header.revision)
        assert await refusal(service.range(following)) is COMPACTED


async def test_the_number_of_remembered_counts_is_limited(monkeypatch):
    monkeypatch.setattr(ranges, "COUNTS_MAX", 4)
    cluster = HarnessCluster()
    fill(cluster, 20)
    async with gateway_on(cluster) as gateway:
        listings = ranges.Listings(gateway)
        for limit in range(1, 10):
            await listings.read(RangeRequest(**ALL, limit=limit))
    assert len(listings._counts) == 4


async def test_other_tasks_run_while_a_large_response_is_built():
    cluster = HarnessCluster()
    keys = fill(cluster, 3 * kv.RANGE_LIMIT_MAX)
    request = RangeRequest(**ALL)
    asked = ranges.first_page(request)
    answer = RangeResponse()
    sizes = [0]
    async with gateway_on(cluster) as gateway:
        building = asyncio.create_task(ranges.fill_range(gateway, request, asked, await gateway.page(asked), answer))
        while not building.done():
            await asyncio.sleep(0)
            sizes.append(len(answer.kvs))
        await building
    assert max(later - earlier for earlier, later in pairwise(sizes)) <= kv.RANGE_LIMIT_MAX
    assert [pair.key for pair in answer.kvs] == keys
