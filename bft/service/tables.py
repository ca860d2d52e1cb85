"""The data of a typed service, which is `Table`, a sorted mapping, with its indexes and migrations.

    TABLE/KEY                   the row, prefixed with `GENERATION:` if that is above 1 (see `bft.service.migrations`)
    $indexes/INDEX/VALUE KEY    KEY

A row has entries in exactly those indexes that exist in its generation, and each entry is computed from the row as it
is stored.  A row can therefore always be replaced or deleted, even if a migration fails on it.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, get_args, get_origin, overload

from msgspec import Struct

from bft.protocol.contract.call_stack import (
    lend_levels,
    own_code,
    resume_counting,
    stop_counting,
    uncounted,
    uncounted_steps,
)
from bft.protocol.contract.confined_call import CALL, SCALARS, json_of
from bft.protocol.contract.state_machine import Context, ReadContext, unguarded
from bft.protocol.contract.stores import ReadStore
from bft.protocol.rules.limits import STORE_KEY_BYTES_MAX
from bft.protocol.rules.refusals import TypedRefusal
from bft.protocol.values.codec import Codec
from bft.protocol.values.keys import KeyPart, key_part, sortable
from bft.protocol.values.marks import Names, require_version, unaliased
from bft.protocol.values.table_calls import page_size
from bft.service.migration_progress import progress_of
from bft.service.pages import Page, after_cursor, page_of
from bft.service.usage import used_as

_STAMP: Final = re.compile(rb"([0-9]+):")  # valid JSON never begins like this


class Migration[K, V]:
    """A conversion of a table's rows; see `Table.migration`."""

    name: str
    retired: Final = None

    def __init__(self, table: Table[K, V], convert: Callable[[K, V, int], V], since: int) -> None:
        require_version(since, "`since` of a migration")
        if since == 1:
            raise TypeError("`since` of a migration must be at least 2, got 1: there are no earlier rows to convert")
        self.table: Final = table
        self.convert: Final = convert
        self.since: Final = since

    def declare(self, name: str, where: str) -> None:
        """Register the migration with its table when the service's class is defined.

        Raises TypeError if the table already has a migration for the same version.
        """
        if any(other.since == self.since for other in self.table._migrations):
            raise TypeError(f"{where}: a table can have only one migration for each version: combine the functions")
        self.name = name
        self.table._migrations.append(self)
        self.table._migrations.sort(key=lambda each: each.since)
        self.table._steps.add(self.since)


class _Layout(Struct, frozen=True):
    """How one version of the service writes a table's rows."""

    generation: int
    stamp: bytes  # precedes each row
    indexes: list[Index[Any, Any, Any]]
    has_steps: bool  # this version or an earlier one has added an index or a migration
    has_had_indexes: bool


class Table[K, V]:
    """A sorted mapping from keys of type K to rows of type V.

    Declare it as an attribute of the service's class: ``balances = Table[str, int]()``.

    A key can be a str, an int, a Decimal, a datetime, a date, a timedelta, a UUID, or a tuple of these.  A row is
    stored under a key such as ``balances/north``, or ``payments/north/invoice-17`` for a tuple, so the policy's quotas
    can limit a whole table or a part of it.  Every read returns a new object.  An operation that changes this object
    must `put` it back, and fails otherwise.

    If `retired` is specified, then from that version on rows can still be read and deleted, but `put` raises TypeError.
    `renamed_from` maps each version that renamed the table to its previous name, as in ``renamed_from={2: "loans"}``.
    The rows stay under the first name.
    """

    _prefix: bytes
    _parts: tuple[KeyPart, ...]
    _is_tuple: bool
    rows: Codec[V]

    @used_as("balances = Table[str, int]()")
    def __init__(self, *, retired: int | None = None, renamed_from: Mapping[int, str] | None = None) -> None:
        if retired is not None:
            require_version(retired, "`retired` of a table")
        self.retired: Final = retired
        self._renamed_from: Final = renamed_from
        self._indexes: Final[list[Index[Any, K, V]]] = []  # sorted by name
        self._migrations: Final[list[Migration[K, V]]] = []  # sorted by version
        self._steps: Final[set[int]] = set()  # the versions in which the indexes or the migrations change
        self._layout: Final = lru_cache(maxsize=64)(self._layout_in)  # must not be called before the class is complete
        self._parts_made = 0  # the number of indexes and migrations, including those never assigned to an attribute

    def declare(self, name: str, where: str) -> None:
        """Set the table's name and types when the service's class is defined.

        Raises TypeError if the types are missing or unsupported.
        """
        declared = get_args(getattr(self, "__orig_class__", None))
        if not declared:
            raise TypeError(f"{where} must specify the types of its keys and rows, as in Table[str, int]()")
        self._names = Names(name, self._renamed_from, where)
        self.name = name
        self._prefix = self._names.first.encode() + b"/"
        self._declared_key = key = unaliased(declared[0])
        self._is_tuple = get_origin(key) is tuple
        parts = get_args(key) if self._is_tuple else (key,)
        self._parts = tuple([key_part(each, where, is_last=at == len(parts)) for at, each in enumerate(parts, 1)])
        self.key_types = [part.type for part in self._parts]
        self._key_weight = sum([part.weight for part in self._parts])
        self._encoders = [part.encode for part in self._parts]
        self._decoders = [part.decode for part in self._parts]
        self.rows = Codec(declared[1], f"a row of {where}")

    @used_as("by_owner = books.index(lambda book: book.owner, unique=False)")
    def index[T](
        self, value_of: Callable[[V], T | None], *, unique: bool = False, since: int = 1, retired: int | None = None
    ) -> Index[T, K, V]:
        """Declare an index on this table: ``by_owner = warrants.index(lambda warrant: warrant.owner)``.

        The index must be declared in the same class as the table.  `value_of` returns a value or a flat tuple of
        values, or None to omit the row from the index.  It must depend only on the row, and must never change.

        If `unique` is true, `put` refuses a second row with the same value by raising ApplicationError `duplicate`.
        """
        self._parts_made += 1
        return Index(self, value_of, unique=unique, since=since, retired=retired)

    @used_as("in_cents = books.migration(convert, since=2)")
    def migration(self, convert: Callable[[K, V, int], V], *, since: int) -> Migration[K, V]:
        """Declare a conversion for the rows that were written before version `since`.

        The migration must be declared in the same class as the table.  ``convert(key, row, version)`` returns the new
        row, and must depend only on its arguments.  `version` is the version in force.  A later release may correct
        the conversion.  The conversion must not change a row's value in any index that already existed.
        """
        self._parts_made += 1
        return Migration(self, convert, since)

    # --- single rows

    @overload
    def get(self, ctx: ReadContext, key: K) -> V | None: ...

    @overload
    def get[D](self, ctx: ReadContext, key: K, default: D) -> V | D: ...

    def get[D](self, ctx: ReadContext, key: K, default: D | None = None) -> V | D | None:
        """Return the row stored under `key`, or `default` if there is none."""
        limit = stop_counting()
        try:
            data = unguarded(ctx.store).get(self._key(ctx, key))
            self._charge_key(ctx)
            if data is None:
                return default if type(default) in SCALARS else self._hand_out(ctx, key, default)
            return self._current(ctx, key, data) if self._steps else self._read(ctx, key, data)
        finally:
            resume_counting(limit)

    @uncounted
    def require(self, ctx: ReadContext, key: K) -> V:
        """Return the row stored under `key`.  Raises ApplicationError `not_found` if there is none."""
        data = unguarded(ctx.store).get(self._key(ctx, key))
        self._charge_key(ctx)
        if data is None:
            raise TypedRefusal.ROW_MISSING.error(table=self._names.at(ctx.version))
        return self._current(ctx, key, data)

    @uncounted
    def has(self, ctx: ReadContext, key: K) -> bool:
        """Return whether a row is stored under `key`."""
        data = unguarded(ctx.store).get(self._key(ctx, key))
        self._charge_key(ctx)
        return data is not None

    def put(self, ctx: Context, key: K, row: V) -> None:
        """Insert or replace a row.

        Raises TypeError if the key or the row does not have the declared type.

        If the table has a unique index, this can also raise ApplicationError, in which case nothing is written.  The
        code is `duplicate` if another row has the same value, or `migrating` if the value is new and the index is still
        being built.
        """
        limit = stop_counting()
        try:
            if self.retired is not None and ctx.version >= self.retired:
                raise TypeError(f"cannot write to the table {self.name}: it was retired in version {self.retired}")
            if CALL.rows or (type(row) not in SCALARS and CALL.lasting):  # a refused write is no forgotten one
                CALL.rows.append((self, key, row, None))
                CALL.changes.pop(id(row), None)  # so that most calls end with nothing to check
            if self._steps and (layout := self._layout(ctx.version)).has_steps:
                self._put_with_indexes(ctx, key, row, layout)
            else:
                unguarded(ctx.store).put(self._key(ctx, key), self.rows.encode(ctx, row))
            self._charge_key(ctx)
        finally:
            resume_counting(limit)

    @uncounted
    def delete(self, ctx: Context, key: K) -> bool:
        """Delete the row stored under `key`, and return whether it existed."""
        place = self._key(ctx, key)
        if self._steps and self._layout(ctx.version).has_steps:
            old = self._values_in(ctx, unguarded(ctx.store).get(place))
            self._move_entries(ctx, place, old, {})
        existed: bool = unguarded(ctx.store).delete(place)
        self._charge_key(ctx)
        if CALL.rows:
            CALL.rows.append((self, key, None, None))
        return existed

    # --- ranges

    @uncounted_steps
    def items(
        self, ctx: ReadContext, *leading: Any, after: K | None = None, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Yield up to `limit` pairs of key and row, in the order of the keys in the store.

        If the keys are tuples, pass `leading` to select only those that begin with these parts.  Pass `after` to select
        only the keys that follow it.
        """
        start, end = self._range(ctx, leading)
        if after is not None:
            if reverse:
                end = min(end, self._key(ctx, after))
            else:
                start = max(start, self._key(ctx, after) + b"\0")
        rows = unguarded(ctx.store).range(start, max(start, end), limit=limit, reverse=reverse)
        prices = ctx.store.rules.prices
        surcharge = ctx.store.surcharge
        surcharge(prices.table_range)
        for place, data in rows:
            surcharge(prices.table_key * self._key_weight)
            key = self._key_in(place[len(self._prefix) :])
            yield key, self._current(ctx, key, data) if self._steps else self._read(ctx, key, data)

    @uncounted
    def page(
        self, ctx: ReadContext, *leading: Any, cursor: str | None = None, limit: int = 100, reverse: bool = False
    ) -> Page[K, V]:
        """Return one page of rows, selected and ordered as in `items`.

        A client passes the `cursor` of one page to fetch the next.  A page contains at most 1,000 rows and about
        256 KiB, regardless of `limit`.  Note that the cursor reveals the key of the last row.
        """
        start, end = after_cursor(cursor, self._prefix, *self._range(ctx, leading), reverse=reverse)
        limit = page_size(limit)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        found = unguarded(ctx.store).range(start, max(start, end), limit=limit + 1, reverse=reverse)
        skipped = len(self._prefix)
        return page_of(ctx, ((place[skipped:], place[skipped:], data) for place, data in found), limit, self._decoded)

    @uncounted
    def count(self, ctx: ReadContext, *leading: Any) -> int:
        """Return the number of rows that `items` would yield.  The cost does not depend on that number."""
        return ctx.store.count(*self._range(ctx, leading))[0]

    # --- for indexes and migrations; in this section a key is the bytes that follow the table's name in the store

    def _generation(self, version: int) -> int:
        """Return the generation of the rows that are written under this version of the service."""
        return self._layout(version).generation

    def _layout_in(self, version: int) -> _Layout:
        steps = [step for step in self._steps if step <= version]
        generation = max(steps, default=1)
        return _Layout(
            generation=generation,
            stamp=b"" if generation == 1 else b"%d:" % generation,
            indexes=[index for index in self._indexes if index._exists_in(version)],
            has_steps=bool(steps),
            has_had_indexes=any(index.since <= version for index in self._indexes),
        )

    def _stored(self, store: ReadStore, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        for place, data in store.range(self._prefix + start, self._prefix[:-1] + b"0"):
            yield place[len(self._prefix) :], data

    def _count_stored(self, store: ReadStore, start: bytes) -> int:
        return store.count(self._prefix + start, self._prefix[:-1] + b"0")[0]

    def _stored_under(self, store: ReadStore, key: bytes) -> bytes | None:
        return store.get(self._prefix + key)

    def _is_behind(self, store: ReadStore, key: bytes, version: int) -> bool:
        """Return whether a row is stored under this key that has not been converted for this version."""
        data = store.peek(self._prefix + key)
        return data is not None and split_stamp(data)[0] < self._generation(version)

    def _decoded(self, ctx: ReadContext, key: bytes, data: bytes) -> tuple[K, V]:
        self._charge_key(ctx)
        typed = self._key_in(key)
        return typed, self._current(ctx, typed, data)

    def _decoded_by_index(self, ctx: ReadContext, key: bytes, data: bytes) -> tuple[K, V]:
        prices = ctx.store.rules.prices
        ctx.store.surcharge(prices.table_key * self._key_weight - prices.indexed_key_discount)
        typed = self._key_in(key)
        return typed, self._current(ctx, typed, data)

    def _migrate_row(self, ctx: Context, key: bytes, data: bytes, complete: int) -> bool:
        """Convert a row to the newest generation, and return whether it is a duplicate in a new unique index.

        The indexes up to the version `complete` are in use already, and admit no duplicates.
        """
        layout = self._layout(ctx.version)
        if split_stamp(data)[0] == layout.generation:
            return False
        ctx.store.surcharge(ctx.store.rules.prices.migrated_row)
        old = self._values_in(ctx, data)
        _, row = self._decoded(ctx, key, data)
        new = self._values_of(ctx, row, layout.indexes)
        for index in new:  # another row may have taken the value while this one was set aside
            if index.unique and index not in old and index.since <= complete and index._holds(ctx, new[index]):
                raise TypedRefusal.DUPLICATE.error(index=index.name)
        is_duplicate = any(index.unique and index not in old and index._holds(ctx, new[index]) for index in new)
        self._move_entries(ctx, self._prefix + key, old, new)
        unguarded(ctx.store).put(self._prefix + key, layout.stamp + self.rows.encode(ctx, row))
        return is_duplicate

    def _current(self, ctx: ReadContext, key: K, data: bytes) -> V:
        """Decode a row and apply the migrations that it has missed, up to the version in force."""
        generation, json = split_stamp(data)
        if not self._migrations:
            return self._read(ctx, key, json)
        missed = [each for each in self._migrations if generation < each.since <= ctx.version]
        if not missed:
            return self._read(ctx, key, json)
        return self._hand_out(ctx, key, self._converted(ctx, key, self.rows.read(ctx, json), generation, missed))

    def _read(self, ctx: ReadContext, key: K, json: bytes) -> V:
        row = self.rows.read(ctx, json)
        if type(ctx) is Context and type(row) not in SCALARS and CALL.lasting:  # a query may change its copy
            CALL.rows.append((self, key, row, json))
        return row

    def _hand_out[T](self, ctx: ReadContext, key: K, row: T) -> T:
        """Note a row that was not read as it is.  A confined operation that changes it must save it."""
        if type(ctx) is Context and CALL.lasting:
            CALL.rows.append((self, key, row, json_of(row)))
        return row

    def _converted(self, ctx: ReadContext, key: K, row: V, generation: int, missed: list[Migration[K, V]]) -> V:
        before = self._values_of(ctx, row, self._layout(generation).indexes)
        for migration in missed:
            ctx.store.surcharge(ctx.store.rules.prices.migrated_row)
            converted = own_code(migration.convert)(key, row, ctx.version)
            row = self.rows.read(ctx, self.rows.encode(ctx, converted))
        # A row that a new index cannot take is set aside, and has to remain readable.
        kept = [index for index in self._layout(ctx.version).indexes if index.since <= generation]
        after = self._values_of(ctx, row, kept)
        for index in kept:
            if before.get(index) != after.get(index):
                raise TypeError(
                    f"a migration must not change a value in the index {index.name}: if the index is new, declare it "
                    "with the migration's `since`; otherwise retire it and add another"
                )
        return row

    def _put_with_indexes(self, ctx: Context, key: K, row: V, layout: _Layout) -> None:
        store = unguarded(ctx.store)
        place = self._key(ctx, key)
        json = self.rows.encode(ctx, row)
        if not layout.has_had_indexes:
            store.put(place, layout.stamp + json)
            return
        data = store.get(place)
        old = self._values_in(ctx, data)
        new = self._values_of(ctx, self.rows.read(ctx, json), layout.indexes)  # as later readers will see the row
        for index, value in new.items():
            if index.unique and value != old.get(index) and not self._had_value(ctx, index, value, key, data):
                index._require_complete(ctx)
                if index._holds(ctx, value):
                    raise TypedRefusal.DUPLICATE.error(index=index.name)
        with ctx.atomic():  # the store may refuse a long entry, and the operation may catch that
            self._move_entries(ctx, place, old, new)
            store.put(place, layout.stamp + json)

    def _had_value(self, ctx: Context, index: Index[Any, K, V], value: bytes, key: K, data: bytes | None) -> bool:
        """Return whether the stored row predates the index and already has this value."""
        if data is None or index._exists_in(split_stamp(data)[0]):
            return False
        if progress_of(ctx.store, self._names.first).complete >= index.since:
            return False  # the row was set aside, so another row may have taken its value since
        return self._values_of(ctx, self._current(ctx, key, data), [index]).get(index) == value

    def _values_in(self, ctx: ReadContext, data: bytes | None) -> _Values:
        """Return the values under which a stored row is currently indexed."""
        if data is None:
            return {}
        generation, json = split_stamp(data)
        indexes = self._layout(generation).indexes
        return self._values_of(ctx, self.rows.read(ctx, json), indexes) if indexes else {}

    def _values_of(self, ctx: ReadContext, row: V, indexes: list[Index[Any, K, V]]) -> _Values:
        """Return the row's encoded values in those of the indexes that contain it."""
        values: _Values = {}
        if not indexes:
            return values
        limit = lend_levels()
        try:
            for index in indexes:
                value = index._value_of(row)
                if value is None:
                    ctx.store.surcharge(ctx.store.rules.prices.index_part)
                    continue
                values[index] = index._encoded(ctx, value)
                if ctx._observer:
                    ctx._observer.on_index_entry(index, value)
        finally:
            resume_counting(limit)
        return values

    def _move_entries(self, ctx: Context, place: bytes, old: _Values, new: _Values) -> None:
        store = unguarded(ctx.store)
        key = place[len(self._prefix) :]
        for index, value in old.items():
            if new.get(index) != value:
                store.delete(index._prefix + value + key)
        for index, value in new.items():
            if old.get(index) != value:
                store.put(index._prefix + value + key, key)

    # --- keys

    def _charge_key(self, ctx: ReadContext) -> None:
        store = ctx.store
        store.surcharge(store.rules.prices.table_key * self._key_weight)

    def _key(self, ctx: ReadContext, key: Any) -> bytes:
        if not self._is_tuple:
            encoded = self._encoders[0](key)
        elif isinstance(key, tuple) and len(key) == len(self._parts):
            encoded = b"/".join([encode(part) for encode, part in zip(self._encoders, key, strict=True)])
        else:
            raise TypeError(f"a key of this table is a tuple of {len(self._parts)} parts")
        if len(encoded) > STORE_KEY_BYTES_MAX:
            ctx.store.surcharge(ctx.store.rules.prices.overlong_key_byte * len(encoded))
        return self._prefix + encoded

    def _key_in(self, key: bytes) -> Any:
        if not self._is_tuple:
            return self._decoders[0](key)
        texts = key.split(b"/", len(self._parts) - 1)
        return tuple([decode(text) for decode, text in zip(self._decoders, texts, strict=True)])

    def _range(self, ctx: ReadContext, leading: tuple[Any, ...]) -> tuple[bytes, bytes]:
        if len(leading) >= len(self._parts):
            raise TypeError("these are not the first parts of a tuple, but a whole key: use `get`")
        start = self._prefix + b"".join([self._parts[at].encode(part) + b"/" for at, part in enumerate(leading)])
        if len(start) > STORE_KEY_BYTES_MAX:
            ctx.store.surcharge(ctx.store.rules.prices.overlong_key_byte * len(start))
        return start, start[:-1] + b"0"  # the character after the slash


def split_stamp(data: bytes) -> tuple[int, bytes]:
    """Split a stored row into its generation and its JSON."""
    stamp = _STAMP.match(data)
    return (1, data) if stamp is None else (int(stamp[1]), data[stamp.end() :])


class Index[T, K, V]:
    """A view of a table's rows, sorted by a value of type T and then by key; see `Table.index`.

    Until a new index has been built, every method raises ApplicationError `migrating`.  In a version of the service
    that does not have the index, every method raises TypeError.
    """

    name: str
    _prefix: bytes

    @used_as("by_owner = books.index(lambda book: book.owner)")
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
        """Register the index with its table when the service's class is defined."""
        self.name = name
        self._prefix = b"$indexes/%s/" % name.encode()
        self.table._indexes.append(self)
        self.table._indexes.sort(key=lambda each: each.name)
        self.table._steps.update([self.since, self.retired or self.since])

    @uncounted
    def get(self, ctx: ReadContext, value: T) -> tuple[K, V] | None:
        """Return the key and the row that have this value, or None if there is no such row.

        Raises ApplicationError `duplicate` if several rows have the value.
        """
        start = self._prefix + self._encoded(ctx, value)
        if ctx._observer and value is not None:
            ctx._observer.on_search(self, value if isinstance(value, tuple) else (value,), is_whole=True)
        found = list(self._rows(ctx, start, start[:-1] + b"\x01", limit=2, reverse=False))
        if len(found) > 1:
            raise TypedRefusal.AMBIGUOUS.error(index=self.name)
        return self.table._decoded_by_index(ctx, *found[0][1:]) if found else None

    @uncounted_steps
    def items(
        self,
        ctx: ReadContext,
        *leading: Any,
        start: Any = None,
        stop: Any = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Yield up to `limit` pairs of key and row, in the order of the index.

        Pass `leading` to select only the rows that have this value, or whose tuple begins with these parts.  Pass
        `start` and `stop` to select only the rows whose value (or the part after `leading`) is at least `start` and
        less than `stop`.
        """
        for _, key, data in self._rows(ctx, *self._range(ctx, leading, start, stop), limit=limit, reverse=reverse):
            yield self.table._decoded_by_index(ctx, key, data)

    @uncounted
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
        """Return one page of the rows that `items` would yield.  See `Table.page` for cursors and limits."""
        first, end = after_cursor(cursor, self._prefix, *self._range(ctx, leading, start, stop), reverse=reverse)
        limit = page_size(limit)
        rows = self._rows(ctx, first, end, limit=limit + 1, reverse=reverse)
        return page_of(ctx, rows, limit, self.table._decoded_by_index)

    @uncounted
    def count(self, ctx: ReadContext, *leading: Any, start: Any = None, stop: Any = None) -> int:
        """Return the number of rows that `items` would yield.  The cost does not depend on that number."""
        self._require_complete(ctx)
        first, end = self._range(ctx, leading, start, stop)
        return ctx.store.count(first, max(first, end))[0]

    # --- for the table

    def _exists_in(self, version: int) -> bool:
        return self.since <= version and (self.retired is None or version < self.retired)

    def _holds(self, ctx: ReadContext, value: bytes) -> bool:
        """Return whether any row has this encoded value."""
        start = self._prefix + value
        return next(unguarded(ctx.store).range(start, start[:-1] + b"\x01", limit=1), None) is not None

    def _require_complete(self, ctx: ReadContext) -> None:
        if not self._exists_in(ctx.version):
            raise TypeError(
                f"the index {self.name} does not exist in version {ctx.version} of the service: check `ctx.version` "
                "before using it"
            )
        is_filled = self.since == 1 or progress_of(ctx.store, self.table._names.first).complete >= self.since
        if not is_filled and self.table._count_stored(ctx.store, b""):
            raise TypedRefusal.MIGRATING.error(index=self.name)

    def _encoded(self, ctx: ReadContext, value: object) -> bytes:
        """Encode the parts of a value, terminated by a zero byte.  No part begins with a zero byte."""
        return self._parts(ctx, value if isinstance(value, tuple) else (value,)) + b"\0"

    def _parts(self, ctx: ReadContext, parts: tuple[object, ...]) -> bytes:
        store = unguarded(ctx.store)
        store.charge(store.rules.prices.index_part * len(parts))
        encoded = sortable(parts[0]) if len(parts) == 1 else b"".join(map(sortable, parts))
        if len(encoded) > STORE_KEY_BYTES_MAX:
            store.surcharge(store.rules.prices.overlong_key_byte * len(encoded))
        return encoded

    def _range(self, ctx: ReadContext, leading: tuple[object, ...], start: object, stop: object) -> tuple[bytes, bytes]:
        shared = self._prefix + self._parts(ctx, leading)
        if ctx._observer:
            ctx._observer.on_search(self, leading, is_whole=False)
        first = b"" if start is None else self._parts(ctx, (start,))
        end = b"\xff" if stop is None else self._parts(ctx, (stop,))
        if start is not None or stop is not None:
            self._require_type_of_part(ctx, shared, [each for each in (start, stop) if each is not None])
        return shared + first, shared + end

    def _require_type_of_part(self, ctx: ReadContext, shared: bytes, bounds: list[object]) -> None:
        """Check that the bounds have the same type as the entries; otherwise they would select all entries or none."""
        entry = next(unguarded(ctx.store).range(shared + sortable(None) + b"\xff", shared + b"\xff", limit=1), None)
        for bound in bounds:
            if entry is not None and sortable(bound)[0] != entry[0][len(shared)]:
                raise TypeError(
                    f"the bound has the type {type(bound).__name__}, but the values in the index {self.name} have a "
                    "different type"
                )

    def _rows(
        self, ctx: ReadContext, start: bytes, end: bytes, *, limit: int | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield the cursor, the key and the data of each row."""
        self._require_complete(ctx)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        store = unguarded(ctx.store)
        for entry, key in store.range(start, max(start, end), limit=limit, reverse=reverse):
            data = store.get(self.table._prefix + key)
            if data is None:
                raise TypeError(
                    f"the index {self.name} refers to a missing row because its function has changed: retire the index "
                    "and add another"
                )
            yield entry[len(self._prefix) :], key, data


_Values = dict[Index[Any, Any, Any], bytes]
