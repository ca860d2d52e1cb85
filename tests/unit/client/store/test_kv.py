"""The SDK's key-value methods on a state in this process: old revisions, counts, and proofs of long values."""

import pytest

from bft import kv
from bft.client import Compacted
from bft.common.proofs.state_proof import StateProof
from bft.errors import ApplicationError
from bft.kv import table
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.rules.refusals import RefusalKind
from bft.state.system_records import SystemRecord
from tests.unit.client.proving_replicas import Replicas
from tests.unit.client.scripted_sdk import Sdk
from tests.unit.common.proofs.state_proofs import CLUSTER, TIME_NS, certificate

LONG = b"long" * 200


@pytest.fixture
def sdk() -> Sdk:
    return Sdk()


async def test_a_paginated_scan_at_a_revision_ignores_later_writes(sdk):
    revision = [await sdk.put(key, b"old") for key in (b"a", b"b", b"c")][-1]
    scan = sdk.scan(limit=1, revision=revision)
    found = [await anext(scan)]
    await sdk.txn([], [kv.Delete(b"b"), kv.Put(b"c", b"new"), kv.Put(b"d", b"new")])
    found += [item async for item in scan]
    assert [(key, entry.value) for key, entry in found] == [(b"a", b"old"), (b"b", b"old"), (b"c", b"old")]


async def test_a_count_split_across_several_operations_covers_the_whole_range(sdk, monkeypatch):
    revision = [await sdk.put(b"k%d" % number, b"") for number in range(5)][-1]
    await sdk.delete(b"k3")
    for number in range(5, 25):
        await sdk.put(b"k%d" % number, b"")
    monkeypatch.setattr(table, "COUNT_WORK_MAX", 10_000)
    sdk.calls = 0
    page = await sdk.range(prefix=b"k", limit=1, revision=revision, count=True)
    assert (len(page.items), page.count, page.uncounted) == (1, 5, 0)
    assert sdk.calls > 1


async def test_reading_a_compacted_revision_raises_an_error_with_a_readable_revision(sdk):
    first, second = await sdk.put(b"k", b"1"), await sdk.put(b"k", b"2")
    await sdk.compact(second)
    with pytest.raises(Compacted) as caught:
        await sdk.range(revision=first)
    assert caught.value.revision == second
    assert (await sdk.range(revision=second)).items[0][1].value == b"2"


async def test_the_revision_in_a_compacted_error_is_independent_of_the_message_text(sdk, monkeypatch):
    monkeypatch.setitem(SENTENCES, RefusalKind.COMPACTED, "too old")
    revisions = [await sdk.put(b"k", b"") for _ in range(3)]
    await sdk.compact(revisions[1])
    with pytest.raises(Compacted) as caught:
        await sdk.range(prefix=b"k", revision=revisions[0])
    assert caught.value.revision == revisions[1]


async def test_a_result_is_false_if_the_comparison_failed_or_nothing_was_deleted(sdk):
    create = [kv.Compare.absent("b")], [kv.Put("b", "")]
    assert [bool(await sdk.cas("a", None, "")) for _ in range(2)] == [True, False]
    assert [bool(await sdk.txn(*create)) for _ in range(2)] == [True, False]
    assert [bool(await sdk.delete("a")) for _ in range(2)] == [True, False]
    assert [bool(await sdk.delete_range(prefix="b")) for _ in range(2)] == [True, False]


async def test_a_range_at_a_future_revision_is_refused(sdk):
    with pytest.raises(ApplicationError, match="future"):
        await sdk.range(revision=await sdk.put(b"k", b"") + 1)


@pytest.mark.parametrize("lie", ["leaves the value out", "shows the previous value"])
async def test_a_valid_proof_that_omits_the_long_value_is_skipped(sdk, lie):
    state = sdk.store.state
    state.records.put(SystemRecord.WALL_CLOCK, TIME_NS.to_bytes(8))

    def proof_at(seq: int, refers_to) -> StateProof:
        state.checkpoints.take(seq)
        snapshot = state.checkpoints.snapshot_at(seq)
        return StateProof.of(CLUSTER, certificate(0, 1, 2, state=snapshot), snapshot, kv.stored_key(b"k"), refers_to)

    await sdk.put(b"k", LONG.upper())
    previous = proof_at(1, state.reads.referred_key).referred_key
    await sdk.put(b"k", LONG)
    good = proof_at(2, state.reads.referred_key)
    bad = proof_at(3, lambda *_: None if lie == "leaves the value out" else previous)
    bad.verify(CLUSTER)
    sdk.replicas = Replicas(bad.encode(), good.encode())
    assert (await sdk.prove(b"k")).entry.value == LONG
    assert sdk.replicas.asked == [1, 2]
