"""A model of a generated service, written with plain dicts from the description in the manual."""

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from bft.protocol.rules.limits import (
    CALL_DEPTH_MAX,
    CALL_STEPS_MAX,
    LONG_JSON_BYTES,
    OPERATION_WORK_MAX,
    STORE_KEY_BYTES_MAX,
)
from bft.protocol.rules.versions import RULES
from bft_crypto.digests import tagged
from tests.campaigns.fuzz.samples import SAMPLES
from tests.campaigns.fuzz.services import IndexPlan, Plan, TablePlan
from tests.campaigns.fuzz.shapes import AnyText, Fixed, Text
from tests.helpers.execution.consortium import key_of

SECOND = 10**9
# Valid JSON for the same arguments, which our encoder never writes: a pattern, and its replacement.
GARBLINGS = [
    (rb"^\{", b"{ "),
    (rb'"key"', rb'"\\u006bey"'),
    (rb'"regret":(true|false)', rb"\g<0>,\g<0>"),
    (rb'":0(?=[,}])', b'":-0'),
    (rb'":-?\d+(?=[,}])', rb"\g<0>.0"),
    (rb'":-?\d+(?=[,}])', rb"\g<0>e0"),
    (rb"/", rb"\\/"),
]


class Violation(AssertionError):
    """The product has broken a promise."""

    def __init__(self, oracle: str, details: str) -> None:
        super().__init__(oracle, details[:3000])
        self.oracle = oracle

    def __str__(self) -> str:
        return ": ".join(self.args)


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
    roles: list[str] | None = None
    garbling: tuple[bytes, bytes] | None = None  # one of `GARBLINGS`

    @property
    def name(self) -> str:
        return f"{self.action}_{self.table}" if self.table else self.action

    def encode(self) -> bytes:
        parts = [as_json(self.name), self._encode_arguments()]
        if self.user:
            parts.append(as_json(self.user))
        if self.roles is not None:
            parts.append(as_json(self.roles))
        return b"[%s]" % b",".join(parts)

    @property
    def is_garbled(self) -> bool:
        return self._encode_arguments() != as_json(self.arguments)

    def _encode_arguments(self) -> bytes:
        encoded = as_json(self.arguments)
        return encoded if self.garbling is None else re.sub(*self.garbling, encoded, count=1)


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
    roles: list[str] | None
    ready_ns: int  # it fails until then
    failures: int = 0
    is_exact: bool = True  # False if it may have been postponed unnoticed, so that `at_ns` is only a lower bound


def commitment_to(text: str, lot: int) -> str:
    """The salt consists of zeros."""
    return b64encode(tagged(b"bft-sealed-v1", as_json(["bid", "lot", lot]), bytes(32), text.encode())).decode()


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
        self.raw: dict[bytes, bytes] = {}  # written by scripts
        self.sealing_keys: dict[str, str] = {}
        # The circumstances, which the caller keeps up to date.
        self.version = 1
        self.execution = plan.execution
        self.edition = 0
        self.seq = 0
        self.offset = 0
        self.time_ns = 0
        self.now_ns = 0
        self.rules: list[Any] = []  # the policy's rules
        self.complete = dict.fromkeys(plan.tables, 1)  # the version up to which each table's indexes are built
        self._client = ""
        self._user = ""
        self._roles: list[str] | None = None

    @contextmanager
    def atomic(self) -> Iterator[None]:
        saved = {name: dict(rows) for name, rows in self.rows.items()}, list(self.timers), list(self.events)
        raw = dict(self.raw)
        try:
            yield
        except Refused:
            self.rows, self.timers, self.events = saved
            self.raw = raw
            raise

    def has_role(self, client: str, role: str, selected: list[str] | None = None) -> bool:
        if selected is not None:
            return any(self.has_role(client, each) for each in selected if each in (role, "root"))
        return ("grant", client, role) in self.rules or ("grant", client, "root") in self.rules

    def execute(self, call: Call, client: str) -> Any:
        """Return the call's result as decoded JSON, or raise Refused."""
        self._client = client
        self._user = call.user
        self._roles = call.roles
        table = self.plan.tables.get(call.table)
        if table and (
            self.version < table.lifetime.since or (call.action == "grow" and not table.grow.has(self.version))
        ):
            raise Refused("bad_operation")
        if call.user and not self.has_role(client, "act-for-users"):
            raise Refused("permission_denied")
        if call.action in ("context", "rights", "set_key") and not self.has_role(client, "clerk", call.roles):
            raise Refused("permission_denied")
        self._require_not_suspended(call.name)
        if call.is_garbled:
            raise Refused("bad_operation")
        if call.action.startswith("sample"):
            return self._sample(int(call.action.removeprefix("sample")))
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

    def usable_index(self, table: TablePlan, name: str) -> IndexPlan:
        (index,) = [each for each in table.indexes if each.name == name]
        if not index.lifetime.has(self.version):
            raise Refused("internal")
        self._require_built(table, index)
        return index

    def _keys_read(self, table: TablePlan, rows: list[Row]) -> list[Any]:
        for row in rows:
            self.current(table, row)
        return [row.key for row in rows]

    # --- the methods in `common`

    def _roles_of(self, client: str, selected: list[str] | None = None) -> list[str]:
        return [role for role in ("act-for-users", "clerk", "root") if self.has_role(client, role, selected)]

    def _caller(self) -> Any:
        tenant = tenant_of(self._client)
        user = tenant + self._user if self._user else ""
        zone = "+0100" if self.version < 3 else "+0300"
        suspended = sorted([rule[1] for rule in self.rules if rule[0] == "suspend"])
        return {
            "names": [self._client, key_of(self._client).public.raw.hex(), user, tenant, tenant[:-1], zone, *suspended],
            "roles": self._roles_of(self._client, self._roles),
            "numbers": [self.edition, self.version, self.seq, self.time_ns, self.now_ns],
            "third": "0." + "3" * 80,
        }

    def _context(self) -> Any:
        return [self._caller(), self.offset, self._roles_of("south/bob")]

    def _forward(self, call: str) -> str:
        """The inner call cannot select a role that the outer one has left out."""
        name, arguments, user, roles = json.loads(call)
        if not self.has_role(self._client, "act-for-users", self._roles):
            raise Refused("permission_denied")
        held = [role for role in roles if self.has_role(self._client, role, self._roles)]
        return as_json(self.execute(Call(name, "", arguments, user, held), self._client)).decode()

    def _rights(self, access: str, start: str, end: str) -> Any:
        """Each key is one letter."""
        if self.has_role(self._client, "root", self._roles):
            return [True, False]
        permits = [rule for rule in self.rules if rule[0] == "permit"]
        held = [rule[2:] for rule in permits if self.has_role(self._client, rule[1], self._roles)]
        letters = {each for granted, low, high in held if access in granted for each in range(ord(low), ord(high))}
        if not letters.issuperset(range(ord(start), ord(end))):
            raise Refused("permission_denied")
        return [any("write" in granted for granted, _, _ in held), ord(start) - 1 not in letters]

    def _sample(self, number: int) -> Any:
        if not SAMPLES[number].json:
            raise Refused(SAMPLES[number].code)
        return json.loads(SAMPLES[number].json)

    def _burn(self, work: int, is_stubborn: bool) -> None:
        self.events.append((b"raw", b"burn"))
        if work >= OPERATION_WORK_MAX and not is_stubborn:
            raise Refused("too_much_work")

    def _recurse(self, depth: int) -> None:
        if depth > CALL_DEPTH_MAX:
            raise Refused("caught")

    def _unordered(self, words: list[str], as_keys: bool) -> Any:
        if any(len(word) > 4 for word in words):
            raise Refused("caught")
        return {word: [word] for word in sorted(words)} if as_keys else {"all": sorted(set(words))}

    def _walk(self, words: list[str], others: list[str]) -> Any:
        return {
            "difference": sorted({*words} - {*others}),
            "frozen": sorted({*words} & {*others}),
            "pairs": sorted(sorted({*words}), key=len),
            "popped": sorted({*words, *others}),
        }

    def _touch(self, what: str, is_stubborn: bool) -> int:
        self.raw[b"raw/a"] = b"touched"
        if what != "copy":
            raise Refused("internal")
        return 2

    def _spin(self, turns: int, how: str, is_stubborn: bool) -> None:
        self.raw[b"raw/a"] = b"spun"
        if turns > CALL_STEPS_MAX and self.plan.is_confined:
            raise Refused("too_much_work")

    def _metered(self, words: list[str], has_timer: bool) -> Any:
        prices = RULES[self.execution].own_service_prices
        row = as_json({"all": words})
        items = sum(map(row.count, b',["{'))
        work = len(row) + prices.json_item * items
        decoding = len(row) + prices.decoded_item * items - prices.decoded_item_discount * min(items, 32)
        is_free = len(row) <= prices.free_json_bytes
        key = 2 * prices.table_key
        read = key if is_free else key + prices.decoding + decoding
        encoding = 0 if is_free else prices.encoding + prices.encoding_factor * work
        encoding += prices.long_json_byte * max(0, len(row) - LONG_JSON_BYTES)
        check = prices.check_factor * (len('["key",{"member":""}]') + 9 * prices.json_item) + 3 * prices.checked_value
        return {
            "call": prices.call + check + prices.table_key,
            "delete": read + prices.index_part,
            "emit": prices.emit + len("raw") + len(words),
            "get": read,
            "has": key,
            "index": read - prices.indexed_key_discount + prices.table_range + prices.index_part,
            "items": read + prices.table_range,
            "page": read + prices.table_range + prices.page_row,
            "put": read + encoding + prices.index_part,
            "require": read,
            "schedule": prices.timer if has_timer else 0,
        }

    def _directory(self) -> Any:
        items = [{"key": tenant[:-1], "row": key} for tenant, key in sorted(self.sealing_keys.items())]
        return [{"items": items, "cursor": None}, items[::-1]]

    def _set_key(self, key: str) -> None:
        if self._user:
            raise Refused("permission_denied")
        self.sealing_keys[tenant_of(self._client)] = key

    def _key(self, member: str) -> str | None:
        return self.sealing_keys.get(f"{member}/")

    def _reveal(self, sealed: Any, opening: Any, lot: int) -> int:
        if sealed["commitment"] != commitment_to(opening["json"], lot):
            raise Refused("bad_opening")
        if not opening["json"].isdigit():
            raise Refused("bad_argument")
        return int(opening["json"])

    def _script(self, steps: list[Any]) -> list[str]:
        seen: list[object] = []
        self._perform(iter(steps), seen)
        return [repr(each) for each in seen]

    def _perform(self, steps: Iterator[Any], seen: list[object]) -> None:
        for verb, start, end, number in steps:
            within = [item for item in self.raw.items() if start <= item[0].decode() < end]
            match verb:
                case "begin":
                    with self._catching("undone"):
                        self._perform(steps, seen)
                case "commit":
                    return
                case "undo":
                    raise Refused("undone")
                case "put":
                    self.raw[start.encode()] = b"v" * number
                case "delete":
                    seen.append(self.raw.pop(start.encode(), None) is not None)
                case "get" | "peek":
                    seen.append(self.raw.get(start.encode()))
                case "count":
                    seen.append(len(within))
                case _:
                    seen.append(sorted(within, reverse=verb == "reverse")[:number])

    # --- the methods of each table

    def _put(self, table: TablePlan, key: Any, row: Any, regret: bool, extra: Any = None) -> Any:
        self.write(table, key, row)
        whole = table.row.completed(row, self.version)
        self.events.append((f"news_{table.name}/{self._client.replace('/', '%2F')}/".encode(), as_json(whole)))
        if regret:
            raise Refused("regret")
        return whole

    def _grow(self, table: TablePlan, key: Any, by: int, tag: str) -> None:
        value = self._require(table, key)
        value |= {"count": value["count"] + by - self.edition % 2, "tags": [*value["tags"], tag]}
        self._save(table, key, value)

    def _edit(self, table: TablePlan, key: Any, how: str, is_deep: bool) -> None:
        value = self._require(table, key)
        change = {"tags": [*value["tags"], "a"]} if is_deep else {"count": value["count"] + 1}
        match how:
            case "saved":
                self._save(table, key, value | change)
            case "saved too early":
                self._save(table, key, value)
            case "deleted":
                self._drop(table, key)
            case "scanned":
                self.current(table, self.in_order(table)[0])
        if how in ("forgotten", "scanned", "saved too early") and self.plan.is_confined:
            raise Refused("internal")

    def _require(self, table: TablePlan, key: Any) -> Any:
        row = self.rows[table.name].get(as_json(key))
        if row is None:
            raise Refused("not_found")
        return self.current(table, row)

    def _save(self, table: TablePlan, key: Any, value: Any) -> None:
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

    def _later(self, table: TablePlan, seconds: list[int], by_date: bool, **arguments: Any) -> None:
        start_ns = self.now_ns // 1000 * 1000 if by_date else self.time_ns
        for each in dict.fromkeys(seconds):  # identical calls for the same time are merged
            self.timers.append(
                Pending(
                    by_date=by_date and each > 0,
                    at_ns=start_ns + each * SECOND if each > 0 else self.time_ns + 1,
                    client=self._client,
                    table=table.name,
                    roles=self._roles,
                    **arguments,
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
        rows = (
            [row for _, row in self.in_index(table, self.usable_index(table, index))] if index else self.in_order(table)
        )
        if reverse:
            rows.reverse()
        limit = max(limit, 1)
        keys = self._keys_read(table, rows[: 3 * limit])
        return [keys[start : start + limit] for start in range(0, len(keys) or 1, limit)]

    def _find(self, table: TablePlan, index: str, parts: list[str], row: Any) -> Any:
        view = self.usable_index(table, index)
        wanted = self._value_in(table, view, row) or [()]
        entries = [entry for entry in self.in_index(table, view) if entry[0][:-1] == wanted[:-1]]
        same = [each for value, each in entries if value == wanted]
        if view.is_unique and len(same) > 1:
            raise Refused("duplicate")
        below = sum([value < wanted for value, _ in entries])
        is_unbounded = wanted[-1] == ()
        return [len(entries) if is_unbounded else below, len(entries) - below, self._keys_read(table, same[:3])]

    def _between(self, table: TablePlan, index: str, *, parts: list[str], low: Any, high: Any, reverse: bool) -> Any:
        view = self.usable_index(table, index)
        *leading, start = self._value_in(table, view, low) or [()]
        *_, stop = self._value_in(table, view, high) or [()]
        entries = [(value[-1], row) for value, row in self.in_index(table, view) if value[:-1] == leading]
        rows = [row for last, row in entries if start <= last and (stop == () or last < stop)]
        if reverse:
            rows.reverse()
        return [self._keys_read(table, rows[:3])] * 2


def _rank_of_key(table: TablePlan, key: Any) -> Any:
    if not isinstance(table.key, Fixed):
        return table.key.rank(key)
    first, last = table.key.parts
    if isinstance(first, Text | AnyText):  # as docs/reference/typed-encoding.md says
        return key[0].replace("%", "%25").replace("/", "%2F") + "/", last.rank(key[1])
    return first.rank(key[0]), last.rank(key[1])
