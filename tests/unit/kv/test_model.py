"""Compares the key-value service with a plain list of snapshots under random operations, including refused ones."""

import operator
import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest
from msgspec import structs

from bft import kv
from bft.kv import Compare, Delete, DeleteRange, EventKind, Get, Put, Range, Relation, Target, Txn, records
from bft.kv.types import first_position, last_position, revision_at
from bft.protocol.contract.results import NotOk, Ok
from bft.protocol.rules.limits import SHORT_VALUE_BYTES_MAX
from bft.service import CLOCK_ERROR_NS
from tests.helpers.execution.checkpoints import blocks_at
from tests.unit.kv.kv_client import SECOND, Client

ROOT, TENANT = "admin", "bob"
KEYS = [b"a", b"b", b"b\0", b"b\xff", b"c", b"\xff"]
TENANT_KEYS = [key for key in KEYS if key.startswith(b"b")]
SIZES = [0, 1, 1, SHORT_VALUE_BYTES_MAX, SHORT_VALUE_BYTES_MAX + 1, 3000]
LEASES = [1, -1, kv.LEASE_MAX]
HISTORY_SECONDS = 60
SMALL_HISTORY_BYTES = 30_000
STEPS = 150
KEY_COSTS = 512 + 2  # overhead per key
RELATIONS: dict[Relation, Callable[[Any, Any], bool]] = {
    Relation.EQUAL: operator.eq,
    Relation.NOT_EQUAL: operator.ne,
    Relation.LESS: operator.lt,
    Relation.GREATER: operator.gt,
}

Snapshot = dict[bytes, kv.Entry]


class Refused(Exception):
    """The model expects a refusal with this code."""


def bounds(start: bytes | str, end: bytes | str | None) -> tuple[bytes, bytes | None]:
    return kv.as_bytes(start), None if end is None else kv.as_bytes(end)


def only(key: bytes | str) -> tuple[bytes, bytes]:
    return kv.as_bytes(key), kv.as_bytes(key) + b"\0"


def within(key: bytes, start: bytes, end: bytes | None) -> bool:
    return start <= key and (end is None or key < end)


class Model:
    """The keys after every write of every revision, and the results that follow."""

    def __init__(self) -> None:
        self.snapshots: list[list[Snapshot]] = [[], [{}]]  # by revision, then by the number of the write
        self.written_ns = [0, 0]  # by revision
        self.events: list[kv.Event] = []
        self.leases: dict[int, tuple[int, int]] = {}  # expiry and ttl; all are root's
        self.owners: dict[bytes, str] = {}  # the name that set a key's ttl last
        self.compacted = {ROOT: 0, TENANT: 0}
        self.name = ROOT
        self.now_ns = 0
        self.is_open = False  # whether the next write belongs to the last revision

    @property
    def revision(self) -> int:
        return len(self.snapshots) - 1

    @property
    def entries(self) -> Snapshot:
        return self.snapshots[-1][-1]

    def keys(self, start: bytes, end: bytes | None) -> list[bytes]:
        return [key for key in sorted(self.entries) if within(key, start, end)]

    def keys_of(self, lease: int) -> list[bytes]:
        return sorted(key for key, entry in self.entries.items() if entry.lease == lease)

    def after(self, ttl: float) -> int:
        return self.now_ns + round(ttl * SECOND) + CLOCK_ERROR_NS

    def begin_batch(self, name: str, now_ns: int) -> None:
        """Expire each client's keys and leases in one revision, starting with the client whose expiry is earliest."""
        self.name, self.now_ns = name, now_ns
        items: list[Any] = [(e.expires_ns, self.owners[key], key) for key, e in self.entries.items() if e.expires_ns]
        items += [(expires_ns, ROOT, lease) for lease, (expires_ns, _) in self.leases.items()]
        due = sorted(item for item in items if item[0] <= now_ns)
        for owner in dict.fromkeys(owner for _, owner, _ in due):
            self.is_open = False
            for item in [item for _, each, item in due if each == owner]:
                if isinstance(item, bytes):
                    self._write(EventKind.EXPIRE, item, None)
                else:
                    self.revoke(item)
        self.is_open = False

    def _write(self, kind: EventKind, key: bytes, entry: kv.Entry | None) -> None:
        entries = dict(self.entries)
        previous = entries.pop(key, None)
        if not self.is_open:
            self.snapshots.append([])
            self.written_ns.append(self.now_ns)
        self.is_open = True
        self.snapshots[-1].append(entries if entry is None else entries | {key: entry})
        self.events.append(kv.Event(self.revision, kind, key, entry, previous))

    def put(self, key: bytes, value: bytes, expires_ns: int | None = None, lease: int = 0, owner: str = "") -> int:
        held, revision = self.entries.get(key), self.revision + (not self.is_open)
        created, version = (revision, 1) if held is None else (held.create_revision, held.version + 1)
        self.owners[key] = owner
        self._write(EventKind.PUT, key, kv.Entry(value, revision, created, version, expires_ns, lease))
        return revision

    def revoke(self, lease: int) -> kv.RevokeResult:
        del self.leases[lease]
        keys = self.keys_of(lease)
        for key in keys:
            self._write(EventKind.EXPIRE, key, None)
        return kv.RevokeResult(len(keys), self.revision, more=False)

    def page(self, asked: Range) -> kv.RangeResult:
        position = asked.position or last_position(asked.revision or self.revision)
        if self.is_open and not (asked.position or asked.revision):
            position = first_position(self.revision) + len(self.snapshots[-1]) - 1
        writes = self.snapshots[revision_at(position)]
        snapshot = writes[min(position - first_position(revision_at(position)), len(writes) - 1)]
        keys = [key for key in sorted(snapshot) if within(key, *bounds(asked.start, asked.end))]
        limit = kv.RANGE_LIMIT_MAX if asked.limit is None else asked.limit
        items = [(key, snapshot[key]) for key in keys[:limit]]
        if asked.keys_only:
            items = [(key, structs.replace(entry, value=b"")) for key, entry in items]
        following = keys[limit] if len(keys) > limit else None
        return kv.RangeResult(tuple(items), following, self.revision, position, len(keys) if asked.count else None)

    def holds(self, compare: Compare) -> bool:
        relation, operand = RELATIONS[compare.relation], compare.operand
        is_single = compare.end == b""
        keys = self.keys(*(only(compare.key) if is_single else bounds(compare.key, compare.end)))
        held = [getattr(self.entries[key], compare.target.name.lower()) for key in keys]
        if compare.target is not Target.VALUE:
            return all(relation(each, operand) for each in held or [0])
        if held and operand is not None:
            return all(relation(each, operand) for each in held)
        is_comparable = bool(held or is_single) and relation in (operator.eq, operator.ne)
        return is_comparable and relation(held[0] if held else None, operand)

    def plan(self, part: kv.TxnOperation) -> Any:
        """Evaluate everything that depends on the store before the first write, and return a function to run."""
        match part:
            case Txn(compares, then, otherwise):
                succeeded = all(map(self.holds, compares))
                steps = [self.plan(each) for each in (then if succeeded else otherwise)]
                return lambda: kv.TxnResult(succeeded, tuple([step() for step in steps]), self.revision)
            case Put():
                written = self._resolved(part)
                return lambda: self.put(kv.as_bytes(part.key), *written)
            case Delete(key):
                return lambda: kv.DeleteResult(self.delete(*only(key)) > 0, self.revision)
            case DeleteRange(start, end):
                return lambda: kv.DeleteRangeResult(self.delete(*bounds(start, end)), self.revision, None)
            case Get(key):
                return lambda: self.entries.get(kv.as_bytes(key))
            case Range():
                return lambda: self.page(part)

    def delete(self, start: bytes, end: bytes | None) -> int:
        keys = self.keys(start, end)
        for key in keys:
            self._write(EventKind.DELETE, key, None)
        return len(keys)

    def _resolved(self, put: Put) -> tuple[bytes, int | None, int, str]:
        key, lease = kv.as_bytes(put.key), operator.index(put.lease)
        held = self.entries.get(key)
        if held is None and (put.keep_value or put.keep_lease):
            raise Refused("no_key")
        if lease and lease not in self.leases:
            raise Refused("no_lease")
        value = held.value if held and put.keep_value else kv.as_bytes(put.value)
        if held and put.keep_lease:
            return value, held.expires_ns, held.lease, self.owners[key]
        return value, None if put.ttl is None else self.after(kv.as_seconds(put.ttl)), lease, self.name


class Run:
    """Random steps of root and of a tenant with the prefix "b", each compared with the model."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.evicts = seed % 2 == 1
        options = {"history_seconds": HISTORY_SECONDS} | ({"history_bytes": SMALL_HISTORY_BYTES} if self.evicts else {})
        self.client = Client(**options)
        self.twin = Client(**options)  # executes the same, hashes after each batch, is restarted
        self.model = Model()
        for each in (self.client, self.twin):
            each.name = ROOT
            each.admit(**{TENANT: b"b"})
            for prefix in (b"", b"b"):
                each.change_policy(("quota", prefix, 1 << 30, None))

    # --- random inputs

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def a_value(self) -> bytes:
        return self.random.choice([b"1", b"2"]) * self.random.choice(SIZES)

    def a_range(self) -> tuple[bytes, bytes | None]:
        start = self.random.choice([b"", *KEYS])
        return start, self.random.choice([None, None, start + b"\0", *KEYS])

    def a_put(self, keys: list[bytes] = KEYS) -> Put:
        return Put(self.random.choice(keys), self.a_value(), self.random.choice([None, None, None, 1, 3, 30]))

    def a_page(self, *, revision: int = 0, position: int = 0) -> Range:
        limit = self.random.choice([0, 1, 2, 9, 9])
        return Range(*self.a_range(), limit, revision, position, count=self.chance(0.7), keys_only=self.chance(0.2))

    def a_compare(self) -> Compare:
        choice, revision = self.random.choice, self.model.revision
        target = choice(list(Target))
        operands: dict[Target, list[Any]] = {
            Target.VALUE: [None, self.a_value(), self.a_value()],
            Target.VERSION: [0, 1, 2],
            Target.LEASE: [0, *LEASES],
        }
        operand = choice(operands.get(target, [0, revision, revision - 3]))
        compare = Compare(choice(KEYS), target, choice(list(Relation)), operand)
        return choice([compare, compare, compare.as_prefix(), compare.up_to(choice([None, *KEYS]))])

    def a_transaction(self, revisions: list[int], depth: int = 0) -> Txn:
        compares = [self.a_compare() for _ in range(self.random.randrange(3))]
        then, otherwise = ([self.a_part(revisions, depth) for _ in range(self.random.randrange(6))] for _ in range(2))
        return Txn(compares, then, otherwise)

    def a_part(self, revisions: list[int], depth: int) -> kv.TxnOperation:
        choice = self.random.choice
        key = choice(KEYS)
        if depth < 3 and self.chance(0.12):
            return self.a_transaction(revisions, depth + 1)
        if self.chance(0.12):
            kept = [Put(key, b"", keep_value=True), Put(key, self.a_value(), keep_lease=True)]
            return choice([*kept, Put(key, self.a_value(), lease=choice(LEASES))])
        reads: list[kv.TxnOperation] = [Get(key), self.a_page(), self.a_page(revision=choice(revisions))]
        return choice([*reads, self.a_put(), self.a_put(), self.a_put(), Delete(key), DeleteRange(*self.a_range())])

    # --- steps

    def batch(self, operations: Sequence[bytes], name: str = ROOT) -> list[Ok | NotOk]:
        results, work = self.client.batch(operations, name)
        assert self.twin.batch(operations, name) == (results, work)
        self.twin.state.root()
        self.model.begin_batch(name, self.client.time_ns)
        return results

    def value(self, operation: bytes, name: str = ROOT) -> bytes:
        (result,) = self.batch([operation], name)
        assert isinstance(result, Ok), result
        return result.value

    def code(self, operation: bytes, name: str = ROOT) -> str:
        (result,) = self.batch([operation], name)
        return result.code if isinstance(result, NotOk) else ""

    def a_client(self) -> tuple[str, list[bytes]]:
        return (TENANT, TENANT_KEYS) if self.chance(0.6) else (ROOT, KEYS)

    def time_passes(self) -> None:
        seconds = self.random.choice([0.5, 2, 2, 9, 25])
        for each in (self.client, self.twin):
            each.pass_time(seconds)

    def put(self) -> None:
        name, keys = self.a_client()
        put = self.a_put(keys)
        assert kv.decode_put(self.value(kv.encode_put(put.key, put.value, put.ttl), name)) == self.model.plan(put)()

    def bundle(self) -> None:
        name, keys = self.a_client()
        keys = self.random.sample(keys, self.random.randint(1, 3))
        puts = [(self.random.choice(keys), self.a_value()) for _ in range(self.random.choice([2, 5, 20, 70]))]
        for put, result in zip(puts, self.batch([kv.encode_put(*put) for put in puts], name), strict=True):
            assert isinstance(result, Ok)
            self.model.is_open = False
            assert kv.decode_put(result.value) == self.model.put(*put)

    def delete(self) -> None:
        name, keys = self.a_client()
        key = self.random.choice(keys)
        assert kv.decode_delete(self.value(kv.encode_delete(key), name)) == self.model.plan(Delete(key))()

    def delete_range(self) -> None:
        keys = self.a_range()
        result = kv.decode_delete_range(self.value(kv.encode_delete_range(*keys)))
        assert result == self.model.plan(DeleteRange(*keys))()

    def swap(self) -> None:
        put, model = self.a_put(), self.model
        present = getattr(model.entries.get(kv.as_bytes(put.key)), "value", None)
        expected, new = self.random.choice([None, b"", present, present]), self.random.choice([None, put.value])
        result = kv.decode_cas(self.value(kv.encode_cas(put.key, expected, new, put.ttl)))
        held = model.entries.get(kv.as_bytes(put.key))
        if swapped := expected == (held and held.value):
            model.plan(Delete(put.key) if new is None else put)()
        assert result == kv.CasResult(swapped, model.revision, held)

    def lease(self) -> None:
        """Grant a lease or keep the lease alive, and attach a key."""
        lease, ttl, model = self.random.choice(LEASES), self.random.choice([1, 8, 30]), self.model
        (result,) = self.batch([kv.encode_lease_keep_alive(lease)])
        assert isinstance(result, Ok) == (lease in model.leases)
        if isinstance(result, Ok):
            ttl = model.leases[lease][1]
            assert kv.decode_lease_keep_alive(result.value) == kv.LeaseResult(ttl * SECOND, model.revision)
            model.leases[lease] = model.after(ttl), ttl
        assert self.code(kv.encode_lease_grant(lease, ttl)) == ("lease_exists" if lease in model.leases else "")
        model.leases.setdefault(lease, (model.after(ttl), ttl))
        put = Put(self.random.choice(KEYS), self.a_value(), lease=lease)
        assert kv.decode_put(self.value(kv.encode_put(put.key, put.value, lease=lease))) == model.plan(put)()
        assert list(kv.decode_lease_status(self.value(kv.encode_lease_status(lease))).keys) == model.keys_of(lease)

    def revoke(self) -> None:
        lease = self.random.choice(LEASES)
        (result,) = self.batch([kv.encode_lease_revoke(lease)])
        if isinstance(result, Ok):
            assert kv.decode_lease_revoke(result.value) == self.model.revoke(lease)
        else:
            assert (result.code, lease in self.model.leases) == ("no_lease", False)

    def compact(self) -> None:
        name, model = self.a_client()[0], self.model
        revision = model.revision - self.random.choice([0, 3, 30, 100])
        is_new = revision > max(model.compacted[ROOT], model.compacted[name])
        assert self.code(kv.encode_compact(revision), name) == ("" if is_new else "compacted")
        if is_new:
            model.compacted[name] = max(model.compacted[name], revision)

    def transact(self) -> None:
        while (due_ns := self.client.state.timers.due_ns) is not None and due_ns <= self.client.time_ns + 1:
            self.batch([])  # so that the transaction's batch removes no history
        kept = range(min(self.oldest(b"", None), self.model.revision), self.model.revision + 1)
        asked = self.a_transaction([self.model.revision, self.random.choice(kept)])
        (result,) = self.batch([kv.encode_txn(asked.compare, asked.then, asked.otherwise)])
        if isinstance(result, Ok):
            assert kv.decode_txn(result.value, asked.then, asked.otherwise) == self.model.plan(asked)()
        else:
            with pytest.raises(Refused, match=result.code):
                self.model.plan(asked)

    def fail_after_writes(self) -> None:
        parts: list[kv.TxnOperation] = [self.a_put(), DeleteRange(), Range(revision=1 << 40)]
        assert self.code(kv.encode_txn([], parts)) == "future_revision"

    def restart(self) -> None:
        """Restart the twin from a checkpoint alone, so that it recomputes the store size and the quota usage."""
        old = self.twin
        for each in (self.client, old):
            each.state.checkpoints.take(each.seq)
        self.twin = Client(**old.options)
        self.twin.seq, self.twin.time_ns = old.seq, old.time_ns
        self.twin.state.checkpoints.restore(old.seq, blocks_at(old.state, old.seq))
        assert self.twin.state.reads.store_bytes == self.client.state.reads.store_bytes
        assert self.twin.state.reads.quotas == self.client.state.reads.quotas

    # --- invariants after every step

    def oldest(self, start: bytes, end: bytes | None) -> int:
        return kv.decode_status(self.client.answer(kv.encode_status((start, end)))).oldest

    def check_present(self) -> None:
        model, status = self.model, kv.decode_status(self.client.answer(kv.encode_status()))
        model.is_open = False
        expiring = len(model.leases) + sum(entry.expires_ns is not None for entry in model.entries.values())
        assert (status.revision, status.compacted) == (model.revision, model.compacted[ROOT])
        assert (status.keys, status.expiring) == (len(model.entries), expiring)
        sizes = {key: KEY_COSTS + len(key) + len(entry.value) for key, entry in model.entries.items()}
        assert status.size == sum(sizes.values())
        for prefix, usage, _ in self.client.state.reads.quotas:
            under = [size for key, size in sizes.items() if key.startswith(prefix)]
            assert usage == (sum(under), len(under))
        assert kv.decode_range(self.client.answer(kv.encode_range())) == model.page(Range())
        assert self.client.state.root() == self.twin.state.root()

    def check_events(self) -> None:
        """The history of a range is complete from the reported oldest revision, and goes back as far as promised."""
        model, (start, end) = self.model, self.a_range()
        oldest = self.oldest(start, end)
        compacted = model.compacted[ROOT]
        aged = sum(time_ns + HISTORY_SECONDS * SECOND <= model.now_ns for time_ns in model.written_ns)
        assert compacted <= oldest <= (model.revision + 1 if self.evicts else max(*model.compacted.values(), aged))
        since = self.random.choice([oldest, self.random.randint(oldest, model.revision + 1)])
        wanted = [event for event in model.events if event.revision >= since and within(event.key, start, end)]
        assert self.client.events(since, start, end, previous=True) == wanted

    def check_revision(self, revision: int) -> None:
        """A page at a revision, or at one of its writes, matches the model. Only old revisions are refused."""
        position = first_position(revision) + self.random.randrange(len(self.model.snapshots[revision]))
        for asked in (self.a_page(revision=revision), self.a_page(position=position)):
            answer = self.client.query(kv.encode_page(asked))
            if isinstance(answer, Ok):
                assert kv.decode_range(answer.value) == self.model.page(asked)
                assert asked.position or revision >= self.model.compacted[ROOT]
            else:
                assert answer.code == "compacted"
                assert revision < self.oldest(*bounds(asked.start, asked.end))

    def check_kept_revisions(self, most: int) -> None:
        oldest = min(self.oldest(key, key + b"\0") for key in KEYS)
        kept = range(max(oldest - 2, 1), self.model.revision + 1)
        for revision in self.random.sample(kept, min(most, len(kept))):
            self.check_revision(revision)

    def check_that_aged_history_leaves_nothing(self) -> None:
        self.bundle()
        self.lease()
        model = self.model
        for _ in range(3 * HISTORY_SECONDS // 5):  # keys with a ttl expire meanwhile, and their events age too
            for each in (self.client, self.twin):
                each.pass_time(5)
            self.batch([kv.encode_lease_keep_alive(lease) for lease in model.leases])
            model.leases = {lease: (model.after(ttl), ttl) for lease, (_, ttl) in model.leases.items()}
        self.restart()
        self.check_present()
        entries, leases = model.entries.values(), len(model.leases)
        counts = {
            records.HEAD: 1,
            records.TABLE: len(entries),
            records.VALUES: sum(len(entry.value) > SHORT_VALUE_BYTES_MAX for entry in entries),
            records.KEYS_OF_LEASE: sum(entry.lease != 0 for entry in entries),
            records.LEASES: leases,
            records.EXPIRY_QUEUE: leases,
            records.TURNS: min(leases, 1),
            records.TENANTS: min(leases, 1),
        }
        assert [key[:1] for key in self.client.records()] == sorted(k for k, n in counts.items() for _ in range(n))


@pytest.mark.parametrize("seed", [*range(4), *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 24)]])
def test_the_key_value_service_matches_the_reference_model(seed):
    run = Run(seed)
    steps = {
        run.put: 12,
        run.transact: 12,
        run.time_passes: 6,
        run.delete: 5,
        run.lease: 4,
        run.bundle: 3,
        run.swap: 3,
        run.delete_range: 1,
        run.revoke: 1,
        run.compact: 1,
        run.fail_after_writes: 1,
        run.restart: 1,
    }
    for number, step in enumerate(run.random.choices(list(steps), list(steps.values()), k=STEPS), start=1):
        step()
        run.check_present()
        run.check_kept_revisions(most=run.model.revision if number % 50 == 0 else 1)
        if number % 4 == 0:
            run.check_events()
    run.check_that_aged_history_leaves_nothing()
