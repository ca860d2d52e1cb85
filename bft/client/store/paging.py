"""Carries out the listings and deletions that are too large for one operation of the key-value service.

Every answer has been confirmed by a correct replica, so a faulty one cannot end a loop early or prolong it. A `timeout`
applies to each operation, so that a large job fails only if the cluster stops answering.
"""

from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import replace as with_fields
from datetime import timedelta
from typing import Protocol

from msgspec.structs import replace

from bft import kv
from bft.client._result import Read, Result, read
from bft.errors import ApplicationError, BftError, Compacted
from bft.kv.types import within_prefix
from bft.protocol.rules.refusals import DENIED

type _Timeout = float | timedelta | None


class StoreClient(Protocol):
    """The part of `KeyValueClient` that is needed here."""

    async def call(self, operation: bytes, *, timeout: _Timeout = None) -> Result: ...

    async def query(self, operation: bytes, *, ordered: bool = False, timeout: _Timeout = None) -> Read: ...


# --- listings


async def page(
    client: StoreClient, asked: kv.Range, *, ordered: bool = False, timeout: _Timeout = None
) -> kv.RangeResult:
    """Read one page of a range, with a complete count if one is asked for. Raises Compacted."""

    async def ask(part: kv.Range) -> kv.RangeResult:
        try:
            return read(kv.decode_range, await client.query(kv.encode_page(part), ordered=ordered, timeout=timeout))
        except ApplicationError as error:
            if error.code != "compacted":
                raise
        keys = within_prefix(asked.prefix or b"", asked.start, asked.end)
        status = read(kv.decode_status, await client.query(kv.encode_status(keys), timeout=timeout))
        raise Compacted(min(status.oldest, status.revision))  # the current revision can always be read

    found = await ask(asked)
    while found.uncounted:
        rest = await ask(with_fields(asked, limit=0, revision=0, position=found.uncounted, keys_only=False))
        found = replace(found, count=(found.count or 0) + (rest.count or 0), uncounted=rest.uncounted)
    return found


async def pages(
    client: StoreClient, asked: kv.Range, *, ordered: bool = False, timeout: _Timeout = None
) -> AsyncGenerator[kv.RangeResult]:
    """Yield all pages of a range, from the snapshot of the first and with its revision and count. Raises Compacted."""
    first = await page(client, asked, ordered=ordered, timeout=timeout)
    yield first
    found = first
    has_counted = False
    while found.next is not None:
        # An empty page has only skipped keys that are not in the snapshot. Another client may append such keys faster
        # than pages can skip them, so ask whether any key of the snapshot is left.
        must_count = not found.items and not has_counted
        has_counted = not found.items
        rest = with_fields(asked, start=found.next, position=first.position, count=must_count)
        found = await page(client, rest, ordered=ordered, timeout=timeout)
        if found.count == len(found.items):
            found = replace(found, next=None)
        yield replace(first, items=found.items, next=found.next)


async def lease_pages(client: StoreClient) -> AsyncGenerator[kv.Leases]:
    """Yield all pages of the list of leases. Leases have no history, so a later page can reflect later writes."""
    following: int | None = 1
    while following is not None:
        found = read(kv.decode_leases, await client.query(kv.encode_leases(following)))
        yield found
        following = found.next


async def lease_key_pages(client: StoreClient, lease: int) -> AsyncGenerator[kv.LeaseStatus]:
    """Yield a lease's status with each page of its keys. A later page can reflect later writes."""
    following: bytes | None = b""
    while following is not None:
        # The query is ordered because a fast read could overstate the remaining time by 2 s.
        found = read(kv.decode_lease_status, await client.query(kv.encode_lease_status(lease, following), ordered=True))
        yield found
        following = found.next


# --- deletions


async def delete_range(client: StoreClient, start: bytes, end: bytes | None, timeout: _Timeout) -> kv.DeleteRangeResult:
    """Delete every key that is in a range when the call begins. A key that is created meanwhile may remain."""

    async def delete_from(key: bytes) -> kv.DeleteRangeResult:
        return read(kv.decode_delete_range, await client.call(kv.encode_delete_range(key, end), timeout=timeout))

    done = await delete_from(start)
    if done.next is None:
        return done
    with _partly_deleted(done.deleted):
        rest = await _count_if_readable(client, done.next, end, timeout)
    before = done.deleted
    while done.next is not None:
        with _partly_deleted(done.deleted):
            if rest is None or done.deleted - before < (rest.count or 0):
                following: bytes | None = done.next
            else:  # another client is creating keys ahead of us, perhaps faster than we delete them: skip those
                following = await _first_key(client, done.next, end, rest.position, timeout)
            if following is None:
                break
            step = await delete_from(following)
        done = replace(step, deleted=done.deleted + step.deleted)
    return replace(done, next=None)


async def _count_if_readable(
    client: StoreClient, start: bytes, end: bytes | None, timeout: _Timeout
) -> kv.RangeResult | None:
    """Count the keys in a range. Return None if the client may only write them."""
    try:
        return await page(client, kv.Range(start, end, limit=0, count=True), timeout=timeout)
    except ApplicationError as error:
        if error.code != DENIED:
            raise
    return None


async def _first_key(
    client: StoreClient, start: bytes, end: bytes | None, position: int, timeout: _Timeout
) -> bytes | None:
    """Return the first key that a range contained at `position`, or None if it was empty."""
    asked = kv.Range(start, end, limit=1, position=position, keys_only=True)
    async with aclosing(pages(client, asked, timeout=timeout)) as listing:
        async for found in listing:
            if found.items:
                return found.items[0][0]
    return None


async def revoke(client: StoreClient, lease: int, timeout: _Timeout = None) -> kv.RevokeResult:
    """End a lease and wait until all its keys are gone. Keys that the cluster removes by itself are not counted."""

    async def revoke_once() -> kv.RevokeResult:
        return read(kv.decode_lease_revoke, await client.call(kv.encode_lease_revoke(lease), timeout=timeout))

    done = await revoke_once()
    while done.more:
        with _partly_deleted(done.deleted):
            try:
                step = await revoke_once()
            except ApplicationError as error:
                if error.code != "no_lease":
                    raise
                status = read(kv.decode_status, await client.query(kv.encode_status(), timeout=timeout))
                step = kv.RevokeResult(0, status.revision, more=False)  # the last keys have expired
        done = replace(step, deleted=done.deleted + step.deleted)
    return done


@contextmanager
def _partly_deleted(deleted: int) -> Iterator[None]:
    """Enclose a later step of a deletion, so that its error does not claim that nothing was executed."""
    try:
        yield
    except BftError as error:
        error.args = (f"stopped after deleting {deleted} keys, and more may remain: {error}",)
        error.executed = "maybe"
        if hasattr(error, "ambiguous"):
            error.ambiguous = True
        raise
