"""The built-in queries that read any table of a typed service.

A replica answers them itself, so a service cannot be tricked into forwarding one.  The encoding is in
docs/reference/typed-encoding.md.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache
from typing import Annotated, Any, Final

import msgspec.json
from msgspec import Meta, Raw
from msgspec.structs import asdict

from bft.protocol.contract.canonical import decoding_work_of, dumps_in_order, malformed_call, work_of
from bft.protocol.contract.grants import ALL_TABLES
from bft.protocol.contract.state_machine import ReadContext, unguarded
from bft.protocol.contract.typed_hooks import TablesOfRoles
from bft.protocol.contract.users import ACT_FOR_USERS, split_roles, split_user
from bft.protocol.rules.limits import PAGE_ROW_BYTES_MAX, PAGE_WORK_MAX, SELECTED_PARTS_MAX
from bft.protocol.rules.refusals import TypedRefusal, quoted_name
from bft.protocol.values.completion import completer
from bft.protocol.values.names import current_schema, has_renamed
from bft.protocol.values.scalars import Writer
from bft.protocol.values.table_calls import ROW_SCHEMA, page_size
from bft.service.calls import Method
from bft.service.migrations import report_on
from bft.service.pages import after_cursor, page_of
from bft.service.table_selection import Part, index_range, key_parts, key_writer
from bft.service.tables import Index, Table, split_stamp

_Parts = Annotated[tuple[Part, ...], Meta(max_length=SELECTED_PARTS_MAX)]
_AnyTable = Table[Any, Any]


def answer_table_query(
    tables: Mapping[str, _AnyTable], ctx: ReadContext, call: bytes, tables_of_roles: TablesOfRoles
) -> bytes:
    """Answer any bytes that begin with `TABLE_QUERY`.  Raises ApplicationError.

    `tables_of_roles` is `Policy.readable_tables` for the client.
    """
    prices = ctx.store.rules.prices
    method = next((each for each in (LIST, GET, PAGE) if call.startswith(each.head)), None)
    if method is None:
        raise malformed_call()
    caller = ctx.client_name
    roles = None
    if call.endswith(b"]]"):
        call, roles = split_roles(call)
    if call.endswith(b'"]'):
        call, user = split_user(call)
        ctx.require(ACT_FOR_USERS)
        caller = f"the user {user} of {ctx.client_name}"
        roles = roles or ()  # unlike other rights, this one reaches a user only through a selected role
    granted = tables_of_roles(roles)
    ctx.store.charge(prices.selected_rule * len(granted))
    if not any(granted):
        raise TypedRefusal.TABLES_DENIED.error(name=caller)
    reader = _Reader(tables, caller, granted)
    answer: bytes = method.function(reader, ctx, **asdict(method.arguments_of(ctx, call)))
    return answer


class _Reader:
    """The tables as one caller may see them."""

    def __init__(self, tables: Mapping[str, _AnyTable], caller: str, granted: Iterable[Collection[str]]) -> None:
        self._tables: Final = tables
        self._caller: Final = caller
        self._granted: Final = [names for names in granted if names]

    def list(self, ctx: ReadContext) -> bytes:
        readable = [each for each in self._tables.values() if self._may_read(each._names.until(ctx.version))]
        readable.sort(key=lambda each: each._names.at(ctx.version))
        answer = dumps_in_order([_description(ctx, table) for table in readable])
        ctx.store.charge(work_of(answer, ctx.store.rules.prices))
        return answer

    def get(self, ctx: ReadContext, table: str, key: _Parts) -> bytes:
        found = self._table(ctx, table)
        if len(key) != len(found._parts):
            raise TypedRefusal.KEY_PARTS.error(table=table, types=", ".join(found.key_types), count=len(key))
        encoded = b"/".join(key_parts(ctx, found, key))
        data = found._stored_under(ctx.store, encoded)
        if data is None:
            return b"null"
        _, item = _Items(ctx, found).of(ctx, encoded, data)
        return dumps_in_order(item | _renames(ctx, found))

    def page(
        self,
        ctx: ReadContext,
        *,
        table: str,
        index: str | None = None,
        leading: _Parts = (),
        start: Part = None,
        stop: Part = None,
        cursor: str | None = None,
        limit: int = 100,
        reverse: bool = False,
    ) -> bytes:
        found = self._table(ctx, table)
        limit = page_size(limit)
        if index is not None:
            ordered = _index(ctx, found, index)
            selected = index_range(ctx, ordered, leading, start, stop)
            first, end = after_cursor(cursor, ordered._prefix, *selected, reverse=reverse)
            rows = ordered._rows(ctx, first, end, limit=limit + 1, reverse=reverse)
        elif start is not None or stop is not None:
            raise TypedRefusal.BOUND_WITHOUT_INDEX.error()
        else:
            first, end = after_cursor(cursor, found._prefix, *_key_range(ctx, found, leading), reverse=reverse)
            ctx.store.charge(ctx.store.rules.prices.table_range)
            stored = unguarded(ctx.store).range(first, max(first, end), limit=limit + 1, reverse=reverse)
            skipped = len(found._prefix)
            rows = ((place[skipped:], place[skipped:], data) for place, data in stored)
        items = _Items(ctx, found)
        page = page_of(ctx, rows, limit, items.of, is_full=None if items.need_service else items.is_full)
        return dumps_in_order(
            {"items": [each.row for each in page.items], "cursor": page.cursor, **_renames(ctx, found)}
        )

    def _may_read(self, names: Iterable[str]) -> bool:
        """Return whether the policy grants a table under any of its names."""
        return any(name in tables for name in (*names, ALL_TABLES) for tables in self._granted)

    def _table(self, ctx: ReadContext, name: str) -> _AnyTable:
        """Return the table that has or had this name, if the caller may read it.  Raises ApplicationError."""
        found = next((each for each in self._tables.values() if name in each._names.until(ctx.version)), None)
        if not self._may_read([name] if found is None else found._names.until(ctx.version)):
            raise TypedRefusal.TABLE_DENIED.error(name=self._caller, table=quoted_name(name))
        if found is None:
            raise TypedRefusal.TABLE_UNKNOWN.error(table=quoted_name(name))
        return found


def _description(ctx: ReadContext, table: _AnyTable) -> dict[str, object]:
    migration = report_on(table, ctx.store, ctx.version)
    *former, name = table._names.until(ctx.version)
    description: dict[str, object] = {
        "name": name,
        "key_types": table.key_types,
        "row_schema": current_schema(table.rows.schema(ctx.version)),
        "indexes": list(_indexes(ctx, table)),
        "rows": table._count_stored(ctx.store, b""),
        "set_aside": 0 if migration is None else migration.set_aside,
    }
    if former:
        description["former_names"] = former
    return description


def _renames(ctx: ReadContext, table: _AnyTable) -> dict[str, object]:
    """Return what a reader needs to give the rows their current names.  An older reader ignores it."""
    schema = _schema_if_renamed(table, ctx.version)
    if not schema:
        return {}
    ctx.store.charge(work_of(schema, ctx.store.rules.prices))
    return {ROW_SCHEMA: Raw(schema)}


@cache  # no query is charged for the search
def _schema_if_renamed(table: _AnyTable, version: int) -> bytes:
    schema = table.rows.schema(version)
    return dumps_in_order(schema) if has_renamed(schema) else b""


def _indexes(ctx: ReadContext, table: _AnyTable) -> dict[str, Index[Any, Any, Any]]:
    return {each.name: each for each in table._indexes if each._exists_in(ctx.version)}


def _index(ctx: ReadContext, table: _AnyTable, name: str) -> Index[Any, Any, Any]:
    indexes = _indexes(ctx, table)
    if name not in indexes:
        names = ", ".join(indexes) or "none"
        raise TypedRefusal.INDEX_UNKNOWN.error(table=table._names.at(ctx.version), index=quoted_name(name), names=names)
    return indexes[name]


def _key_range(ctx: ReadContext, table: _AnyTable, leading: tuple[Part, ...]) -> tuple[bytes, bytes]:
    """Return the range of the keys that begin with these parts, which may be a whole key."""
    if len(leading) > len(table._parts):
        raise TypedRefusal.KEY_PARTS.error(
            table=table._names.at(ctx.version), types=", ".join(table.key_types), count=len(leading)
        )
    shared = b"/".join([table._names.first.encode(), *key_parts(ctx, table, leading)])
    if len(leading) == len(table._parts):
        return shared, shared + b"\0"
    return shared + b"/", shared + b"0"  # the character after the slash


class _Items:
    """Converts the stored rows of a table, for one answer, to what the service would read."""

    def __init__(self, ctx: ReadContext, table: _AnyTable) -> None:
        self._table: Final = table
        self._key_as_json: Final = key_writer(ctx, table)
        self.need_service: Final = not ctx.store.rules.lists_stored_rows or _needs_service(ctx, table)
        self._complete: Final = None if self.need_service else _completer(table, ctx.version)
        self._work = 0  # of the completed rows, as is the next
        self._bytes = 0

    def of(self, ctx: ReadContext, key: bytes, data: bytes) -> tuple[bytes, dict[str, object]]:
        """Return a row with its key.  A row that cannot be converted is shown as stored, so that it blocks no page."""
        table = self._table
        table._charge_key(ctx)
        typed = table._key_in(key)
        shown = self._key_as_json(typed)
        _, json = split_stamp(data)
        try:
            if self.need_service:
                json = table.rows.encode(ctx, table._current(ctx, typed, data))
            elif self._complete is not None:
                json = self._completed(ctx, self._complete, json)
        except MemoryError:  # depends on the host
            raise
        except Exception:  # noqa: BLE001 - a migration may raise anything
            ctx.store.charge(ctx.store.rules.prices.refusal)  # raises again if the error was `too_much_work`
            return key, {"key": shown, "row": Raw(json), "unconverted": True}
        return key, {"key": shown, "row": Raw(json)}

    def _completed(self, ctx: ReadContext, complete: Writer, json: bytes) -> bytes:
        prices = ctx.store.rules.prices
        ctx.store.surcharge(decoding_work_of(json, prices))
        completed = dumps_in_order(complete(msgspec.json.decode(json)))
        work = prices.encoding_factor * work_of(completed, prices)
        ctx.store.surcharge(work)
        self._work += work
        self._bytes += len(completed)
        return completed

    def is_full(self) -> bool:
        """Return whether the rows have grown so much, or taken so much work, that their page must end."""
        return self._bytes > PAGE_ROW_BYTES_MAX or self._work > PAGE_WORK_MAX


def _needs_service(ctx: ReadContext, table: _AnyTable) -> bool:
    """Return whether reading a row may run the service's code."""
    if table.rows.has_post_init or table.rows.computed_defaults:
        return True
    migration = report_on(table, ctx.store, ctx.version) if table._migrations else None
    return migration is not None and (not migration.is_complete or migration.set_aside > 0)


@cache
def _completer(table: _AnyTable, version: int) -> Writer | None:
    """Return the conversion of a row from any earlier version, or None if no such row can lack anything."""
    return completer(table.rows.declaration(version)) if version > 1 else None


def _declared(function: Callable[..., bytes]) -> Method:
    method = Method(function)
    name = f"$tables.{function.__name__}"
    method.declare(name, name)
    return method


LIST: Final = _declared(_Reader.list)
GET: Final = _declared(_Reader.get)
PAGE: Final = _declared(_Reader.page)
