"""An ordered map of byte keys with undo, to which plain writes cost a dict store each."""

from collections.abc import Iterable, Iterator
from itertools import filterfalse, islice
from typing import Any, Final

from sortedcontainers import SortedList

from bft.service import OperationRefused, ReadStore
from bft.state.quotas import Excess, Limits, Quotas, Usage

KEY_BYTES_MAX: Final = 4096
VALUE_BYTES_MAX: Final = 2 << 20
_KEY_OVERHEAD: Final = 512  # bytes of memory that a key takes in addition to the key and the value
_HASHED_LIKE_A_KEY_BYTES: Final = 8192  # of a value: to hash so many takes as long as to hash a key's path
# Keys that a range takes from the index at a time.  A caller that writes meanwhile can tell: the same on every replica.
_RANGE_CHUNK_FIRST: Final = 8
_RANGE_CHUNK_MAX: Final = 128
_STALE_MAX: Final = 4096  # keys by which the index may be behind after an operation

# --- work: one unit is about 5 ns of CPU time, or one byte of a result ------------------------------------------
_READ_WORK: Final = 256
_RANGE_WORK: Final = 1024
_WRITE_WORK: Final = 2048  # the next checkpoint hashes the key's path, and the disk gets the record
_BYTES_OF_WORK_SHIFT: Final = 1  # two bytes of a value are one unit


class KeySpace:
    """The keys under a prefix that a service neither sees nor can leave.

    Keys are held with the prefix, as in the Merkle trie.  `_stale` names each key that the ordered index may have
    wrong, and whether the index has the key: writes only note the key, and a range brings the index up to date.

    `work` is the cost of the current operation or query so far.  The cost depends on the calls and on the content
    alone, and so is the same at every replica.  Every call that takes `work` past `work_max` raises OperationRefused.

    `size` is the size of the content in bytes, without the keys that begin with a prefix in `uncounted`.

    `_dirty` and `_cooling` hold the changed keys that are not hashed yet; `take_cold_changes` has already seen the keys
    in `_cooling`.  `_new` are keys of both sets that the trie certainly lacks: if deleted in time, such a key is never
    hashed.
    """

    def __init__(self, prefix: bytes, *, work_max: int, uncounted: tuple[bytes, ...] = ()) -> None:
        self.size = 0
        self._size_before = 0  # the current operation
        self._quotas: Quotas | None = None  # of prefixed keys
        self._uncounted: Final = tuple(prefix + beginning for beginning in uncounted)
        self.work = 0
        self.work_max = work_max
        self._prefix: Final = prefix
        self._data: dict[bytes, bytes] = {}
        self._dirty: dict[bytes, None] = {}
        self._cooling: dict[bytes, None] = {}
        self._new: set[bytes] = set()
        self._has_large = False  # since `take_changes`, an operation wrote a value that counts as several keys
        self._undo: list[tuple[bytes, bytes | None]] | None = None  # None: outside an operation, nothing may be written
        self._index: Any = SortedList()
        self._stale: dict[bytes, bool] = {}

    # --- reads ----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        value = self._data.get(self._prefix + key)
        self.charge(_READ_WORK if value is None else _READ_WORK + (len(value) >> _BYTES_OF_WORK_SHIFT))
        return value

    def peek(self, key: bytes) -> bytes | None:
        """See `ReadStore.peek`."""
        self.charge(_READ_WORK)
        return self._data.get(self._prefix + key)

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """See `ReadStore.range`.  Takes few keys at a time, because callers often leave a long range early."""
        self.charge(_RANGE_WORK)
        low = self._prefix + start
        high = None if end is None else self._prefix + end
        if high is not None and high <= low:
            return
        left = len(self._data) if limit is None else limit
        size = _RANGE_CHUNK_FIRST
        inclusive = (True, False)
        strip = len(self._prefix)
        while left > 0:
            index = self._settled_index()
            chunk = list(islice(index.irange(low, high, inclusive, reverse=reverse), size))
            for key in chunk:
                value = self._data.get(key)
                if value is not None:
                    self.charge(_READ_WORK + (len(key) + len(value) >> _BYTES_OF_WORK_SHIFT))
                    yield key[strip:], value
                    left -= 1
                    if left <= 0:
                        return
            if len(chunk) < size:
                return
            size = min(2 * size, _RANGE_CHUNK_MAX)
            if reverse:
                high = chunk[-1]
            else:
                low, inclusive = chunk[-1], (False, False)

    def charge(self, work: int) -> None:
        """See `ReadStore.charge`."""
        self.work += work
        if self.work > self.work_max:
            raise OperationRefused("too_much_work", "one operation reads or writes too much: divide it")

    # --- writes of an operation -------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes) -> None:
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            raise OperationRefused("bad_key", f"a key is 1..{KEY_BYTES_MAX} bytes")
        if type(value) is not bytes or (size := len(value)) > VALUE_BYTES_MAX:
            raise OperationRefused("bad_value", f"a value is at most {VALUE_BYTES_MAX} bytes")
        undo = self._undo
        if undo is None:
            raise RuntimeError("the store is written during `apply` only")
        if size >= _HASHED_LIKE_A_KEY_BYTES:
            self._has_large = True
        self.charge(_WRITE_WORK + (size >> _BYTES_OF_WORK_SHIFT))
        key = self._prefix + key
        data = self._data
        old = data.get(key)
        undo.append((key, old))
        if old is None:
            grown = _size_of(key, value)
            self._stale.setdefault(key, False)
            if key not in self._dirty and key not in self._cooling:
                self._new.add(key)
        else:
            grown = size - len(old)
        if grown and not key.startswith(self._uncounted):
            self.size += grown
            if self._quotas is not None:
                self._quotas.count(key, grown, old is None)
        data[key] = value
        self._dirty[key] = None

    def delete(self, key: bytes) -> bool:
        undo = self._undo
        if undo is None:
            raise RuntimeError("the store is written during `apply` only")
        self.charge(_WRITE_WORK)
        key = self._prefix + key
        old = self._data.pop(key, None)
        if old is None:
            return False
        undo.append((key, old))
        if not key.startswith(self._uncounted):
            size = _size_of(key, old)
            self.size -= size
            if self._quotas is not None:
                self._quotas.count(key, -size, -1)
        self._stale.setdefault(key, True)
        if key in self._new:
            self._new.remove(key)
            self._dirty.pop(key, None)
            self._cooling.pop(key, None)
        else:
            self._dirty[key] = None
        return True

    def begin(self) -> None:
        """Open an operation: writes are possible until `commit` or `rollback`."""
        self._undo = []
        self._size_before = self.size
        self.work = 0
        if self._quotas is not None:
            self._quotas.begin()

    @property
    def growth(self) -> int:
        """Return by how many bytes the current operation made the content larger."""
        return self.size - self._size_before

    def commit(self) -> None:
        self._undo = None
        if len(self._stale) > _STALE_MAX:  # now, because no later range should pay for all the keys since a checkpoint
            self._settled_index()

    def rollback(self) -> None:
        """Close the operation and restore every value to the state at `begin`."""
        undo, self._undo = self._undo, None
        self.size = self._size_before
        if self._quotas is not None:
            self._quotas.rollback()
        data = self._data
        for key, old in reversed(undo or ()):
            # A range within the operation may have put the operation's writes into the index.
            if old is None:
                self._stale.setdefault(key, True)
                del data[key]
            else:
                if key not in data:
                    self._stale.setdefault(key, False)
                    self._dirty[key] = None
                data[key] = old

    # --- quotas -------------------------------------------------------------------------------------------------------

    @property
    def excess(self) -> Excess | None:
        """Return the quota that the current operation exceeds; the quota's prefix begins with the space's prefix."""
        return None if self._quotas is None else self._quotas.exceeded

    def set_quotas(self, limits: dict[bytes, Limits]) -> None:
        """Set the quota of each prefix, and count the usage under each prefix that had no quota before."""
        known = {prefix: used for prefix, used, _ in self._quotas or ()}
        limits = {self._prefix + prefix: each for prefix, each in limits.items()}
        used = {prefix: known.get(prefix) or self._used_under(prefix) for prefix in limits}
        self._quotas = Quotas(limits, used) if limits else None

    def usage(self) -> dict[bytes, Usage]:
        """Return the usage under each prefix that has a quota."""
        return {prefix[len(self._prefix) :]: used for prefix, used, _ in self._quotas or ()}

    def _used_under(self, prefix: bytes) -> Usage:
        sizes = []
        for key in self._settled_index().irange(prefix):
            if not key.startswith(prefix):
                break
            if not key.startswith(self._uncounted):
                sizes.append(_size_of(key, self._data[key]))
        return Usage(sum(sizes), len(sizes))

    # --- writes of the framework --------------------------------------------------------------------------------------

    def set(self, key: bytes, value: bytes | None) -> None:
        """Write (None: remove) outside any operation: no limits, no undo."""
        key = self._prefix + key
        held = key in self._data
        if held != (value is not None):
            self._stale.setdefault(key, held)
        if value is not None:
            self._data[key] = value
        elif held:
            del self._data[key]
        self._dirty[key] = None

    def load(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Replace everything by `items`, whose keys carry the prefix; nothing is dirty afterwards."""
        self._data = dict(items)
        counted = (item for item in self._data.items() if not item[0].startswith(self._uncounted))
        self.size = sum(_size_of(key, value) for key, value in counted)
        self._dirty = {}
        self._cooling = {}
        self._new.clear()
        self._undo = None
        self._index = SortedList(self._data)
        self._stale = {}
        self._quotas = None

    def settled(self, key: bytes, otherwise: bytes) -> bytes | None:
        """Return the value of a prefixed key, or `otherwise` if the key was written since the last `take_changes`."""
        return otherwise if key in self._dirty or key in self._cooling else self._data.get(key)

    def take_cold_changes(self, at_least: int) -> dict[bytes, bytes | None]:
        """As `take_changes`, without the keys that were written since the last call and may soon change again.

        Returns nothing if the cold keys are fewer than `at_least`; a large value counts as several keys.
        """
        recent, self._dirty = self._dirty, {}
        if self._has_large or len(self._cooling) >= at_least:
            data = self._data
            cold = {key: data.get(key) for key in filterfalse(recent.__contains__, self._cooling)}
            if sum([1 + len(value or b"") // _HASHED_LIKE_A_KEY_BYTES for value in cold.values()]) >= at_least:
                self._cooling = recent
                self._new.difference_update(cold)
                return cold
        self._cooling.update(recent)
        return {}

    def take_changes(self) -> dict[bytes, bytes | None]:
        """Return prefixed key and value (None: absent) of all that was written and not returned since."""
        dirty, self._dirty, self._cooling = self._cooling | self._dirty, {}, {}
        self._has_large = False
        self._new.clear()
        self._settled_index()  # otherwise `_stale` would grow for ever under a service that never asks for a range
        data = self._data
        return {key: data.get(key) for key in dirty}

    def _settled_index(self) -> Any:
        if self._stale:
            data = self._data
            for key, indexed in self._stale.items():
                if indexed and key not in data:
                    self._index.remove(key)
            self._index.update([key for key, indexed in self._stale.items() if not indexed and key in data])
            self._stale.clear()
        return self._index


def _size_of(key: bytes, value: bytes) -> int:
    return len(key) + len(value) + _KEY_OVERHEAD


class ReadView:
    """A read-only view of a key space: the store that a query gets."""

    __slots__ = ("charge", "get", "peek", "range")

    def __init__(self, store: ReadStore) -> None:
        self.charge: Final = store.charge
        self.get: Final = store.get
        self.peek: Final = store.peek
        self.range: Final = store.range
