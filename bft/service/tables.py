"""A typed service's data: `Table`, a sorted mapping in the store, with its indexes and migrations.

    TABLE/KEY                   the row; after `GENERATION:` if that is above 1 (see `bft.service.migrations`)
    $indexes/INDEX/VALUE KEY    KEY

A row has an entry in exactly the indexes that exist in its generation, and the entry is computed from the row as it is
stored.  So a row can always be replaced or deleted, even if a migration fails on it.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, NamedTuple, TypeVar, get_args, get_origin, overload

from bft.rules.refusals import TypedRefusal
from bft.service.keys import KeyPart, key_part, sortable
from bft.service.marks import require_version
from bft.service.migration_progress import progress_of
from bft.service.pages import Page, after_cursor, page_of, page_size
from bft.service.state_machine import Context, ReadContext, ReadStore
from bft.service.values import Codec

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")
T = TypeVar("T")

_STAMP: Final = re.compile(rb"([0-9]+):")  # no JSON begins like this


class Migration(Generic[K, V]):
    """A conversion of a table's rows; see `Table.migration`."""

    name: str
    retired: Final = None

    def __init__(self, table: "Table[K, V]", convert: Callable[[K, V, int], V], since: int) -> None:
        require_version(since, "`since` of a migration")
        if since == 1:
            raise TypeError("a migration belongs to a later version than the first: give it `since=2`")
        self.table: Final = table
        self.convert: Final = convert
        self.since: Final = since

    def declare(self, name: str, where: str) -> None:
        """Called when the service's class is defined.  Raises TypeError."""
        if any(other.since == self.since for other in self.table._migrations):
            raise TypeError(f"{where}: a table has one migration for each version: combine the functions")
        self.name = name
        self.table._migrations.append(self)
        self.table._migrations.sort(key=lambda each: each.since)
        self.table._steps.add(self.since)


class _Stored(NamedTuple):
    generation: int
    json: bytes


class Table(Generic[K, V]):
    """Rows of the type V under keys of the type K, declared in a service's class: ``balances = Table[str, int]()``.

    A key is a str, an int, a Decimal, a datetime, a date, a timedelta, a UUID, or a tuple of them.  In the store a row
    has the key ``balances/north``, or ``payments/north/invoice-17`` for a tuple, so the policy's quotas can bound a
    table or a part of it.  Every read returns a new object: a change to it lasts only if you `put` it.

    From the version `retired` on, rows can still be read and deleted, but `put` raises TypeError.
    """

    _prefix: bytes
    _parts: tuple[KeyPart, ...]
    _is_tuple: bool
    rows: Codec[V]

    def __init__(self, *, retired: int | None = None) -> None:
        if retired is not None:
            require_version(retired, "`retired` of a table")
        self.retired: Final = retired
        self._indexes: Final[list[Index[Any, K, V]]] = []  # by name
        self._migrations: Final[list[Migration[K, V]]] = []  # by version
        self._steps: Final[set[int]] = set()  # the versions in which either of them changes
        self._parts_made = 0  # indexes and migrations, including those that were given no name

    def declare(self, name: str, where: str) -> None:
        """Called when the service's class is defined.  Raises TypeError."""
        declared = get_args(getattr(self, "__orig_class__", None))
        if not declared:
            raise TypeError(f"{where} needs the types of its keys and rows, as in Table[str, int]()")
        self.name = name
        self._prefix, self._is_tuple = name.encode() + b"/", get_origin(declared[0]) is tuple
        parts = get_args(declared[0]) if self._is_tuple else declared[:1]
        self._parts = tuple([key_part(each, where, is_last=at == len(parts)) for at, each in enumerate(parts, 1)])
        self.key_types = [part.type for part in self._parts]
        self._key_weight = sum([part.weight for part in self._parts])
        self._single = None if self._is_tuple else self._parts[0].encode
        self.rows = Codec(declared[1], f"a row of {where}")

    def index(
        self, value_of: Callable[[V], T | None], *, unique: bool = False, since: int = 1, retired: int | None = None
    ) -> "Index[T, K, V]":
        """Declare an index, in the table's class: ``by_owner = warrants.index(lambda warrant: warrant.owner)``.

        `value_of` may depend only on the row, and must never change.  It returns a value or a flat tuple, or None to
        leave the row out.  With `unique`, `put` refuses a second row with the same value, with `duplicate`.
        """
        self._parts_made += 1
        return Index(self, value_of, unique=unique, since=since, retired=retired)

    def migration(self, convert: Callable[[K, V, int], V], *, since: int) -> Migration[K, V]:
        """Declare, in the table's class, that the rows from before the version `since` are to be converted.

        ``convert(key, row, version)`` returns the new row, and may depend only on its arguments.  `version` is the one
        in force, for a later correction.  It must not change a row's value in an index that existed before.
        """
        self._parts_made += 1
        return Migration(self, convert, since)

    # --- single rows

    @overload
    def get(self, ctx: ReadContext, key: K) -> V | None: ...

    @overload
    def get(self, ctx: ReadContext, key: K, default: D) -> V | D: ...

    def get(self, ctx: ReadContext, key: K, default: D | None = None) -> V | D | None:
        """The row under `key`, or `default`."""
        data = ctx.store.get(self._key(key))
        self._charge_key(ctx)
        if data is None:
            return default
        return self._current(ctx, key, data) if self._steps else self.rows.read(ctx, data)

    def require(self, ctx: ReadContext, key: K) -> V:
        """The row under `key`.  Refuses the operation with ApplicationError `not_found` if there is none."""
        data = ctx.store.get(self._key(key))
        self._charge_key(ctx)
        if data is None:
            raise TypedRefusal.ROW_MISSING.error(table=self.name)
        return self._current(ctx, key, data)

    def has(self, ctx: ReadContext, key: K) -> bool:
        """Whether there is a row under `key`."""
        data = ctx.store.get(self._key(key))
        self._charge_key(ctx)
        return data is not None

    def put(self, ctx: Context, key: K, row: V) -> None:
        """Write a row.  Raises TypeError if the key or the row has another type than declared.

        A unique index raises ApplicationError, and then nothing is written: `duplicate`, or `migrating` for a new value
        while the index is being filled.
        """
        if self.retired is not None and ctx.version >= self.retired:
            raise TypeError(f"the table {self.name} is retired since version {self.retired}")
        if self._steps and ctx.version >= min(self._steps):
            self._put_with_indexes(ctx, key, row)
        else:
            ctx.store.put(self._key(key), self.rows.encode(ctx, row))
        self._charge_key(ctx)

    def delete(self, ctx: Context, key: K) -> bool:
        """Remove a row; False if there was none."""
        place = self._key(key)
        if self._steps and ctx.version >= min(self._steps):
            old = self._values_in(ctx, ctx.store.get(place))
            self._move_entries(ctx, place, old, {})
        existed = ctx.store.delete(place)
        self._charge_key(ctx)
        return existed

    # --- ranges

    def items(
        self, ctx: ReadContext, *leading: Any, after: K | None = None, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Yield keys and rows in the order of the keys in the store, at most `limit`.

        With `leading`, only the keys that are tuples with these first parts.  With `after`, only those that follow it.
        """
        start, end = self._range(leading)
        if after is not None:
            start, end = (start, min(end, self._key(after))) if reverse else (max(start, self._key(after) + b"\0"), end)
        rows = ctx.store.range(start, max(start, end), limit=limit, reverse=reverse)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        for place, data in rows:
            self._charge_key(ctx)
            key = self._key_in(place[len(self._prefix) :])
            yield key, self._current(ctx, key, data) if self._steps else self.rows.read(ctx, data)

    def page(
        self, ctx: ReadContext, *leading: Any, cursor: str | None = None, limit: int = 100, reverse: bool = False
    ) -> Page[K, V]:
        """As `items`, for a client, which passes the `cursor` of one page to get the next.

        A page has at most 1,000 rows and about 256 KiB, whatever `limit` is.  A cursor shows the last row's key.
        """
        start, end = after_cursor(cursor, self._prefix, *self._range(leading), reverse=reverse)
        limit = page_size(limit)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        found = ctx.store.range(start, max(start, end), limit=limit + 1, reverse=reverse)
        skipped = len(self._prefix)
        return page_of(ctx, ((place[skipped:], place[skipped:], data) for place, data in found), limit, self._decoded)

    def count(self, ctx: ReadContext, *leading: Any) -> int:
        """How many rows `items` would yield; the cost does not depend on their number."""
        return ctx.store.count(*self._range(leading))[0]

    # --- for indexes and migrations; here a key is the bytes that follow the table's name in the store

    def _generation(self, version: int) -> int:
        """The generation of the rows that are written under this version of the service."""
        return max([step for step in self._steps if step <= version], default=1)

    def _stored(self, store: ReadStore, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        for place, data in store.range(self._prefix + start, self._prefix[:-1] + b"0"):
            yield place[len(self._prefix) :], data

    def _count_stored(self, store: ReadStore, start: bytes) -> int:
        return store.count(self._prefix + start, self._prefix[:-1] + b"0")[0]

    def _stored_under(self, store: ReadStore, key: bytes) -> bytes | None:
        return store.get(self._prefix + key)

    def _decoded(self, ctx: ReadContext, key: bytes, data: bytes) -> tuple[K, V]:
        self._charge_key(ctx)
        typed = self._key_in(key)
        return typed, self._current(ctx, typed, data)

    def _migrate_row(self, ctx: Context, key: bytes, data: bytes) -> bool:
        """Bring a row to the newest generation; return whether a new unique index has met a duplicate."""
        if _stored(data).generation == self._generation(ctx.version):
            return False
        ctx.store.charge(ctx.store.rules.prices.migrated_row)
        old = self._values_in(ctx, data)
        _, row = self._decoded(ctx, key, data)
        new = self._values_of(ctx, row, ctx.version)
        is_duplicate = any(index.unique and index not in old and index._holds(ctx, new[index]) for index in new)
        self._move_entries(ctx, self._prefix + key, old, new)
        ctx.store.put(self._prefix + key, self._stamped(ctx, self.rows.encode(ctx, row)))
        return is_duplicate

    def _current(self, ctx: ReadContext, key: K, data: bytes) -> V:
        """The row as the migrations up to the version in force leave it."""
        generation, json = _stored(data)
        row = self.rows.read(ctx, json)
        missed = [each for each in self._migrations if generation < each.since <= ctx.version]
        if not missed:
            return row
        before = self._values_of(ctx, row, generation)
        for migration in missed:
            ctx.store.charge(ctx.store.rules.prices.migrated_row)
            row = self.rows.read(ctx, self.rows.encode(ctx, migration.convert(key, row, ctx.version)))
        after = self._values_of(ctx, row, ctx.version)
        for index in self._indexes:
            if index._exists_in(generation) and index._exists_in(ctx.version) and before.get(index) != after.get(index):
                raise TypeError(
                    f"a migration changes a value in the index {index.name}: give a new index the migration's `since`, "
                    "or retire an old one and add another"
                )
        return row

    def _put_with_indexes(self, ctx: Context, key: K, row: V) -> None:
        place = self._key(key)
        json = self.rows.encode(ctx, row)
        if not any(index.since <= ctx.version for index in self._indexes):
            ctx.store.put(place, self._stamped(ctx, json))
            return
        data = ctx.store.get(place)
        old = self._values_in(ctx, data)
        new = self._values_of(ctx, self.rows.read(ctx, json), ctx.version)  # as later readers will see the row
        for index, value in new.items():
            if index.unique and value != old.get(index) and not self._had_value(ctx, index, value, key, data):
                index._require_complete(ctx)
                if index._holds(ctx, value):
                    raise TypedRefusal.DUPLICATE.error(index=index.name)
        with ctx.atomic():  # the store may refuse a long entry, and the operation may catch that
            self._move_entries(ctx, place, old, new)
            ctx.store.put(place, self._stamped(ctx, json))

    def _had_value(self, ctx: Context, index: "Index[Any, K, V]", value: bytes, key: K, data: bytes | None) -> bool:
        """Whether a row that is older than the index has this value already."""
        if data is None or index._exists_in(_stored(data).generation):
            return False
        return index._encoded_value(ctx, self._current(ctx, key, data)) == value

    def _values_in(self, ctx: ReadContext, data: bytes | None) -> "_Values":
        """The values under which a stored row has entries."""
        if data is None:
            return {}
        generation, json = _stored(data)
        if not any(index._exists_in(generation) for index in self._indexes):
            return {}
        return self._values_of(ctx, self.rows.read(ctx, json), generation)

    def _values_of(self, ctx: ReadContext, row: V, version: int) -> "_Values":
        values = {index: index._encoded_value(ctx, row) for index in self._indexes if index._exists_in(version)}
        return {index: value for index, value in values.items() if value is not None}

    def _move_entries(self, ctx: Context, place: bytes, old: "_Values", new: "_Values") -> None:
        key = place[len(self._prefix) :]
        for index, value in old.items():
            if new.get(index) != value:
                ctx.store.delete(index._prefix + value + key)
        for index, value in new.items():
            if old.get(index) != value:
                ctx.store.put(index._prefix + value + key, key)

    def _stamped(self, ctx: ReadContext, json: bytes) -> bytes:
        generation = self._generation(ctx.version)
        return json if generation == 1 else b"%d:%s" % (generation, json)

    # --- keys

    def _charge_key(self, ctx: ReadContext) -> None:
        store = ctx.store
        store.surcharge(store.rules.prices.table_key * self._key_weight)

    def _key(self, key: Any) -> bytes:
        if self._single is not None:
            return self._prefix + self._single(key)
        if not isinstance(key, tuple) or len(key) != len(self._parts):
            raise TypeError(f"a key of this table is a tuple of {len(self._parts)} parts")
        return self._prefix + b"/".join([part.encode(each) for part, each in zip(self._parts, key, strict=True)])

    def _key_in(self, key: bytes) -> Any:
        parts = []
        for part, text in zip(self._parts, key.split(b"/", len(self._parts) - 1), strict=True):
            parts.append(part.decode(text))  # a comprehension would add a frame, which version 1 of execution counts
        return tuple(parts) if self._is_tuple else parts[0]

    def _range(self, leading: tuple[Any, ...]) -> tuple[bytes, bytes]:
        if len(leading) >= len(self._parts):
            raise TypeError("these are not the first parts of a tuple, but a whole key: use `get`")
        start = self._prefix + b"".join([self._parts[at].encode(part) + b"/" for at, part in enumerate(leading)])
        return start, start[:-1] + b"0"  # the character after the slash


def _stored(data: bytes) -> _Stored:
    stamp = _STAMP.match(data)
    return _Stored(1, data) if stamp is None else _Stored(int(stamp[1]), data[stamp.end() :])


class Index(Generic[T, K, V]):
    """The rows of a table in the order of their values of the type T, and then of their keys; see `Table.index`.

    Until a new index has been filled, every method raises ApplicationError `migrating`.  Outside the versions that have
    the index, every method raises TypeError.
    """

    name: str
    _prefix: bytes

    def __init__(
        self, table: Table[K, V], value_of: Callable[[V], T | None], *, unique: bool, since: int, retired: int | None
    ) -> None:
        require_version(since, "`since` of an index")
        if retired is not None:
            require_version(retired, "`retired` of an index")
        self.table: Final = table
        self.unique: Final = unique
        self.since: Final = since
        self.retired: Final = retired
        self._value_of: Final = value_of

    def declare(self, name: str, _where: str) -> None:
        """Called when the service's class is defined."""
        self.name = name
        self._prefix = b"$indexes/%s/" % name.encode()
        self.table._indexes.append(self)
        self.table._indexes.sort(key=lambda each: each.name)
        self.table._steps.update([self.since, self.retired or self.since])

    def get(self, ctx: ReadContext, value: T) -> tuple[K, V] | None:
        """The key and the row with this value, or None.  Raises ApplicationError `duplicate` if there are several."""
        start = self._prefix + self._encoded(ctx, value)
        found = list(self._rows(ctx, start, start[:-1] + b"\x01", limit=2, reverse=False))
        if len(found) > 1:
            raise TypedRefusal.AMBIGUOUS.error(index=self.name)
        return self.table._decoded(ctx, *found[0][1:]) if found else None

    def items(
        self,
        ctx: ReadContext,
        *leading: Any,
        start: Any = None,
        stop: Any = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Yield keys and rows, at most `limit`.

        With `leading`, only the rows with this value, or whose tuple begins with these parts.  With `start` and `stop`,
        only those whose value, or next part, is at least `start` and less than `stop`.
        """
        for _, key, data in self._rows(ctx, *self._range(ctx, leading, start, stop), limit=limit, reverse=reverse):
            yield self.table._decoded(ctx, key, data)

    def page(
        self,
        ctx: ReadContext,
        *leading: Any,
        start: Any = None,
        stop: Any = None,
        cursor: str | None = None,
        limit: int = 100,
        reverse: bool = False,
    ) -> Page[K, V]:
        """As `items`, for a client; see `Table.page`."""
        first, end = after_cursor(cursor, self._prefix, *self._range(ctx, leading, start, stop), reverse=reverse)
        limit = page_size(limit)
        return page_of(ctx, self._rows(ctx, first, end, limit=limit + 1, reverse=reverse), limit, self.table._decoded)

    def count(self, ctx: ReadContext, *leading: Any, start: Any = None, stop: Any = None) -> int:
        """How many rows `items` would yield; the cost does not depend on their number."""
        self._require_complete(ctx)
        first, end = self._range(ctx, leading, start, stop)
        return ctx.store.count(first, max(first, end))[0]

    # --- for the table

    def _exists_in(self, version: int) -> bool:
        return self.since <= version and (self.retired is None or version < self.retired)

    def _encoded_value(self, ctx: ReadContext, row: V) -> bytes | None:
        value = self._value_of(row)
        if value is None:
            ctx.store.charge(ctx.store.rules.prices.index_part)
            return None
        return self._encoded(ctx, value)

    def _holds(self, ctx: ReadContext, value: bytes) -> bool:
        """Whether some row has this encoded value."""
        return (
            next(ctx.store.range(self._prefix + value, self._prefix + value[:-1] + b"\x01", limit=1), None) is not None
        )

    def _require_complete(self, ctx: ReadContext) -> None:
        if not self._exists_in(ctx.version):
            raise TypeError(f"version {ctx.version} of the service has no index {self.name}: check `ctx.version`")
        is_filled = self.since == 1 or progress_of(ctx.store, self.table.name).complete >= self.since
        if not is_filled and self.table._count_stored(ctx.store, b""):
            raise TypedRefusal.MIGRATING.error(index=self.name)

    def _encoded(self, ctx: ReadContext, value: object) -> bytes:
        """The parts, and a zero, with which no part begins."""
        return self._parts(ctx, value if isinstance(value, tuple) else (value,)) + b"\0"

    def _parts(self, ctx: ReadContext, parts: tuple[object, ...]) -> bytes:
        ctx.store.charge(ctx.store.rules.prices.index_part * len(parts))
        return b"".join(map(sortable, parts))

    def _range(self, ctx: ReadContext, leading: tuple[object, ...], start: object, stop: object) -> tuple[bytes, bytes]:
        shared = self._prefix + self._parts(ctx, leading)
        first = b"" if start is None else self._parts(ctx, (start,))
        end = b"\xff" if stop is None else self._parts(ctx, (stop,))
        if start is not None or stop is not None:
            self._require_type_of_part(ctx, shared, [each for each in (start, stop) if each is not None])
        return shared + first, shared + end

    def _require_type_of_part(self, ctx: ReadContext, shared: bytes, bounds: list[object]) -> None:
        """A bound of another type than the entries would select all of them, or none."""
        entry = next(ctx.store.range(shared + sortable(None) + b"\xff", shared + b"\xff", limit=1), None)
        for bound in bounds:
            if entry is not None and sortable(bound)[0] != entry[0][len(shared)]:
                raise TypeError(
                    f"the index {self.name} has values of another type than the bound, a {type(bound).__name__}"
                )

    def _rows(
        self, ctx: ReadContext, start: bytes, end: bytes, *, limit: int | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes, bytes]]:
        """The cursor, the key and the data of each row."""
        self._require_complete(ctx)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        for entry, key in ctx.store.range(start, max(start, end), limit=limit, reverse=reverse):
            data = self.table._stored_under(ctx.store, key)
            if data is None:
                raise TypeError(f"the function of the index {self.name} has changed: retire it, and add another")
            yield entry[len(self._prefix) :], key, data


_Values = dict[Index[Any, Any, Any], bytes]
