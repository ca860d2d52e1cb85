"""`Page`, a slice of a table or an index, with a cursor that a client can use to fetch the next one."""

import re
from collections.abc import Callable, Iterator
from typing import Final

from bft.protocol.contract.canonical import work_of
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import PAGE_ROW_BYTES_MAX, PAGE_WORK_MAX, STORE_KEY_BYTES_MAX
from bft.protocol.rules.refusals import TypedRefusal
from bft.protocol.values.scalars import scalars_in
from bft.protocol.values.schema import Record

_CURSOR: Final = re.compile(f"(?:[0-9a-f]{{2}}){{0,{STORE_KEY_BYTES_MAX}}}")


class Item[K, V](Record):
    """A row together with its key."""

    key: K
    row: V


class Page[K, V](Record):
    """One page of rows from a table or an index, which a query can return directly.  The last page has no cursor."""

    items: list[Item[K, V]]
    cursor: str | None


def after_cursor(cursor: str | None, prefix: bytes, start: bytes, end: bytes, *, reverse: bool) -> tuple[bytes, bytes]:
    """Return the part of a range that follows the cursor.

    The result always lies within the range, whatever the cursor is.  Raises ApplicationError for a malformed cursor.
    """
    if cursor is None:
        return start, end
    if not _CURSOR.fullmatch(cursor):
        raise TypedRefusal.CURSOR_MALFORMED.error()
    last = prefix + bytes.fromhex(cursor)
    return (start, min(end, last)) if reverse else (max(start, last + b"\0"), end)


def page_of[K, V](
    ctx: ReadContext,
    rows: Iterator[tuple[bytes, bytes, bytes]],
    limit: int,
    decode: Callable[[ReadContext, bytes, bytes], tuple[K, V]],
    *,
    is_full: Callable[[], bool] | None = None,
) -> Page[K, V]:
    """Build a page from up to `limit` + 1 rows, each a tuple of its cursor, key and data.

    The page is cut short if necessary, so that the query can return it no matter what other clients have written.
    That assumes that each row is decoded and encoded.  A caller that does less passes `is_full`, and decides itself.
    """
    prices = ctx.store.rules.prices
    surcharge = ctx.store.surcharge
    items: list[Item[K, V]] = []
    last = b""
    size = 0
    work = 0
    for cursor, key, data in rows:
        surcharge(prices.page_row)
        size += len(key) + len(data)
        if len(items) == limit or (items and size > PAGE_ROW_BYTES_MAX):
            return Page(items, last.hex())
        if is_full is not None and is_full():
            return Page(items, last.hex())
        if is_full is None:
            decoding = work_of(data, prices)
            work += decoding + prices.encoding_factor * decoding + prices.scalar * scalars_in(data)
        if items and work > PAGE_WORK_MAX:
            surcharge(prices.unreturned_byte * len(data))
            return Page(items, last.hex())
        items.append(Item(*decode(ctx, key, data)))
        last = cursor
    return Page(items, None)
