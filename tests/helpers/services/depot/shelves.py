"""`Shelves`: tables, a topic, a timer and operations for each sample type, named as in `rows_uuid` and `keep_uuid`."""

from typing import Any

from bft.service import Context, Page, ReadContext, Service, Table, Topic, operation, query, timer

from .samples import SAMPLES


def _as_row(declared: Any) -> dict[str, object]:
    """The type as an argument, a result, a row, an event and a timer's argument."""
    rows = Table[int, declared]()
    events = Topic[declared]()

    @timer
    def repeat(self: Service, ctx: Context, value: declared) -> None:
        events.emit(ctx, "repeated", value)

    @operation
    def keep(self: Service, ctx: Context, number: int, value: declared) -> declared:
        rows.put(ctx, number, value)
        events.emit(ctx, "kept/100%", value)
        repeat.schedule(ctx, ctx.time_ns, value)
        return rows.require(ctx, number)

    @query
    def check(self: Service, ctx: ReadContext, value: declared) -> declared:
        return value

    return {"rows": rows, "events": events, "repeat": repeat, "keep": keep, "check": check}


def _as_index_value(declared: Any) -> dict[str, object]:
    """The type as the value of an index, which refuses some types only when a row is written."""
    indexed = Table[int, declared]()
    by = indexed.index(lambda row: row)

    @operation
    def sort(self: Service, ctx: Context, number: int, value: declared) -> Page[int, declared]:
        indexed.put(ctx, number, value)
        return by.page(ctx, limit=4)

    return {"indexed": indexed, "by": by, "sort": sort}


def _as_key(declared: Any) -> dict[str, object]:
    """The type as a whole key, and as the first and the last part of one."""
    keys = Table[declared, int]()
    pairs = Table[tuple[declared, declared], int]()

    @operation
    def file(self: Service, ctx: Context, number: int, value: declared) -> list[declared]:
        keys.put(ctx, value, number)
        pairs.put(ctx, (value, value), number)
        ((pair, _),) = pairs.items(ctx, value)
        return [*pair, *[key for key, _ in keys.items(ctx)]]

    return {"keys": keys, "pairs": pairs, "file": file}


def _members() -> dict[str, object]:
    members: dict[str, object] = {}
    for name, sample in SAMPLES.items():
        uses = _as_row(sample.declared) | _as_index_value(sample.declared)
        if sample.is_key:
            uses |= _as_key(sample.declared)
        members |= {f"{use}_{name}": member for use, member in uses.items()}
    return members


Shelves: Any = type("Shelves", (Service,), _members())
