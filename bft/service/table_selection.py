"""Converts between JSON and the parts of a key or of an index's value, for `bft.service.table_queries`.

Any part may be written as a string, so that a caller such as the shell does not need to know its type.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final

from msgspec import Meta

from bft.errors import ApplicationError
from bft.protocol.contract.canonical import dumps, work_of
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import DIGITS_MAX, STORE_KEY_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind, TypedRefusal, quoted_name
from bft.protocol.values.keys import sortable
from bft.protocol.values.scalars import TYPE_OF_FORMAT, scalar_writer, value_in
from bft.protocol.values.schema import Mismatch, conform
from bft.service.tables import Index, Table

Part = Annotated[str, Meta(max_length=2 * STORE_KEY_BYTES_MAX)] | int | None  # with room for base64

_INTEGER: Final = re.compile(f"-?[0-9]{{1,{DIGITS_MAX}}}")
_WORDS: Final = {"true": True, "false": False, "null": None}
_ABOVE_ALL: Final = b"\xff"  # no encoded value begins with it

# --- keys


def key_parts(ctx: ReadContext, table: Table[Any, Any], given: Sequence[Part]) -> list[bytes]:
    """Encode the first parts of a key as they are stored.  Raises ApplicationError if one has the wrong type."""
    encoded = []
    for number, (part, written) in enumerate(zip(table._parts, given, strict=False), 1):
        value: Any = written
        if part.type == "integer" and isinstance(written, str) and _INTEGER.fullmatch(written):
            value = int(written)
        try:
            value = conform(value, part.schema, f"part {number} of a key of {table._names.at(ctx.version)}")
        except Mismatch as mismatch:
            raise mismatch.refusal from None
        if part.scalar is not None:
            ctx.store.charge(ctx.store.rules.prices.checked_text)
            value = value_in(value, part.scalar["format"])
        encoded.append(part.encode(value))
    table._charge_key(ctx)
    return encoded


def key_writer(ctx: ReadContext, table: Table[Any, Any]) -> Callable[[Any], object]:
    """Return a function that converts a key to decoded JSON.

    A tuple of one part becomes that part, because a release may declare either.
    """
    prices = ctx.store.rules.prices
    surcharge = ctx.store.surcharge
    writers = [(at, scalar_writer(part.scalar)) for at, part in enumerate(table._parts) if part.scalar is not None]

    def write(key: Any) -> object:
        values = list(key) if table._is_tuple else [key]
        for at, text_of in writers:
            surcharge(prices.scalar)
            values[at] = text_of(values[at])
        surcharge(prices.encoding_factor * work_of(dumps(values), prices))
        return values[0] if len(values) == 1 else values

    return write


# --- indexes


def index_range(
    ctx: ReadContext, index: Index[Any, Any, Any], leading: Sequence[Part], start: Part, stop: Part
) -> tuple[bytes, bytes]:
    """Return the range of the entries that `Index.items` would select.  Raises ApplicationError."""
    index._require_complete(ctx)
    shared = index._prefix
    for part in leading:
        shared += _index_part(ctx, index, shared, part)
        if len(shared) > STORE_KEY_BYTES_MAX:  # no entry is that long, and the work would grow with each part
            raise RefusalKind.STORE_KEY_LENGTH.error(bytes_max=STORE_KEY_BYTES_MAX)
    first = b"" if start is None else _index_part(ctx, index, shared, start)
    end = _ABOVE_ALL if stop is None else _index_part(ctx, index, shared, stop)
    return shared + first, shared + end


def _index_part(ctx: ReadContext, index: Index[Any, Any, Any], shared: bytes, part: Part) -> bytes:
    """Encode the part that follows `shared`.  An index declares no types, so its entries decide what a string means."""
    prices = ctx.store.rules.prices
    ctx.store.charge(prices.index_part * len(TYPE_OF_FORMAT) + prices.check_factor * work_of(dumps(part), prices))
    meanings = _meanings(part)
    for meaning in meanings:
        if _has_entry(ctx, shared + meaning, shared + meaning + _ABOVE_ALL):
            return meaning
    null = sortable(None)
    for meaning in meanings:
        same_type = shared + meaning[:1]
        next_type = shared + bytes([meaning[0] + 1])
        if meaning == null or _has_entry(ctx, same_type, next_type):
            return meaning
    if _has_entry(ctx, shared, shared + null) or _has_entry(ctx, shared + null + _ABOVE_ALL, shared + _ABOVE_ALL):
        raise TypedRefusal.INDEX_VALUE_TYPE.error(value=quoted_name(part), index=index.name)
    return meanings[0]


def _meanings(part: Part) -> list[bytes]:
    """Return the encoding of each value that the part could stand for, beginning with the part itself."""
    meanings = [sortable(part)]
    if not isinstance(part, str):
        return meanings
    if part in _WORDS:
        meanings.append(sortable(_WORDS[part]))
    for name in TYPE_OF_FORMAT:  # no text has two formats, so their order does not matter
        with suppress(ApplicationError, OverflowError, TypeError, ValueError):
            meanings.append(sortable(value_in(part, name)))
    with suppress(ValueError):
        decoded = b64decode(part)
        if b64encode(decoded).decode() == part:
            meanings.append(sortable(decoded))
    return meanings


def _has_entry(ctx: ReadContext, start: bytes, end: bytes) -> bool:
    return next(ctx.store.range(start, end, limit=1), None) is not None
