"""The free list of the block file.  Gaps are stored as index rows, so they use no memory and are part of each commit.

    0xFF                        the `Space`
    0xFF 'e' end                the length of the gap that ends there
    0xFF 'l' length start       nothing: the same gap, in the order of lengths

Numbers are 8 bytes, big endian.  No two gaps are adjacent.  Allocating or freeing space needs only a few lookups,
however many gaps there are.  Each gap has two rows that must agree, so a damaged row is detected before it can cause a
block to be overwritten.
"""

import struct
from typing import Any, Final, NamedTuple

from bft.protocol.rules.limits import PAGE_BYTES
from bft.state.blocks import StateDamage

SPACE: Final = b"\xff"  # after the names of all blocks, and before the rows of all gaps
_BY_END: Final = SPACE + b"e"
_BY_LENGTH: Final = SPACE + b"l"
_SPACE: Final = struct.Struct(">QQQ")
_PAIR: Final = struct.Struct(">QQ")
_GAP_BYTES_MIN: Final = 256  # a shorter remainder stays with the block, because a gap's rows need about as much space


class Space(NamedTuple):
    """The size of the block file and of its free space, in bytes."""

    size: int = 0
    free: int = 0  # in gaps
    slivers: int = 0  # the free bytes that would remain if every gap were filled with page-sized nodes

    def encode(self) -> bytes:
        return _SPACE.pack(*self)

    @classmethod
    def decode(cls, content: bytes) -> Space:
        return cls(*_SPACE.unpack(content))


class Gaps:
    """Allocates and frees space within one LMDB write transaction.  Methods raise StateDamage or lmdb.Error."""

    def __init__(self, transaction: Any, space: Space) -> None:
        self._transaction: Final = transaction
        self._cursor: Final = transaction.cursor()
        self._size, self._free, self._slivers = space

    @property
    def space(self) -> Space:
        """The updated totals, which the caller must store under `SPACE`."""
        return Space(self._size, self._free, self._slivers)

    def take(self, length: int) -> tuple[int, int]:
        """Allocate at least `length` bytes and return their start and length.

        The space comes from the smallest gap that is large enough, or otherwise from the end of the file.
        """
        if not self._cursor.set_range(_BY_LENGTH + length.to_bytes(8)):
            self._size += length
            return self._size - length, length
        key = self._cursor.key()
        found = int.from_bytes(key[2:10])
        start = int.from_bytes(key[10:])
        if found < length or start + found > self._size:
            raise StateDamage("the index lists a gap that does not exist in the block file")
        self._remove(start, found)
        if found - length < _GAP_BYTES_MIN:
            return start, found
        self._add(start + length, found - length)
        return start, length

    def give(self, start: int, length: int) -> None:
        """Free previously allocated bytes, merging them with any adjacent gaps."""
        cursor = self._cursor
        end = start + length
        neighbours = []
        is_found = cursor.set_range(_BY_END + start.to_bytes(8))
        while is_found and (key := cursor.key()).startswith(_BY_END):
            other_end = int.from_bytes(key[2:])
            other_start = other_end - int.from_bytes(cursor.value())
            if other_start > end:
                break
            if other_start < 0 or other_end > self._size or (other_end != start and other_start != end):
                raise StateDamage("the index lists a block that overlaps a gap")
            neighbours.append((other_start, other_end))
            is_found = other_end == start and cursor.next()
        for other_start, other_end in neighbours:
            self._remove(other_start, other_end - other_start)
            start = min(start, other_start)
            end = max(end, other_end)
        self._add(start, end - start)

    def _add(self, start: int, length: int) -> None:
        self._transaction.put(_BY_END + (start + length).to_bytes(8), length.to_bytes(8))
        self._transaction.put(_BY_LENGTH + _PAIR.pack(length, start), b"")
        self._free += length
        self._slivers += length % PAGE_BYTES

    def _remove(self, start: int, length: int) -> None:
        is_agreed = self._transaction.pop(_BY_END + (start + length).to_bytes(8)) == length.to_bytes(8)
        if not is_agreed or not self._transaction.delete(_BY_LENGTH + _PAIR.pack(length, start)):
            raise StateDamage("the two index rows that describe a gap do not agree")
        self._free -= length
        self._slivers -= length % PAGE_BYTES


def are_gaps_sound(transaction: Any, space: Space) -> bool:
    """Return whether every gap has both its rows and the gaps add up to `space`.

    This reads all the gaps.  Raises lmdb.Error.
    """
    cursor = transaction.cursor()
    free = 0
    rows = 0
    if not cursor.set_range(SPACE + b"\0"):
        return space.free == 0
    for key, value in cursor.iternext():
        if key.startswith(_BY_LENGTH):
            rows -= 1
            length = int.from_bytes(key[2:10])
            start = int.from_bytes(key[10:])
            if start + length > space.size or transaction.get(_BY_END + (start + length).to_bytes(8)) != key[2:10]:
                return False
        else:
            rows += 1
            free += int.from_bytes(value)
    return rows == 0 and free == space.free
