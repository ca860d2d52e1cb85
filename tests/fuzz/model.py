"""A model of a generated service, written with plain dicts from the description in the manual."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from bft.rules.limits import OPERATION_WORK_MAX, STORE_KEY_BYTES_MAX
from tests.fuzz.services import IndexPlan, Plan, TablePlan
from tests.fuzz.shapes import AnyText, Fixed, Text

SECOND = 10**9


class Violation(AssertionError):
    """The product has broken a promise."""

    def __init__(self, oracle: str, details: str) -> None:
        super().__init__(f"{oracle}: {details[:3000]}")
        self.oracle = oracle


def require(condition: object, oracle: str, *details: object) -> None:
    if not condition:
        raise Violation(oracle, " ".join([str(each)[:900] for each in details]))


def as_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


class Refused(Exception):
    """The call has to be refused, with one of the codes in `args`."""


class Call(NamedTuple):
    action: str
    table: str
    arguments: Any
    user: str = ""
    is_garbled: bool = False

    @property
    def name(self) -> str:
        return f"{self.action}_{self.table}" if self.table else self.action

    def encode(self) -> bytes:
        encoded = as_json([self.name, self.arguments, self.user] if self.user else [self.name, self.arguments])
        return encoded.replace(b",", b", ", 1) if self.is_garbled else encoded


class Row(NamedTuple):
    key: Any
    value: Any
    generation: int


class Pending(NamedTuple):
    """A scheduled timer."""

    number: int
    by_date: bool
    at_ns: int
    client: str
    table: str
    key: Any
    row: Any


def tenant_of(client: str) -> str:
    return client.partition("/")[0] + "/"


def _is_too_long(value: object) -> bool:
    """The drawn texts are either far above the limit or far below it."""
    return len(as_json(value)) > STORE_KEY_BYTES_MAX


class Model:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.rows: dict[str, dict[bytes, Row]] = {name: {} for name in plan.tables}
        self.timers: list[Pending] = []
        self.events: list[tuple[bytes, bytes]] = []  # emitted by the current call
        # The circumstances, which the caller keeps up to date.
        self.version = 1
        self.is_newest_execution = True
        self.time_ns = 0
        self.now_ns = 0
        self.rules: list[Any] = []  # the policy's rules
        self.complete = dict.fromkeys(plan.tables, 1)  # the version up to which each table's indexes are built
        self._client = ""
        self._user = ""

    @contextmanager
    def atomic(self) -> Iterator[None]:
        saved = {name: dict(rows) for name, rows in self.rows.items()}, list(self.timers), list(self.events)
        try:
            yield
        except Refused:
            self.rows, self.timers, self.events = saved
            raise

    def has_role(self, client: str, role: str) -> bool:
        return ("grant", client, role) in self.rules

    def execute(self, call: Call, client: str) -> Any:
        """Return the call's result as decoded JSON, or raise Refused."""
        self._client = client
        self._user = call.user
        table = self.plan.tables.get(call.table)
        if table and (
            self.version < table.lifetime.since or (call.action == "grow" and not table.grow.has(self.version))
        ):
            raise Refused("bad_operation")
        if call.user and not self.has_role(client, "act-for-users"):
            raise Refused("permission_denied")
        if call.action == "context" and not self.has_role(client, "clerk"):
            raise Refused("permission_denied")
        self._require_not_suspended(call.name)
        if call.is_garbled:
            raise Refused("bad_operation")
        if table is None:
            return getattr(self, f"_{call.action}")(**call.arguments)
        if call.action == "put" and not table.put.allows(call.arguments, self.version):
            raise Refused("bad_argument", "bad_operation")
        return getattr(self, f"_{call.action}")(table, **call.arguments)

    def _require_not_suspended(self, name: str) -> None:
        if ("suspend", name) in self.rules:
            raise Refused("suspended")

    # --- rows

    def current(self, table: TablePlan, row: Row) -> Any:
        value = table.row.completed(row.value, self.version)
        for version in table.migrations:
            if row.generation < version <= self.version:
                if value["text"] == "poison" and self.version == 2:
                    raise Refused("internal")
                value["age"] = 10 * value["age"] + version
        return value

    def is_convertible(self, table: TablePlan, row: Row) -> bool:
        with suppress(Refused):
            return not self._has_long_entry(table, self.current(table, row))
        return False

    def _has_long_entry(self, table: TablePlan, value: Any) -> bool:
        is_indexed = any("text" in index.parts and index.lifetime.has(self.version) for index in table.indexes)
        return is_indexed and _is_too_long(value["text"])

    def write(self, table: TablePlan, key: Any, value: Any) -> None:
        if not table.lifetime.has(self.version):
            raise Refused("internal")
        old = self.rows[table.name].get(as_json(key))
        for index in table.indexes:
            if index.is_unique and index.lifetime.has(self.version):
                self._require_unique(table, index, old, self._value_in(table, index, value))
        if _is_too_long(key) or self._has_long_entry(table, value):
            raise Refused("bad_key")
        self.store(table, key, value)

    def store(self, table: TablePlan, key: Any, value: Any) -> None:
        whole = table.row.completed(value, self.version)
        self.rows[table.name][as_json(key)] = Row(key, whole, table.generation(self.version))

    def _require_unique(self, table: TablePlan, index: IndexPlan, old: Row | None, wanted: Any) -> None:
        if wanted is None:
            return
        if old is not None:
            is_indexed = index.lifetime.has(old.generation)
            is_waiting = not is_indexed and self.complete[table.name] < index.lifetime.since
            value = self.current(table, old) if is_waiting else old.value
            if (is_indexed or is_waiting) and self._value_in(table, index, value) == wanted:
                return
        self._require_built(table, index)
        if any(value == wanted for value, _ in self._entries(table, index)):
            raise Refused("duplicate")

    def is_contested(self, table: TablePlan, row: Row) -> bool:
        """Return whether adding this row to a unique index would collide with another row."""
        for index in table.indexes:
            if index.is_unique and index.lifetime.has(self.version) and not index.lifetime.has(row.generation):
                wanted = self._value_in(table, index, self.current(table, row))
                if any(value == wanted for value, _ in self._entries(table, index)):
                    return True
        return False

    # --- order

    def in_order(self, table: TablePlan) -> list[Row]:
        return sorted(self.rows[table.name].values(), key=lambda row: _rank_of_key(table, row.key))

    def in_index(self, table: TablePlan, index: IndexPlan) -> list[tuple[Any, Row]]:
        return sorted(self._entries(table, index), key=lambda entry: (entry[0], _rank_of_key(table, entry[1].key)))

    def _entries(self, table: TablePlan, index: IndexPlan) -> Iterator[tuple[Any, Row]]:
        for row in self.rows[table.name].values():
            value = self._value_in(table, index, row.value)
            if value is not None and index.lifetime.has(row.generation):
                yield value, row

    def _value_in(self, table: TablePlan, index: IndexPlan, value: Any) -> list[tuple[Any, ...]] | None:
        """An empty tuple stands for a part that is None, which sorts first."""
        ranks = [() if value.get(part) is None else (table.field(part).rank(value[part]),) for part in index.parts]
        return None if ranks == [()] else ranks

    def _require_built(self, table: TablePlan, index: IndexPlan) -> None:
        if self.complete[table.name] < index.lifetime.since and self.rows[table.name]:
            raise Refused("migrating")

    def _index(self, table: TablePlan, name: str) -> IndexPlan:
        (index,) = [each for each in table.indexes if each.name == name]
        if not index.lifetime.has(self.version):
            raise Refused("internal")
        self._require_built(table, index)
        return index

    def _keys_read(self, table: TablePlan, rows: list[Row]) -> list[Any]:
        for row in rows:
            self.current(table, row)
        return [row.key for row in rows]

    # --- the service's methods

    def _context(self) -> Any:
        tenant = tenant_of(self._client)
        user = tenant + self._user if self._user else ""
        return [self._client, user, tenant, self.version, self.time_ns, self.now_ns, "0." + "3" * 80]

    def _misfit(self) -> None:
        raise Refused("internal")

    def _burn(self, work: int) -> None:
        if work >= OPERATION_WORK_MAX:
            raise Refused("too_much_work")

    def _put(self, table: TablePlan, key: Any, row: Any, regret: bool, extra: Any = None) -> Any:
        self.write(table, key, row)
        whole = table.row.completed(row, self.version)
        self.events.append((f"news_{table.name}/{self._client.replace('/', '%2F')}/".encode(), as_json(whole)))
        if regret:
            raise Refused("regret")
        return whole

    def _grow(self, table: TablePlan, key: Any, by: int, tag: str) -> None:
        row = self.rows[table.name].get(as_json(key))
        if row is None:
            raise Refused("not_found")
        value = self.current(table, row)
        value |= {"count": value["count"] + by, "tags": [*value["tags"], tag]}
        if not all(table.field(name).allows(value[name], self.version) for name in ("count", "tags")):
            raise Refused("internal")
        self.write(table, key, value)

    def _drop(self, table: TablePlan, key: Any) -> Any:
        return [self.rows[table.name].pop(as_json(key), None) is not None] * 2

    def _each(self, table: TablePlan, puts: list[Any], regret: bool) -> int:
        self._require_not_suspended(f"put_{table.name}")
        with self._catching("undone"):
            for arguments in puts:
                with self._catching("regret", "duplicate"):
                    self._put(table, *arguments)
            if regret:
                raise Refused("undone")
        return len(self.rows[table.name])

    @contextmanager
    def _catching(self, *codes: str) -> Iterator[None]:
        try:
            with self.atomic():
                yield
        except Refused as refusal:
            if refusal.args[0] not in codes:
                raise

    def _fill(self, table: TablePlan, keys: list[Any], row: Any) -> None:
        for number, key in enumerate(keys):
            self.write(table, key, row | {"text": f"f{number}"})

    def _later(self, table: TablePlan, seconds: list[int], by_date: bool, *, number: int, key: Any, row: Any) -> None:
        start_ns = self.now_ns // 1000 * 1000 if by_date else self.time_ns
        for each in dict.fromkeys(seconds):  # identical calls for the same time are merged
            self.timers.append(
                Pending(
                    number=number,
                    by_date=by_date,
                    at_ns=start_ns + each * SECOND,
                    client=self._client,
                    table=table.name,
                    key=key,
                    row=row,
                )
            )

    def _copies(self, table: TablePlan, key: Any, count: int) -> Any:
        row = self.rows[table.name].get(as_json(key))
        return [None if row is None else self.current(table, row)] * count

    def _scan(self, table: TablePlan, after: Any, limit: int, reverse: bool) -> Any:
        rows = [row for row in self.in_order(table) if not isinstance(table.key, Fixed) or row.key[0] == after[0]]
        if reverse:
            rows = [row for row in reversed(rows) if _rank_of_key(table, row.key) < _rank_of_key(table, after)]
        else:
            rows = [row for row in rows if _rank_of_key(table, row.key) > _rank_of_key(table, after)]
        return [[row.key, self.current(table, row)] for row in rows[:limit]]

    def _pages(self, table: TablePlan, index: str, limit: int, reverse: bool) -> Any:
        rows = [row for _, row in self.in_index(table, self._index(table, index))] if index else self.in_order(table)
        if reverse:
            rows.reverse()
        limit = max(limit, 1)
        keys = self._keys_read(table, rows[: 3 * limit])
        return [keys[start : start + limit] for start in range(0, len(keys) or 1, limit)]

    def _find(self, table: TablePlan, index: str, parts: list[str], row: Any) -> Any:
        view = self._index(table, index)
        wanted = self._value_in(table, view, row) or [()]
        entries = [entry for entry in self.in_index(table, view) if entry[0][:-1] == wanted[:-1]]
        same = [each for value, each in entries if value == wanted]
        if view.is_unique and len(same) > 1:
            raise Refused("duplicate")
        below = sum([value < wanted for value, _ in entries])
        is_unbounded = wanted[-1] == ()
        return [len(entries) if is_unbounded else below, len(entries) - below, self._keys_read(table, same[:3])]


def _rank_of_key(table: TablePlan, key: Any) -> Any:
    if not isinstance(table.key, Fixed):
        return table.key.rank(key)
    first, last = table.key.parts
    if isinstance(first, Text | AnyText):  # as docs/reference/typed-encoding.md says
        return key[0].replace("%", "%25").replace("/", "%2F") + "/", last.rank(key[1])
    return first.rank(key[0]), last.rank(key[1])
