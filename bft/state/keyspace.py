"""The keys under one prefix of the working tree, with a buffer for writes that can still be undone."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice, repeat, starmap
from operator import itemgetter
from typing import Any, Final, Self

from msgspec import Struct

from bft.protocol.rules.limits import (
    LONG_KEY_BYTES,
    STORE_KEY_BYTES_MAX,
    STORE_KEY_OVERHEAD_BYTES,
    STORE_VALUE_BYTES_MAX,
)
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST, RULES
from bft.state.nodes import TreeNode
from bft.state.overlay import Overlay
from bft.state.path_work import PaidNodes
from bft.state.quotas import Excess, Limits, Quotas, Usage
from bft.state.tree import Tree
from bft.state.working_tree import WorkingTree

_KEY_CREDIT: Final = 1024  # see `key_credit`
_PUT_DEBIT: Final = 8

_REMEMBERED_BYTES_MAX: Final = 1024

_Record = tuple[bytes, int] | tuple[None, None]  # the value, and the accounted size of the key and value
_Run = tuple[TreeNode, range]
_NONE: Final = (None, None)


class Savepoint(Struct, frozen=True):
    """A point within an operation that `KeySpace.return_to` can roll back to."""

    writes: int
    size: int
    key_credit: int
    notes: int
    deferred_bytes: int
    usage: dict[bytes, Usage]


class KeySpace:
    """The keys under a prefix that a service can neither see nor escape.  Any read may raise StateDamage.

    Keys are stored with the prefix, as in the tree.  Writes are buffered until `commit` applies them in key order.

    `work` is the cost of the current operation or query so far.  It depends only on the tree and the batch's calls, so
    all replicas compute the same value.  Any call that takes `work` past `work_max` raises ApplicationError.
    Unless the prices say `charges_paths`, an operation's work is also independent of the tree's shape, and what its
    paths would have cost is added to `uncharged_work` instead.

    `size` is the size of the content in bytes, excluding keys that start with a prefix in `uncounted`.

    `key_credit` increases when a counted key is deleted, by the key's length plus the space that a history or events
    may need to record the deletion.  Each put decreases it by several times its size, so it cannot pay for data.
    """

    def __init__(
        self, prefix: bytes, tree: WorkingTree | Overlay, *, work_max: int, uncounted: tuple[bytes, ...] = ()
    ) -> None:
        self._tree: WorkingTree | Overlay = tree
        self.size = 0
        self.key_credit = 0
        self.deferred: list[Any] = []  # in this batch
        self.deferred_bytes = 0
        self.written: list[tuple[bytes, _Record]] | None = None  # if set, `commit` appends its writes here
        self._before = 0, 0, 0, 0  # size, key_credit, len(deferred) and deferred_bytes before the current operation
        self._quotas: Quotas | None = None  # for prefixed keys
        self._uncounted = _outermost(prefix, uncounted) if uncounted else ()
        self.rules = RULES[NEWEST]  # until the owner sets the version in force
        self.work = 0
        self.work_max = work_max
        self.uncharged_work = 0  # the owner resets it
        self._was_too_much = False  # whether any operation has exceeded `work_max`
        self._paid: PaidNodes | None = None  # for the current operation or query; None in an even tree
        self._paid_by_batch: PaidNodes | None = None
        self._prefix: Final = prefix
        self._end: Final = _end_of(prefix)
        self._changed: dict[bytes, _Record] = {}  # not in the tree yet
        self._deletions = 0  # in the current operation, including those that it has undone
        self._ordered: list[bytes] = []  # the keys that were changed first, sorted when a range needed them
        self._read_records: dict[bytes, _Record] = {}  # short values read in this operation; a write often follows
        # From the operation's first savepoint onwards: each written key, with the change that the write replaced.
        self._undo: list[tuple[bytes, _Record | None]] | None = None
        self._is_open = False  # a service may not write outside an operation

    # --- work -----------------------------------------------------------------------------------------------------

    def begin_batch(self, *, is_even: bool) -> None:
        """Start a batch.  Its operations share the cost of their paths, which are free if the tree `is_even`."""
        prices = self.rules.prices
        is_unused = isinstance(self._tree, Overlay) and not prices.charges_paths  # a dry run throttles nobody
        self._paid_by_batch = None if is_even or is_unused else PaidNodes(prices)

    def begin_query(self, *, is_even: bool) -> None:
        """Start counting the work of a query.  Replicas answer different queries, so path costs are not shared."""
        self.work = 0
        self._paid = None if is_even else PaidNodes(self.rules.prices)

    def charge(self, work: int) -> None:
        """Add `work` to the current operation's total.  See `ReadStore.charge`."""
        self.work += work
        if self.work > self.work_max:
            self._was_too_much = True
            raise RefusalKind.TOO_MUCH_WORK.error()

    def surcharge(self, work: int) -> None:
        """Charge one of bft's own prices, which may be 0.  See `ReadStore.surcharge`."""
        total = self.work + work
        if total <= self.work_max:
            self.work = total
        elif work:
            self.charge(work)

    @property
    def keeping_work(self) -> int:
        """The work needed to apply the buffered writes to the tree.  See `ReadWriteStore.keeping_work`."""
        prices = self.rules.prices
        return prices.kept_write * len(self._changed) + prices.kept_delete * self._deletions

    def _charge_paths(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if self._paid is not None or len(key) > LONG_KEY_BYTES:
                self._charge_path(key, is_write=False)

    def _charge_path(self, key: bytes, *, is_write: bool) -> None:
        """Charge for a long key, or for any key in an uneven tree.  See `bft.state.path_work`."""
        prices = self.rules.prices
        if self._is_open and len(key) > LONG_KEY_BYTES:
            byte_work = prices.written_long_key_byte if is_write else prices.read_long_key_byte
            self.surcharge(byte_work * (len(key) - LONG_KEY_BYTES))
        self._charge_nodes(key, is_write=is_write)

    def _charge_nodes(self, key: bytes, *, is_write: bool) -> None:
        if self._paid is None:
            return
        work = self._tree.path_work(key, self._paid, is_write=is_write)
        if self._is_open and not self.rules.prices.charges_paths:
            self.uncharged_work += work
        else:
            self.charge(work)

    # --- reads ----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        value = self._read(self._prefix + key)
        prices = self.rules.prices
        self.charge(prices.read if value is None else prices.read + len(value) // prices.bytes_per_unit)
        return value

    def peek(self, key: bytes) -> bytes | None:
        """Return a key's value, charging less than `get` does for a long one.  See `ReadStore.peek`."""
        value = self._read(self._prefix + key)
        prices = self.rules.prices
        self.charge(prices.read + len(value or b"") // prices.peeked_block_bytes * prices.peeked_block)
        return value

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the keys and values in a range.  See `ReadStore.range`."""
        self.charge(self.rules.prices.range)
        low = self._prefix + start
        high = self._end if end is None else self._prefix + end
        self._charge_paths([high if reverse else low])
        return islice(self._records(low, high, reverse=reverse), None if limit is None else max(0, limit))

    def count(self, start: bytes = b"", end: bytes | None = None) -> tuple[int, int]:
        """Return the number of keys in a range and their total size.  See `ReadStore.count`."""
        low = self._prefix + start
        high = max(low, self._end if end is None else self._prefix + end)
        written = self._changed_keys(low, high)
        self.charge(self.rules.prices.count + self.rules.prices.read * len(written))
        self._charge_paths([low, high, *written])
        size, keys = self._tree.usage(low, high)
        for key in written:
            old = self._tree.size_of(key)
            new = self._changed[key][1]
            size = size + (new or 0) - (old or 0)
            keys = keys + (new is not None) - (old is not None)
        return keys, size + keys * STORE_KEY_OVERHEAD_BYTES

    def _read(self, key: bytes) -> bytes | None:
        record = self._changed.get(key) or self._read_records.get(key)
        if record is None:
            if self._paid is not None or len(key) > LONG_KEY_BYTES:
                self._charge_path(key, is_write=False)
            record = self._tree.find(key)
            if self._is_open and len(record[0] or b"") <= _REMEMBERED_BYTES_MAX:
                self._read_records[key] = record
        return record[0]

    def _size_of(self, key: bytes) -> int | None:
        record = self._changed.get(key) or self._read_records.get(key)
        return self._tree.size_of(key) if record is None else record[1]

    def _records(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """Yield the current values of the tree's keys and of any keys that were written before iteration began."""
        changed = self._changed
        tree = self._tree
        strip = len(self._prefix)
        prices = self.rules.prices
        runs = tree.runs(low, high, reverse=reverse)
        if self._paid is not None:
            runs = map(self._charged_run, runs)
        places: Iterator[tuple[bytes, TreeNode | None, int]] = chain.from_iterable(starmap(_places_in, runs))
        key_work = prices.range_key
        if written := self._changed_keys(low, high):
            key_work += prices.merged_key
            self.surcharge(prices.changed_key * len(written))
            in_order = reversed(written) if reverse else written
            unplaced = ((key, None, 0) for key in in_order)
            places = merge(places, unplaced, key=itemgetter(0), reverse=reverse)
        previous = None
        for key, leaf, at in places:
            if key == previous:
                continue
            previous = key
            # Returning to a savepoint may have undone a write since iteration began.
            value = changed.get(key, _NONE)[0] if leaf is None or key in changed else tree.value_at(leaf, at)
            self.charge(key_work + (len(key) + len(value or b"")) // prices.bytes_per_unit)
            if value is not None:
                yield key[strip:], value

    def _charged_run(self, run: _Run) -> _Run:
        if run[0].keys:
            self._charge_nodes(run[0].keys[0], is_write=False)
        return run

    def _changed_keys(self, low: bytes, high: bytes) -> list[bytes]:
        ordered = self._ordered
        unsorted = len(self._changed) - len(ordered)
        self.surcharge(self.rules.prices.sorted_key * unsorted)
        for key in islice(reversed(self._changed), unsorted):
            insort(ordered, key)
        return ordered[bisect_left(ordered, low) : bisect_left(ordered, high)]

    # --- writes of an operation -------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, counts_as: int | None = None) -> None:
        """Set the value of a key.  See `ReadWriteStore.put`."""
        if type(key) is not bytes or not 0 < len(key) <= STORE_KEY_BYTES_MAX:
            raise RefusalKind.STORE_KEY_LENGTH.error(bytes_max=STORE_KEY_BYTES_MAX)
        size = len(value) if type(value) is bytes else None
        if size is None or size > STORE_VALUE_BYTES_MAX:
            raise RefusalKind.STORE_VALUE_LENGTH.error(bytes_max=STORE_VALUE_BYTES_MAX)
        # A service can catch this module's errors and store their text, so the text must not change.
        if not self._is_open:
            raise RuntimeError("the store is written during `apply` only")
        if counts_as is not None and (type(counts_as) is not int or not 0 <= counts_as <= STORE_VALUE_BYTES_MAX):
            raise ValueError(f"a value counts as 0..{STORE_VALUE_BYTES_MAX} bytes")
        key = self._prefix + key
        prices = self.rules.prices
        self.charge(prices.write + (len(key) + size) // prices.bytes_per_unit)
        if self._paid is not None or len(key) > LONG_KEY_BYTES:
            self._charge_path(key, is_write=True)
        size = len(key) + (size if counts_as is None else counts_as)
        quotas = 0
        if not key.startswith(self._uncounted):
            old = self._size_of(key)
            self.key_credit -= _PUT_DEBIT * size
            if old is None:
                self.key_credit -= _KEY_CREDIT
                grown = size + STORE_KEY_OVERHEAD_BYTES
            else:
                grown = size - old
            if grown:
                self.size += grown
                if self._quotas is not None:
                    quotas = self._quotas.count(key, grown, old is None)
        if self._undo is not None:
            self._undo.append((key, self._changed.get(key)))
        self._changed[key] = value, size
        if quotas:
            self.surcharge(prices.quota * quotas)

    def delete(self, key: bytes) -> bool:
        if not self._is_open:
            raise RuntimeError("the store is written during `apply` only")
        key = self._prefix + key
        self.charge(self.rules.prices.write)
        if self._paid is not None or len(key) > LONG_KEY_BYTES:
            self._charge_path(key, is_write=True)
        if self._paid is not None:
            self.surcharge(self.rules.prices.deleted_key_byte * len(key))
        old = self._size_of(key)
        if old is None:
            return False
        quotas = 0
        if not key.startswith(self._uncounted):
            size = old + STORE_KEY_OVERHEAD_BYTES
            self.size -= size
            self.key_credit += len(key) + _KEY_CREDIT
            if self._quotas is not None:
                quotas = self._quotas.count(key, -size, -1)
        if self._undo is not None:
            self._undo.append((key, self._changed.get(key)))
        self._changed[key] = _NONE
        self._deletions += 1
        if quotas:
            self.surcharge(self.rules.prices.quota * quotas)
        return True

    def defer(self, note: object, size: int) -> None:
        """Queue a note to be written at the end of the batch.  See `ReadWriteStore.defer`."""
        if not self._is_open:
            raise RuntimeError("the store is written during `apply` only")
        self.charge(size // self.rules.prices.bytes_per_unit)
        self.deferred.append(note)
        self.deferred_bytes += size

    def forget_deferred(self) -> None:
        """Discard the deferred notes at the end of a batch."""
        self.deferred.clear()
        self.deferred_bytes = 0

    def begin(self) -> None:
        """Start an operation.  Writes are allowed until `commit` or `rollback` is called."""
        self._is_open = True
        self._before = self.size, self.key_credit, len(self.deferred), self.deferred_bytes
        self.work = 0
        self._paid = self._paid_by_batch
        if self._quotas is not None:
            self._quotas.begin()

    @property
    def growth(self) -> int:
        """The number of bytes by which the current operation has increased `size`."""
        return self.size - self._before[0]

    def commit(self) -> None:
        """End the operation and apply its writes to the tree.  Raises StorageFailure if the disk fails."""
        tree = self._tree
        writes = [*self._changed.items()]
        writes.sort()
        if self.written is not None:
            self.written += writes
        for key, (value, size) in writes:
            if value is None:
                tree.delete(key)
            else:
                tree.put(key, value, size)
        self._close()

    def rollback(self) -> None:
        """End the operation and discard its writes."""
        self.size, self.key_credit, notes, self.deferred_bytes = self._before
        del self.deferred[notes:]
        if self._quotas is not None:
            self._quotas.rollback()
        self._close()

    def savepoint(self) -> Savepoint:
        """Return a savepoint for the current operation.  Savepoints may be nested and need not be released."""
        if not self._is_open:
            raise RuntimeError("a savepoint is possible during `apply` only")
        self.surcharge(self.rules.prices.savepoint)
        if self._undo is None:
            self._undo = []
        usage = {} if self._quotas is None else self._quotas.savepoint()
        return Savepoint(len(self._undo), self.size, self.key_credit, len(self.deferred), self.deferred_bytes, usage)

    def return_to(self, savepoint: Savepoint) -> None:
        """Undo the writes made since the savepoint.  Their work is still charged."""
        undo = self._undo or []
        while len(undo) > savepoint.writes:
            key, replaced = undo.pop()
            if replaced is not None:
                self._changed[key] = replaced
                continue
            if len(self._ordered) == len(self._changed):  # the newest key is in `_ordered` only if all keys are
                del self._ordered[bisect_left(self._ordered, key)]
            del self._changed[key]
        self.size = savepoint.size
        self.key_credit = savepoint.key_credit
        self.deferred_bytes = savepoint.deferred_bytes
        del self.deferred[savepoint.notes :]
        if self._quotas is not None:
            self._quotas.return_to(savepoint.usage)

    def changes(self) -> list[tuple[bytes, bytes | None]]:
        """Return the writes that have not been applied to the tree yet, ordered by prefixed key."""
        return [(key, value) for key, (value, _) in sorted(self._changed.items())]

    def _close(self) -> None:
        self._changed = {}
        self._deletions = 0
        self._ordered = []
        self._read_records = {}
        self._is_open = False
        self._undo = None

    # --- quotas -------------------------------------------------------------------------------------------------------

    @property
    def excess(self) -> Excess | None:
        """The quota that the current operation exceeds, if any.  Its prefix includes the key space's prefix."""
        return None if self._quotas is None else self._quotas.exceeded

    def set_quotas(self, limits: dict[bytes, Limits]) -> None:
        """Set the quota of each prefix and compute its usage.  Must not be called during an operation."""
        limits = {self._prefix + prefix: each for prefix, each in limits.items()}
        self._quotas = Quotas(limits, {prefix: self._used_under(prefix) for prefix in limits}) if limits else None

    def usage(self) -> dict[bytes, Usage]:
        """Return the usage under each prefix that has a quota."""
        return {prefix[len(self._prefix) :]: used for prefix, used, _ in self._quotas or ()}

    def _used_under(self, prefix: bytes) -> Usage:
        if prefix.startswith(self._uncounted):
            return Usage(0, 0)
        size, keys = self._tree.usage(prefix, _end_of(prefix))
        for uncounted in self._uncounted:
            if uncounted.startswith(prefix):
                without = self._tree.usage(uncounted, _end_of(uncounted))
                size = size - without.bytes
                keys = keys - without.keys
        return Usage(size + keys * STORE_KEY_OVERHEAD_BYTES, keys)

    # --- a dry run ----------------------------------------------------------------------------------------------------

    def scratch(self, overlay: Overlay) -> Self:
        """Return a copy whose commits go to `overlay` instead of the tree.  Must not be called during a batch."""
        # `copy` would create this object's `__dict__`, which slows down every later access to an attribute.
        scratch: Self = type(self)(self._prefix, overlay, work_max=self.work_max)
        scratch.size = self.size
        scratch.key_credit = self.key_credit
        scratch.rules = self.rules
        scratch._uncounted = self._uncounted
        scratch._quotas = None if self._quotas is None else self._quotas.copy()
        return scratch

    @property
    def is_exact(self) -> bool:
        """Whether this `scratch` copy has behaved exactly as the original would, even with a higher `work_max`."""
        return isinstance(self._tree, Overlay) and self._tree.is_exact and not self._was_too_much

    # --- for the framework --------------------------------------------------------------------------------------------

    def set(self, key: bytes, value: bytes | None) -> None:
        """Write a key outside any operation, ignoring all limits.  A value of None deletes the key.

        Writing the value that is already in the tree does not count as a change.
        """
        if self._tree.get(self._prefix + key) != value:
            self.change(key, value)
        elif self._changed.pop(self._prefix + key, None):
            self._ordered = []

    def change(self, key: bytes, value: bytes | None) -> None:
        """Like `set`, for a value that is known to differ from the one in the tree."""
        key = self._prefix + key
        self._changed[key] = _NONE if value is None else (value, len(key) + len(value))

    def count_in(self, tree: Tree) -> int:
        """Return how many keys of `tree` belong to this key space."""
        return tree.usage(self._prefix, self._end).keys

    def load(self, tree: WorkingTree) -> None:
        """Replace the entire content with the keys of `tree`."""
        self._tree = tree
        self.size = self._used_under(self._prefix).bytes
        self._quotas = None
        self.forget_deferred()
        self._close()


def _places_in(leaf: TreeNode, run: range) -> Iterator[tuple[bytes, TreeNode, int]]:
    return zip(map(leaf.keys.__getitem__, run), repeat(leaf), run)


def _outermost(prefix: bytes, beginnings: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the beginnings that do not extend another one, sorted and with the prefix."""
    kept = {each for each in beginnings if not any(each != other and each.startswith(other) for other in beginnings)}
    return tuple([prefix + each for each in sorted(kept)])


def _end_of(prefix: bytes) -> bytes:
    """Return the first key after all keys with `prefix`, which must start with a key space's prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,))
