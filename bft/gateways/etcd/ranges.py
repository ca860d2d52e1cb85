"""Translates range requests.  The store returns pages in key order, which the gateway joins, filters and sorts."""

import asyncio
import sys
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import replace
from operator import itemgetter
from typing import Any, Final

from msgspec import structs

from bft import kv
from bft.gateways.etcd.checks import keys_of
from bft.gateways.etcd.descriptors import added
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.messages import KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget
from bft.kv import Entry
from bft.kv.types import last_position
from bft_crypto.digests import tagged

type Pair = tuple[bytes, Entry]
ALL: Final = sys.maxsize
COUNTS_MAX: Final = 4096  # that `Listings` remembers
_SORTED: Final[dict[int, Callable[[Pair], Any]]] = {
    SortTarget.KEY: itemgetter(0),
    SortTarget.VERSION: lambda pair: pair[1].version,
    SortTarget.CREATE: lambda pair: pair[1].create_revision,
    SortTarget.MOD: lambda pair: pair[1].mod_revision,
    SortTarget.VALUE: lambda pair: pair[1].value,
}


class Listings:
    """Reads ranges, and remembers how many keys follow the latest pages of listings.

    Each page of a listing at one revision contains the number of keys from its start on.  To count them, the replicas
    must read all changes since that revision.  But the past never changes, so the previous page's count gives the
    answer.  The page itself is still read, so the replicas check the gateway's rights and the compaction each time.
    """

    def __init__(self, gateway: Gateway) -> None:
        self._gateway: Final = gateway
        self._counts: Final[OrderedDict[bytes, int]] = OrderedDict()  # by `_name_of`, oldest first

    async def read(self, request: RangeRequest) -> RangeResponse:
        """Return the response to a validated request."""
        asked = first_page(request)
        count = self._counts.get(_name_of(asked, last_position(asked.revision))) if asked.revision else None
        if count is None:
            page = await self._gateway.page(asked)
        else:
            page = structs.replace(await self._gateway.page(replace(asked, count=False)), count=count)
        answer = RangeResponse(header=self._gateway.header(page.revision))
        await fill_range(self._gateway, request, asked, page, answer)
        if answer.more and _needed(request) == request.limit:  # the response has the first keys of the range, in order
            last = answer.kvs[-1].key
            following = answer.count - len(answer.kvs)
            # Most clients continue just after the last key, but some repeat it.
            self._remember(replace(asked, start=last + b"\0"), page.position, following)
            self._remember(replace(asked, start=last), page.position, following + 1)
        return answer

    def _remember(self, keys: kv.Range, position: int, count: int) -> None:
        self._counts[_name_of(keys, position)] = count
        if len(self._counts) > COUNTS_MAX:
            self._counts.popitem(last=False)


def _name_of(keys: kv.Range, position: int) -> bytes:
    """Return a digest of a range's bounds and a position, because a client chooses the length of the bounds."""
    return tagged(b"bft-listing-v1", repr((keys.start, keys.end, position)).encode())


def first_page(request: RangeRequest) -> kv.Range:
    """Return the store query for the first page of a range request."""
    start, end = keys_of(request.key, request.range_end)
    keys_only = request.keys_only and request.sort_target != SortTarget.VALUE
    limit = min(_needed(request), kv.RANGE_LIMIT_MAX)
    return kv.Range(start, end, limit, max(request.revision, 0), count=True, keys_only=keys_only)


async def rest_of(gateway: Gateway, asked: kv.Range, page: kv.RangeResult, needed: int) -> list[Pair]:
    """Return the first `needed` entries of the range that begins with `page`, from the same snapshot as that page."""
    found = list(page.items)
    while page.next is not None and len(found) < needed:
        limit = min(needed - len(found), kv.RANGE_LIMIT_MAX)
        page = await gateway.page(replace(asked, start=page.next, limit=limit, position=page.position, count=False))
        found += page.items
    return found


async def fill_range(
    gateway: Gateway, request: RangeRequest, asked: kv.Range, page: kv.RangeResult, answer: RangeResponse
) -> None:
    """Fill in the response except for its header.  `page` is the store's answer to `asked`, from `first_page`."""
    found = page.items if page.next is None else await rest_of(gateway, asked, page, _needed(request))
    count = page.count or 0
    while page.uncounted:
        page = await gateway.page(replace(asked, limit=0, position=page.uncounted))
        count += page.count or 0
    answer.count = count
    if request.count_only:
        return
    is_filtered = _is_filtered(request)
    if is_filtered:
        found = [pair for pair in found if _passes(request, pair[1])]
    if request.sort_order or request.sort_target:
        found = sorted(found, key=_SORTED[request.sort_target], reverse=request.sort_order == SortOrder.DESCEND)
    matching = len(found) if is_filtered else count
    if 0 < request.limit < matching:
        found = found[: request.limit]
        answer.more = True
    pairs = answer.kvs
    with_value = not request.keys_only
    for number, (key, entry) in enumerate(found, 1):
        fill(added(pairs), key, entry, with_value=with_value)
        if number % kv.RANGE_LIMIT_MAX == 0:  # a range may be the whole store, and other calls must not wait for it
            await asyncio.sleep(0)


def fill(pair: KeyValue, key: bytes, entry: Entry, *, with_value: bool = True) -> None:
    """Copy a key and its entry into a KeyValue message."""
    pair.key = key
    pair.create_revision = entry.create_revision
    pair.mod_revision = entry.mod_revision
    pair.version = entry.version
    pair.lease = entry.lease
    if with_value:
        pair.value = entry.value


def _needed(request: RangeRequest) -> int:
    """Return how many entries must be read, in key order, to compute the response."""
    if request.count_only:
        return 0
    if request.limit <= 0 or _is_filtered(request):
        return ALL
    if request.sort_target == SortTarget.KEY and request.sort_order != SortOrder.DESCEND:
        return request.limit
    return ALL if request.sort_order else request.limit + 1  # without an order, etcd 3.5 too sorts only these


def _is_filtered(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _passes(request: RangeRequest, entry: Entry) -> bool:
    is_modified = request.min_mod_revision <= entry.mod_revision <= (request.max_mod_revision or ALL)
    return is_modified and request.min_create_revision <= entry.create_revision <= (request.max_create_revision or ALL)
