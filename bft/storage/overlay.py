"""The items of a saved state in LMDB: a table, and a list of changes that the table does not have yet.

    items      SHA-256 of the key: u32 length of the key, key, value
    changes    u64 sweep, u64 number: a page of changes.  All pages in order are one stream of MessagePack, an array of
               key and value for each change (nil: the key is gone)

The table is sorted by hash, so keys that change together have no common pages, and each key would cost a page of 4 KiB.
Instead, a save appends the changes to the list.  Then the save advances the *sweep*, which brings the next rows of the
table up to date, `_SWEPT` bytes of rows for each byte of changes.  A page that is written then takes all changes since
the last sweep.  So a save writes a small multiple of the changed bytes, whatever the state's size.

The sweep is a number: the first four bytes of the path reached, plus 2^32 for each turn.  When the sweep has advanced
by 2^32, the table has all changes that were appended before, and the list drops the changes.

A reader applies all changes in the list to the table, the oldest first.  Some rows are newer than some changes.  That
is safe: the oldest changes are removed first, so a list with any change of a key has the latest change, which decides.
If the list has none, the sweep has passed the key since the latest change, and the row is right.
"""

import struct
from collections.abc import Iterable, Iterator
from hashlib import sha256
from itertools import chain, pairwise
from typing import Any, Final

from bft.messagepack import pack, unpack_stream
from bft.state.trie import MerkleTrie

_TURN: Final = 1 << 32
_SWEPT: Final = 2  # the list of changes is then half as large as the table
_PIECE_BYTES: Final = 1 << 20  # of rows that are compared at a time
_HELD_BYTES: Final = 128 << 20  # of changes in a reader's memory; with more, the paths are read in parts
_PAGE_HEADER_BYTES: Final = 16  # of LMDB: a value that fits a page with the header needs no adjacent free pages
_KEY_LENGTH: Final = struct.Struct(">I")
_END: Final = b"\xff" * 33  # behind every path
_NUMBER: Final = struct.Struct(">QQ")


class Items:
    """Table and changes in an environment.  All methods may raise LMDB's errors."""

    def __init__(self, env: Any, *, create: bool = True) -> None:
        self._table = env.open_db(b"items", create=create)
        self._changes = env.open_db(b"changes", create=create)

    def rows(self, transaction: Any) -> tuple[int, int]:
        """The number of rows in the table, and of pages of changes."""
        return transaction.stat(self._table)["entries"], transaction.stat(self._changes)["entries"]

    def replace(self, transaction: Any, state: MerkleTrie) -> int:
        """Replace everything by `state`.  Returns the sweep."""
        transaction.drop(self._table, delete=False)
        transaction.drop(self._changes, delete=False)
        return self._sweep(transaction, state, 0, 1)  # the table has no row to stop the sweep

    def update(
        self,
        transaction: Any,
        state: MerkleTrie,
        changes: Iterable[tuple[bytes, bytes | None]],
        sweep: int,
        *,
        defer_sweep: bool = False,
    ) -> int:
        """Append the `changes` that lead to `state`, and move the sweep on from `sweep`.  Returns the new sweep.

        A change may repeat the value that a key had.  With `defer_sweep` the sweep waits for the next save: sweeping
        takes most of the time.
        """
        size = self._append(transaction, changes, sweep)
        if defer_sweep:
            return sweep
        swept = self._sweep(transaction, state, sweep, _SWEPT * size)
        old = transaction.cursor(db=self._changes)
        while old.first() and _NUMBER.unpack(old.key())[0] + _TURN <= swept:
            old.delete()
        return swept

    def read(self, transaction: Any) -> Iterator[tuple[bytes, bytes]]:
        """Yield all (key, value), sorted by path.  Raises ValueError if something is malformed."""
        stat = transaction.stat(self._changes)
        parts = 1 + stat["psize"] * (stat["leaf_pages"] + stat["overflow_pages"]) // _HELD_BYTES
        bounds = [_prefix(part * _TURN // parts) for part in range(parts)]
        for low, high in pairwise([*bounds, _END]):
            changed = self._latest(transaction, low, high)
            ahead = sorted(changed, reverse=True)
            for path, row in chain(self._rows(transaction, low, high), [(high, None)]):
                while ahead and ahead[-1] <= path:
                    key, value = changed[ahead.pop()]
                    if value is not None:
                        yield key, value
                if row is not None and path not in changed:
                    yield _item(path, row)

    def _append(self, transaction: Any, changes: Iterable[tuple[bytes, bytes | None]], sweep: int) -> int:
        """Append the changes.  Returns the bytes appended."""
        page_bytes = transaction.stat(self._changes)["psize"] - _PAGE_HEADER_BYTES
        latest = transaction.cursor(db=self._changes)
        number = _NUMBER.unpack(latest.key())[1] if latest.last() else 0
        encoded = bytearray()
        size = 0

        def put(page: bytes | bytearray) -> None:
            nonlocal number, size
            number += 1
            size += len(page)
            transaction.put(_NUMBER.pack(sweep, number), page, append=True, db=self._changes)

        for change in changes:
            encoded += pack(change)
            if len(encoded) >= page_bytes:
                whole = len(encoded) - len(encoded) % page_bytes
                for at in range(0, whole, page_bytes):
                    put(encoded[at : at + page_bytes])
                del encoded[:whole]
        if encoded:
            put(encoded)
        return size

    def _sweep(self, transaction: Any, state: MerkleTrie, sweep: int, size: int) -> int:
        """Bring the next rows, about `size` bytes and at most all, up to `state`.  Returns the new sweep."""
        end = sweep + _TURN
        while size > 0 and sweep < end:
            start = sweep % _TURN
            before, read, until = self._next(transaction, start, min(size, _PIECE_BYTES))
            behind = not before  # the table ends here, so new rows are appended
            for key, value in state.items(_nibbles(start)):
                path = sha256(key).digest()
                if _arc(path) >= until:
                    break
                row = _KEY_LENGTH.pack(len(key)) + key + value
                if before.pop(path, None) != row:
                    transaction.put(path, row, append=behind, db=self._table)
            for path in before:
                transaction.delete(path, db=self._table)
            size -= read
            sweep += until - start
        return sweep

    def _next(self, transaction: Any, start: int, size: int) -> tuple[dict[bytes, bytes], int, int]:
        """The rows from `start` on, `size` bytes or a little more; the bytes read; and where the next rows begin."""
        rows: dict[bytes, bytes] = {}
        read, latest = 0, start
        for path, row in self._rows(transaction, _prefix(start), _END):
            arc = _arc(path)
            if read >= size and arc > latest:
                return rows, read, arc
            rows[path] = row
            read += len(path) + len(row)
            latest = arc
        return rows, read, _TURN

    def _rows(self, transaction: Any, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows of the table from path `low` on and before `high`."""
        cursor = transaction.cursor(db=self._table)
        if cursor.set_range(low):
            for path, row in cursor:
                if path >= high:
                    return
                yield path, row

    def _latest(self, transaction: Any, low: bytes, high: bytes) -> dict[bytes, tuple[bytes, bytes | None]]:
        """The latest change of each key from path `low` on and before `high`, by path."""
        found: dict[bytes, tuple[bytes, bytes | None]] = {}
        pages = (page for _, page in transaction.cursor(db=self._changes))
        try:
            # Nothing longer than a pair is allowed: a damaged length must not ask for much memory.
            for change in unpack_stream(pages, array_max=2):
                match change:
                    case (bytes() as key, bytes() | None):
                        path = sha256(key).digest()
                        if low <= path < high:
                            found[path] = change
                    case _:
                        raise ValueError("not a pair of a key and a value")
        except ValueError as error:
            raise ValueError("a change is malformed") from error
        return found


def _arc(path: bytes) -> int:
    return int.from_bytes(path[:4])


def _prefix(arc: int) -> bytes:
    return arc.to_bytes(4)


def _nibbles(arc: int) -> bytes:
    return bytes([arc >> shift & 15 for shift in range(28, -4, -4)])


def _item(path: bytes, row: bytes) -> tuple[bytes, bytes]:
    end = _KEY_LENGTH.size + int.from_bytes(row[: _KEY_LENGTH.size])
    if end > len(row):
        raise ValueError(f"item {path.hex()[:16]} is malformed")
    return row[_KEY_LENGTH.size : end], row[end:]
