"""Builds states of the key-value store, and requests of all its operations."""

from collections.abc import Callable, Iterator
from itertools import count, islice

from msgpack import packb

from bft import kv
from bft.governance.policy import Rule
from bft.kv import Opcode, Relation, Target
from bft.protocol.rules.limits import QUOTAS_MAX, TXN_NESTED_MAX
from tests.campaigns.prices.measure import CLIENT
from tests.campaigns.prices.plans import Choices, Scene, one_request

Fields = list[object]
_STATE_BYTES_MAX = 6 << 20  # the manual's times are for a small store
_PARTS = {kind.name: kind for kind in (Opcode.RANGE, Opcode.PUT, Opcode.GET, Opcode.DELETE, Opcode.DELETE_RANGE)}
_HOUR_NS = 3600 * 10**9


class _Store:
    """The state, and what a request has to know about it."""

    def __init__(self, choose: Choices) -> None:
        self._choose = choose
        self._key_bytes = choose.pick("key length", (0, 0, 0, 60, 400, 3000))
        value = bytes(choose.pick("value length", (0, 0, 0, 100, 448, 449, 5000, 200_000)))
        room = _STATE_BYTES_MAX // (len(value) + self._key_bytes + 1)
        self.keys = min(choose.size("keys", 1, 8000), room)
        writes = min(choose.size("writes", self.keys, 12_000), room)
        self.leases = choose.size("leases", 1, 2000)
        expiry = choose.pick("keys expire", ("never", "never", "ttl", "one lease", "many leases"))
        self.before = [kv.encode_lease_grant(1 + number, 3600) for number in range(self.leases)]
        for number in range(writes):
            lease = {"one lease": 1, "many leases": 1 + number % self.leases}.get(expiry, 0)
            ttl = 3600 if expiry == "ttl" else None
            self.before.append(kv.encode_put(self.key(number % self.keys), value, ttl, lease))
        if choose.pick("keys are deleted", (False, False, True)):
            self.before += [kv.encode_delete_range(b"k", b"l")] * 4
        self.revision = 1 + writes - choose.size("age", 0, writes)

    def key(self, number: int) -> bytes:
        return (b"k%05d" % number).ljust(self._key_bytes, b".")

    def some_key(self, name: str, number: int) -> bytes:
        """The same key, keys in order, scattered keys, or keys that do not exist."""
        stride = self._choose.pick(f"{name}: keys", (0, 1, 7919, -1))
        return self.key(self.keys + number if stride < 0 else number * stride % self.keys)

    def bounds(self, name: str, number: int) -> list[bytes]:
        width = self._choose.pick(f"{name}: width", (0, 1, 2, 30, self.keys))
        first = 0 if width == self.keys else number * 7919 % self.keys
        return [b"kz", b"l"] if width == 0 else [b"k%05d" % first, b"k%05d" % (first + width)]

    def policy(self) -> list[Rule]:
        rights = self._choose.pick("rights", ("none", "root", "prefix", "quotas", "other quotas", "many ranges"))
        rules: list[Rule] = [("access-control",), ("role", "r"), ("grant", CLIENT, "root" if rights == "root" else "r")]
        if rights == "many ranges":
            rules += [("permit", "r", "readwrite", b"k%05d" % n, b"k%05d/" % n) for n in range(min(self.keys, 2000))]
            return [*rules, ("permit", "r", "readwrite", b"k02000", b"l")]
        if rights == "quotas":
            rules += [("quota", self.key(0)[:length], 1 << 40, None) for length in range(1, 7)]
        if rights == "other quotas":
            rules += [("quota", b"a" * length, 1 << 40, None) for length in range(1, QUOTAS_MAX + 1)]
        return [] if rights == "none" else [*rules, ("permit", "r", "readwrite", b"k", b"l")]


def _part(choose: Choices, store: _Store, name: str, number: int) -> Fields:
    """An operation that may also be a part of a transaction."""
    kind = choose.named(name, _PARTS) if name == "part" else choose.pick(name, list(_PARTS.values()))
    if kind is Opcode.RANGE:
        moment = choose.pick(f"{name}: moment", ([0, 0], [store.revision, 0], [0, store.revision << 16]))
        options = [choose.flag(f"{name}: count"), choose.flag(f"{name}: keys only")]
        is_whole = name == "part" and choose.flag("part: whole")
        limit = None if is_whole else choose.size(f"{name}: limit", 0, 1000)
        return [kind, *store.bounds(name, number), limit, *moment, *options]
    if kind is Opcode.PUT:
        value = bytes(choose.pick(f"{name}: value length", (0, 0, 448, 449, 20_000)))
        leased: list[object] = [None, 1 + number % store.leases]
        ends: tuple[list[object], ...] = ([], [_HOUR_NS], [None, 1], leased, [None, 0, not value, True])
        return [kind, store.some_key(name, number), value, *choose.pick(f"{name}: expiry", ends)]
    if kind is Opcode.DELETE_RANGE:
        return [kind, *store.bounds(name, number)]
    return [kind, store.some_key(name, number)]


def _compare(choose: Choices, store: _Store, number: int) -> Fields:
    target = choose.pick("compare", (Target.VERSION, Target.VALUE))
    relation, operand = (Relation.NOT_EQUAL, b"?") if target is Target.VALUE else (Relation.LESS, 1 << 40)
    if choose.flag("compare a range"):
        start, end = store.bounds("compare", number)
        return [target, relation, start, operand, end]
    return [target, relation, store.some_key("compare", number), operand]


def _transaction(choose: Choices, store: _Store, numbers: Iterator[int]) -> Fields:
    """Build a transaction whose parts are of one kind, of two kinds in sequence, or of two alternating kinds."""
    compares, nested = choose.pick("compares", (0, 0, 1, 128)), choose.size("nested", 0, TXN_NESTED_MAX)
    parts = choose.size("parts", 0, 256 - 1)
    first_parts = choose.pick("first parts", (1, 2, 10, 1 << 20)) * max(1, parts * nested // 20)
    order = choose.pick("order", ("one kind", "one after the other", "in turn"))
    is_unused_branch_full = choose.pick("the other branch is full", (False, False, True))
    made = count()

    def branch() -> list[Fields]:
        fields = []
        for index in islice(made, parts):
            is_second = {"one kind": False, "one after the other": index >= first_parts, "in turn": index % 2}[order]
            fields.append(_part(choose, store, "second part" if is_second else "part", next(numbers)))
        return fields

    branches: list[list[list[Fields]]] = []
    size = 0
    while len(branches) < max(1, nested) and size < 1_200_000:
        then = branch()
        conditions = [_compare(choose, store, next(numbers)) for _ in range(compares)]
        branches.append([conditions, then, then if is_unused_branch_full else []])
        size += len(packb(branches[-1]))
    if not nested:
        return [Opcode.TXN, *branches[0]]
    refusal: list[Fields] = [[Opcode.RANGE, b"k", b"l", 1, 1 << 46]] if choose.flag("refused at the end") else []
    return [Opcode.TXN, [], [*[[Opcode.TXN]] * len(branches), *refusal], [], branches]


def _single(choose: Choices, store: _Store, numbers: Iterator[int]) -> Fields:
    number = next(numbers)
    lease = 1 + number % store.leases
    makers: dict[str, Callable[[], Fields]] = {
        "a part": lambda: _part(choose, store, "part", number),
        "CAS": lambda: [Opcode.CAS, store.some_key("swap", number), None, b"", choose.pick("ttl", (None, _HOUR_NS))],
        "EVENTS": lambda: [Opcode.EVENTS, store.revision, *store.bounds("events", number), choose.flag("previous")],
        "STATUS": lambda: [Opcode.STATUS, *choose.pick("status of", ([], [store.bounds("status", number)]))],
        "LEASE_GRANT": lambda: [Opcode.LEASE_GRANT, 1 + store.leases + number, _HOUR_NS],
        "LEASE_NEW": lambda: [Opcode.LEASE_NEW, _HOUR_NS],
        "LEASE_KEEP_ALIVE": lambda: [Opcode.LEASE_KEEP_ALIVE, lease],
        "LEASE_REVOKE": lambda: [Opcode.LEASE_REVOKE, lease],
        "LEASE_STATUS": lambda: [Opcode.LEASE_STATUS, 1, b"", choose.size("limit", 0, 1000)],
        "LEASES": lambda: [Opcode.LEASES, 1, choose.size("limit", 0, 1000)],
        "COMPACT": lambda: [Opcode.COMPACT, 2 + number],
        "ALARM": lambda: [Opcode.ALARM, number % 16, number % 32 < 16],
        "unknown": lambda: [99],
    }
    return choose.named("operation", makers)()


def _scene(choose: Choices, make: Callable[[Choices, _Store, Iterator[int]], Fields]) -> Scene:
    store, numbers = _Store(choose), count()
    operations = (packb(make(choose, store, numbers)) for _ in range(choose.size("operations", 1, 1024)))
    is_query = choose.pick("as a query", (False, False, False, True))
    return Scene(kv.KeyValue(), store.before, one_request(operations), store.policy(), is_query)


def single_operations(choose: Choices) -> Scene:
    return _scene(choose, _single)


def transactions(choose: Choices) -> Scene:
    return _scene(choose, _transaction)


def both(choose: Choices) -> Scene:
    """Single operations, followed by a transaction that sees their writes in the same batch."""
    store, numbers = _Store(choose), count()
    singles = [packb(_single(choose, store, numbers)) for _ in range(choose.size("operations", 1, 400))]
    request = one_request([*singles, packb(_transaction(choose, store, numbers))])
    return Scene(kv.KeyValue(), store.before, request, store.policy())


def imports(choose: Choices) -> Scene:
    """An import, or the removal of an unfinished one."""
    value = bytes(choose.pick("value length", (0, 449)))
    keys, leases = choose.size("keys", 0, 1000), choose.size("leases", 0, 1000)
    is_leased = choose.flag("keys have leases")

    def part(index: int) -> bytes:
        numbers = range(1000 * index + 1, 1000 * index + 1001)
        items = [
            (b"k%d" % number, kv.Entry(value, number, 1, 1, None, number * is_leased)) for number in numbers[:keys]
        ]
        return kv.encode_import(10**7, items, [(number, 3600) for number in numbers[:leases]], holder=CLIENT)

    begin = kv.encode_import_begin(10**7)
    if choose.named("step", {"IMPORT": False, "IMPORT_BEGIN": True}):
        return Scene(kv.KeyValue(), [begin, *map(part, range(8))], [begin])
    return Scene(kv.KeyValue(), [begin], one_request(map(part, range(choose.size("operations", 1, 64)))))
