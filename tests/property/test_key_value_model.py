"""The key-value service against a model of a few dictionaries: whatever clients ask, whenever, refused or not."""

from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from bft import kv
from bft.kv import Compare, Delete, DeleteRange, Get, Put, Range
from bft.service import CLOCK_ERROR_NS
from bft.service.results import Error, Ok
from tests.checkpoints import blocks_at
from tests.unit.kv.kv_client import SECOND, Client

HISTORY = 150
KEYS = st.sampled_from([b"a", b"b", b"b\xff", b"c", b"\xff"])
VALUES = st.sampled_from([b"", b"1", b"2", bytes(3000)])
TTLS = st.sampled_from([None, None, 1, 3, 8, 30])
LEASES = st.sampled_from([1, 2, kv.LEASE_MAX])
OPERATIONS = st.one_of(
    st.builds(Put, KEYS, VALUES, TTLS),
    st.builds(Put, KEYS, VALUES, st.none(), LEASES),
    st.builds(Delete, KEYS),
    st.builds(DeleteRange, KEYS, st.none() | KEYS),
    st.builds(Get, KEYS),
    st.builds(Range, KEYS, st.none() | KEYS, st.integers(1, 4)),
)
COMPARES = st.one_of(
    st.builds(Compare.exists, KEYS),
    st.builds(Compare.absent, KEYS),
    st.builds(Compare.value, KEYS, st.sampled_from(["==", "!=", "<", ">"]), st.none() | VALUES),
    st.builds(Compare.version, KEYS, st.sampled_from(["==", "<", ">"]), st.integers(0, 3)),
)


@dataclass
class Model:
    """The entries that the service should hold, and the expected results."""

    entries: dict[bytes, kv.Entry] = field(default_factory=dict)
    leases: dict[int, tuple[int, float]] = field(default_factory=dict)  # expiry and ttl
    events: list[kv.Event] = field(default_factory=list)
    revision: int = 0  # of the operation under way
    last: int = 0  # of the last write
    now_ns: int = 0
    oldest: int = 1  # as of the latest compaction

    @property
    def expiring(self) -> list[tuple[int, bytes]]:
        return sorted((e.expires_ns, key) for key, e in self.entries.items() if e.expires_ns is not None)

    def expire(self, time_ns: int) -> None:
        self.now_ns = time_ns
        for expires_ns, key in self.expiring:
            if expires_ns <= self.now_ns:
                self._event(kv.EventKind.EXPIRE, key, None)
        for (expires_ns, _), lease in sorted((when, lease) for lease, when in self.leases.items()):
            if expires_ns <= self.now_ns:
                self.revoke(lease)

    def _event(self, kind: kv.EventKind, key: bytes, entry: kv.Entry | None) -> None:
        previous = self.entries.pop(key, None)
        if entry is not None:
            self.entries[key] = entry
        self.events.append(kv.Event(self.revision, kind, key, entry, previous))
        self.last = self.revision

    def after(self, ttl: float) -> int:
        return self.now_ns + round(ttl * SECOND) + CLOCK_ERROR_NS

    def put(self, key: bytes, value: bytes, ttl: float | None, lease: int = 0) -> int:
        held = self.entries.get(key)
        expires_ns = None if ttl is None else self.after(ttl)
        create, version = (self.revision, 1) if held is None else (held.create_revision, held.version + 1)
        self._event(kv.EventKind.PUT, key, kv.Entry(value, self.revision, create, version, expires_ns, lease))
        return self.revision

    def revoke(self, lease: int) -> int:
        del self.leases[lease]
        keys = sorted(key for key, entry in self.entries.items() if entry.lease == lease)
        for key in keys:
            self._event(kv.EventKind.EXPIRE, key, None)
        return len(keys)

    def delete_range(self, start: bytes, end: bytes | None) -> kv.DeleteRangeResult:
        keys = [key for key in sorted(self.entries) if start <= key and (end is None or key < end)]
        for key in keys:
            self.delete(key)
        return kv.DeleteRangeResult(len(keys), self.revision if keys else 0, None)

    def changed(self, start: bytes, end: bytes | None, revision: int) -> bool:
        return any(
            event.revision > revision and start <= event.key and (end is None or event.key < end)
            for event in self.events
        )

    def delete(self, key: bytes) -> kv.DeleteResult:
        if key not in self.entries:
            return kv.DeleteResult(deleted=False, revision=0)
        self._event(kv.EventKind.DELETE, key, None)
        return kv.DeleteResult(deleted=True, revision=self.revision)

    def range(self, start: bytes, end: bytes | None, limit: int, last: int) -> kv.RangeResult:
        keys = [key for key in sorted(self.entries) if start <= key and (end is None or key < end)]
        items = tuple((key, self.entries[key]) for key in keys[:limit])
        return kv.RangeResult(items, keys[limit] if len(keys) > limit else None, last)

    def holds(self, compare: Compare) -> bool:
        if compare.target is kv.types.Target.CHANGES:
            assert isinstance(compare.operand, int)
            return not self.changed(compare.key, compare.end, compare.operand)
        entry = self.entries.get(compare.key)
        held: bytes | int | None
        if compare.target is kv.types.Target.VALUE:
            held = None if entry is None else entry.value
        else:
            held = 0 if entry is None else entry.version
        operand = compare.operand
        match compare.relation:
            case kv.types.Relation.EQUAL:
                return held == operand
            case kv.types.Relation.NOT_EQUAL:
                return held != operand
        if held is None or operand is None:
            return False
        less = compare.relation is kv.types.Relation.LESS
        return held < operand if less else held > operand  # type: ignore[operator]


class KeyValueMachine(RuleBasedStateMachine):
    @initialize()
    def start(self) -> None:
        options = {"history_revisions": HISTORY}
        self.client = Client(**options)
        self.twin = Client(**options)  # executes the same, hashes after each operation, is restarted
        self.model = Model()

    def ask(self, operation: bytes) -> Ok | Error:
        due_ns = self.client.state.due_ns  # may be earlier than the first expiry, if that key was written again
        answer = self.client.call(operation)
        self.model.revision += 1
        self.model.expire(self.client.time_ns)
        if due_ns is not None and due_ns <= self.client.time_ns:  # the removal had a revision of its own
            self.model.revision += 1
        assert self.twin.call(operation) == answer
        self.twin.state.root()
        return answer

    def value(self, operation: bytes) -> bytes:
        answer = self.ask(operation)
        assert isinstance(answer, Ok), answer
        return answer.value

    @rule(seconds=st.sampled_from([0.5, 2, 9, 40]))
    def time_passes(self, seconds: float) -> None:
        self.client.pass_time(seconds)
        self.twin.pass_time(seconds)

    @rule(key=KEYS, value=VALUES, ttl=TTLS)
    def put(self, key: bytes, value: bytes, ttl: float | None) -> None:
        assert kv.decode_put(self.value(kv.encode_put(key, value, ttl))) == self.model.put(key, value, ttl)

    @rule(key=KEYS)
    def delete(self, key: bytes) -> None:
        assert kv.decode_delete(self.value(kv.encode_delete(key))) == self.model.delete(key)

    @rule(key=KEYS)
    def get(self, key: bytes) -> None:
        assert kv.decode_get(self.value(kv.encode_get(key))) == self.model.entries.get(key)

    @rule(key=KEYS, expected=st.none() | VALUES, new=st.none() | VALUES, ttl=TTLS)
    def cas(self, key: bytes, expected: bytes | None, new: bytes | None, ttl: float | None) -> None:
        result = kv.decode_cas(self.value(kv.encode_cas(key, expected, new, ttl)))
        held = self.model.entries.get(key)
        swapped = expected == (None if held is None else held.value)
        revision = 0
        if swapped and new is not None:
            revision = self.model.put(key, new, ttl)
        elif swapped:
            revision = self.model.delete(key).revision
        assert result == kv.CasResult(swapped, revision, held)

    @rule(lease=LEASES, ttl=st.sampled_from([1, 3, 8]))
    def grant(self, lease: int, ttl: float) -> None:
        answer = self.ask(kv.encode_lease_grant(lease, ttl))
        model = self.model
        if lease in model.leases:
            assert isinstance(answer, Error)
            assert answer.code == "lease_exists"
        else:
            assert isinstance(answer, Ok)
            model.leases[lease] = model.after(ttl), ttl

    @rule(lease=LEASES, revoked=st.booleans(), key=KEYS, value=VALUES)
    def use_a_lease(self, lease: int, revoked: bool, key: bytes, value: bytes) -> None:
        """Keep the lease alive or revoke the lease, and write a key with the lease."""
        answer = self.ask((kv.encode_lease_revoke if revoked else kv.encode_lease_keep_alive)(lease))
        model = self.model
        if lease not in model.leases:
            assert isinstance(answer, Error)
            assert answer.code == "no_lease"
            return
        assert isinstance(answer, Ok)
        if revoked:
            assert kv.decode_lease_revoke(answer.value).deleted == model.revoke(lease)
            return
        ttl = model.leases[lease][1]
        assert kv.decode_lease_keep_alive(answer.value) == ttl
        model.leases[lease] = model.after(ttl), ttl
        assert kv.decode_put(self.value(kv.encode_put(key, value, lease=lease))) == model.put(key, value, None, lease)
        keys = kv.decode_lease_status(self.value(kv.encode_lease_status(lease))).keys
        assert keys == tuple(sorted(key for key, entry in model.entries.items() if entry.lease == lease))

    @rule(start=KEYS, end=st.none() | KEYS)
    def delete_range(self, start: bytes, end: bytes | None) -> None:
        result = kv.decode_delete_range(self.value(kv.encode_delete_range(start, end)))
        assert result == self.model.delete_range(start, end)

    @rule(back=st.integers(0, 30))
    def compact(self, back: int) -> None:
        revision = self.model.last - back
        if revision >= 1:
            self.model.oldest = max(self.model.oldest, revision)
            assert kv.decode_compact(self.value(kv.encode_compact(revision))) >= self.model.oldest

    @rule(
        compares=st.lists(COMPARES, max_size=2),
        unchanged=st.lists(st.tuples(KEYS, st.none() | KEYS, st.integers(0, 5)), max_size=1),
        then=st.lists(OPERATIONS, max_size=4),
        otherwise=st.lists(OPERATIONS, max_size=4),
        refused=st.booleans(),
    )
    def transact(self, compares, unchanged, then, otherwise, refused) -> None:
        if refused:  # all earlier effects of the transaction are undone
            bad = Put(b"", b"")
            answer = self.ask(kv.encode_txn(compares, [*then, bad], [*otherwise, bad]))
            assert isinstance(answer, Error)
            assert answer.code in ("bad_key", "no_lease")
            return
        seen = [max(self.model.last - back, 0) for _, _, back in unchanged]
        ranges = [Compare.unchanged(start, end, at) for (start, end, _), at in zip(unchanged, seen, strict=True)]
        answer = self.ask(kv.encode_txn([*compares, *ranges], then, otherwise))
        model = self.model
        is_known = all(at >= model.oldest - 1 for at in seen)  # compacted history is never called unchanged
        succeeded = is_known and all(model.holds(compare) for compare in [*compares, *ranges])
        branch = then if succeeded else otherwise
        if any(isinstance(part, Put) and part.lease and part.lease not in model.leases for part in branch):
            assert isinstance(answer, Error)
            assert answer.code == "no_lease"
            return
        assert isinstance(answer, Ok)
        result = kv.decode_txn(answer.value, then, otherwise)
        assert result.succeeded == succeeded
        told = len(model.events)
        last = self.history_before(model)
        for operation, part in zip(branch, result.results, strict=True):
            match operation:
                case Put(key, value, ttl, lease):
                    assert part == model.put(key, value, ttl, lease)
                case Delete(key):
                    assert part == model.delete(key)
                case DeleteRange(start, end):
                    assert part == model.delete_range(start, end)
                case Get(key):
                    assert part == model.entries.get(key)
                case Range(start, end, limit):
                    assert part == model.range(start, end, limit, last)
        assert result.revision == (model.revision if len(model.events) > told else 0)

    @staticmethod
    def history_before(model: Model) -> int:
        """The store's revision as running operations see it: the revision of the last operation before."""
        return max((event.revision for event in model.events if event.revision < model.revision), default=0)

    @rule(start=KEYS, end=st.none() | KEYS, limit=st.integers(1, 5))
    def range(self, start: bytes, end: bytes | None, limit: int) -> None:
        result = kv.decode_range(self.value(kv.encode_range(start, end, limit)))
        assert result == self.model.range(start, end, limit, self.history_before(self.model))

    @rule()
    def nonsense(self) -> None:
        assert isinstance(self.ask(b"nonsense"), Error)

    @rule()
    def checkpoint(self) -> None:
        for each in (self.client, self.twin):
            each.state.checkpoint(each.seq)
        self.twin.state.release_below(self.twin.seq)
        self.twin.state.collect_garbage()

    @rule()
    def restart(self) -> None:
        """The twin restarts from a checkpoint with nothing but the state."""
        self.checkpoint()
        blocks = blocks_at(self.twin.state, self.twin.seq)
        again = Client(**self.twin.options)
        again.seq, again.time_ns = self.twin.seq, self.twin.time_ns
        again.state.restore(again.seq, blocks)
        self.twin = again

    @invariant()
    def the_history_is_that_of_the_model_as_far_as_it_reaches(self) -> None:
        if not self.model.revision:
            return
        answer = self.client.query(kv.encode_status())
        assert isinstance(answer, Ok)
        status = kv.decode_status(answer.value)
        assert status.expiring == len(self.model.expiring) + len(self.model.leases)
        assert status.revision == self.model.last
        kept = [event for event in self.model.events if event.revision >= status.oldest]
        assert self.client.events(status.oldest, previous=True) == kept
        wanted = {event.revision for event in self.model.events if event.revision >= self.model.oldest}
        assert len({event.revision for event in kept}) >= min(HISTORY, len(wanted))

    @invariant()
    def the_root_depends_on_the_operations_and_checkpoints_alone(self) -> None:
        assert self.client.state.root() == self.twin.state.root()


TestKeyValue = pytest.mark.timeout(300)(KeyValueMachine.TestCase)
TestKeyValue.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
