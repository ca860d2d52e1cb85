"""Listings and deletions that need several operations, on a state in this process."""

from collections.abc import Callable
from itertools import count

import pytest

from bft import kv
from bft.client import Compacted
from bft.client.store import paging
from bft.errors import ApplicationError, Timeout
from bft.kv import reads, table
from bft.protocol.rules.refusals import DENIED
from tests.unit.client.scripted_sdk import Sdk

KEYS = [b"k/%02d" % number for number in range(30)]
STEPS_MAX = 200


class BusySdk(Sdk):
    """Calls `meanwhile` before each operation except the first, as if another client were at work."""

    meanwhile: Callable[[], object] = staticmethod(lambda: None)

    async def call(self, operation, *, timeout=None):
        assert self.calls < STEPS_MAX, "the call does not end"
        if self.calls:
            self.meanwhile()
        return await super().call(operation)

    def write(self, *steps: kv.TxnOperation) -> None:
        self.store.call(kv.encode_txn([], steps))

    def keep_appending(self, prefix: bytes) -> None:
        numbers = count()
        self.meanwhile = lambda: self.write(*[kv.Put(prefix + b"%06d" % next(numbers), b"") for _ in range(10)])

    def remaining(self) -> set[bytes]:
        return {key for key in KEYS if self.store.get(key)}


@pytest.fixture
def sdk(monkeypatch) -> BusySdk:
    """A store with `KEYS` and two neighbours, in which an operation lists or deletes only a few keys."""
    sdk = BusySdk()
    sdk.write(*[kv.Put(key, b"old") for key in (b"j", *KEYS, b"l")])
    monkeypatch.setattr(reads, "RANGE_BYTES_MAX", 500)
    monkeypatch.setattr(table, "SPENT_EVENTS", 4)
    return sdk


async def listed(sdk: Sdk, how: str) -> list[tuple[bytes, bytes]]:
    if how == "range":
        return [(key, entry.value) for key, entry in (await sdk.range(prefix="k/")).items]
    return [(key, entry.value) async for key, entry in sdk.scan(prefix="k/")]


@pytest.mark.parametrize("how", ["range", "scan"])
async def test_a_listing_shows_all_keys_as_they_were_at_its_first_page(sdk, how):
    sdk.meanwhile = lambda: sdk.write(kv.Delete(KEYS[-1]), kv.Put(KEYS[-2], b"new"), kv.Put(b"k/new", b""))
    assert await listed(sdk, how) == [(key, b"old") for key in KEYS]
    assert sdk.calls > 1


async def test_a_whole_range_has_the_revision_and_the_count_of_its_snapshot(sdk):
    revision = sdk.store.range().revision
    sdk.keep_appending(b"k/new")
    found = await sdk.range(prefix="k/", count=True)
    assert (found.revision, found.count, found.next) == (revision, len(KEYS), None)


async def test_a_range_with_a_limit_is_a_single_page(sdk):
    page = await sdk.range(prefix="k/", limit=1000)
    assert (sdk.calls, page.next) == (1, KEYS[len(page.items)])


@pytest.mark.parametrize("how", ["range", "scan"])
async def test_a_listing_fails_if_its_revision_leaves_the_history(sdk, how):
    def discard_history() -> None:
        sdk.write(kv.Put(KEYS[-1], b"new"))
        sdk.store.call(kv.encode_compact(sdk.store.range().revision))
        sdk.store.wait(60)

    sdk.meanwhile = discard_history
    with pytest.raises(Compacted):
        await listed(sdk, how)


async def test_a_listing_ends_although_keys_are_appended_faster_than_it_skips_them(sdk, monkeypatch):
    monkeypatch.setattr(reads, "PAGE_WORK_MAX", 0)
    sdk.keep_appending(b"k/new")
    assert [key for key, _ in await listed(sdk, "scan")] == KEYS


async def test_deleting_a_range_leaves_none_of_its_keys_and_counts_them_all(sdk):
    done = await sdk.delete_range(prefix="k/")
    left = sdk.store.range()
    assert done == kv.DeleteRangeResult(len(KEYS), left.revision, None)
    assert [key for key, _ in left.items] == [b"j", b"l"]


@pytest.mark.parametrize("place", [b"k/new", b"k/15+"], ids=["at the end", "in the middle"])
async def test_a_deletion_ends_although_keys_are_created_faster_than_it_deletes_them(sdk, place):
    sdk.keep_appending(place)
    assert (await sdk.delete_range(prefix="k/")).next is None
    assert not sdk.remaining()


async def test_deleting_a_large_range_does_not_require_the_right_to_read_it(sdk, monkeypatch):
    async def refuse(*_: object, **__: object) -> None:
        raise ApplicationError(DENIED)

    monkeypatch.setattr(sdk, "query", refuse)
    assert (await sdk.delete_range(prefix="k/")).deleted == len(KEYS)


@pytest.mark.parametrize("steps", [1, 2, 4])
async def test_a_deletion_that_fails_half_way_says_how_far_it_got(sdk, steps):
    def time_out() -> None:
        if sdk.calls == steps:
            raise Timeout("no answer", ambiguous=False)

    sdk.meanwhile = time_out
    with pytest.raises(Timeout) as caught:
        await sdk.delete_range(prefix="k/")
    assert f"after deleting {len(KEYS) - len(sdk.remaining())} keys" in str(caught.value)
    assert (caught.value.executed, caught.value.ambiguous) == ("maybe", True)


async def test_all_keys_of_a_lease_are_gone_when_it_is_revoked(sdk):
    sdk.store.call(kv.encode_lease_grant(7, 60))
    sdk.write(*[kv.Put(key, b"", lease=7) for key in KEYS])
    assert not (await paging.revoke(sdk, 7)).more
    assert not sdk.remaining()
