"""The upper levels of the journal's tree, kept forever so that any two checkpoints can be proven consistent.

The lowest level that is kept has one hash for each *unit* of batches: the largest power of two, up to a tile's width,
that divides the checkpoint interval.  Every checkpoint is therefore at the end of a unit.  At the default interval,
64 bytes remain of a segment that has been removed.

The nodes are stored in one sparse file, ordered from left to right: the node that covers `width` units starting at
unit `start` has the index 2 * start + width - 1.  Zeros stand for an unknown node.  The file is not trusted, so readers
compare what they compute from it with a trusted root.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final, Protocol, Self

from bft.journal.segments import Head, NotKept
from bft.journal.sizes import RUN_HASHES_MAX
from bft.journal.tiles import WIDTH
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Digest
from bft_crypto import merkle
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.merkle import Edge

_UNKNOWN: Final = bytes(DIGEST_SIZE)
_read_run: Final = typed_reader(tuple[bytes, bytes])


def unit_of(interval: int) -> int:
    """Return the number of batches that each hash of the lowest stored level covers."""
    return min(WIDTH, interval & -interval)


@dataclass(frozen=True)
class Run:
    """Consecutive subtrees of equal width, together with the tree that precedes them.

    The whole run can be verified by comparing `after` with a trusted tree.
    """

    before: Edge
    width: int
    hashes: tuple[Digest, ...]

    @classmethod
    def of(cls, head: Head) -> Self:
        """Compute the run that consists of the units of one segment."""
        unit = unit_of(len(head.leaves))
        roots = [merkle.root(head.leaves[at : at + unit]) for at in range(0, len(head.leaves), unit)]
        return cls(head.before, unit, tuple(roots))

    @cached_property
    def after(self) -> Edge:
        edge = self.before
        for node in self.hashes:
            edge = edge.extended_by(node, self.width)
        return edge

    def nodes(self) -> Iterator[tuple[int, int, Digest]]:
        """Yield the start, width and hash of each node on the preceding edge and of each node that ends in the run."""
        size = 0
        for node, width in zip(self.before.hashes, merkle.subtree_widths(self.before.size), strict=True):
            yield size, width, node
            size += width
        edge = list(self.before.hashes)
        for added in self.hashes:
            size += self.width
            node = added
            width = self.width
            yield size - width, width, node
            while not size & width:
                node = merkle.root_above([edge.pop(), node])
                width *= 2
                yield size - width, width, node
            edge.append(node)

    def since(self, size: int) -> Run:
        """Return a copy of this run without the subtrees before `size`."""
        skipped = max(0, size - self.before.size) // self.width
        return Run(Run(self.before, self.width, self.hashes[:skipped]).after, self.width, self.hashes[skipped:])

    def encode(self) -> bytes:
        return pack((self.before.encode(), b"".join(self.hashes)))

    @classmethod
    def decode(cls, encoded: bytes, unit: int) -> Self:
        """Decode a run from untrusted bytes.  Raises ValueError if they are malformed."""
        edge, joined = _read_run(encoded)
        before = Edge.decode(edge)
        if before.size % unit or len(joined) % DIGEST_SIZE or not 0 < len(joined) <= RUN_HASHES_MAX * DIGEST_SIZE:
            raise ValueError(f"a run must contain 1 to {RUN_HASHES_MAX} hashes and start at a unit boundary")
        return cls(before, unit, tuple(merkle.split(joined)))


class HashFile(Protocol):
    """The file in which a `HashTree` stores its nodes."""

    def read(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes.  The result is shorter at the end of the file, and empty if reading fails."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Write `data` at `offset`.  Raises OSError if writing fails."""
        ...


class HashTree:
    """The stored upper levels of the journal's tree.

    Sizes and positions are measured in batches and are multiples of `unit`.  Methods raise NotKept if they need a node
    that is unknown.
    """

    def __init__(self, file: HashFile, interval: int) -> None:
        self._file: Final = file
        self.unit: Final = unit_of(interval)

    def add(self, run: Run) -> None:
        """Write the run's nodes, unless the file already contains them.  Raises OSError if writing fails."""
        first = self._offset(run.before.size, self.unit)
        before = self._read(first, self._offset(run.after.size, self.unit) - first)
        within = bytearray(before)
        for start, width, node in run.nodes():
            offset = self._offset(start, width)
            if offset >= first:
                within[offset - first : offset - first + DIGEST_SIZE] = node
            elif self._read(offset, DIGEST_SIZE) != node:
                self._file.write(offset, node)
        if within != before:
            self._file.write(first, bytes(within))

    def contradicts(self, run: Run) -> bool:
        """Check whether the file contains a different hash for any of the run's nodes."""
        nodes = [(self._read(self._offset(start, width), DIGEST_SIZE), node) for start, width, node in run.nodes()]
        return any(found not in (node, _UNKNOWN) for found, node in nodes)

    def run_before(self, size: int, *, since: int = 0) -> Run:
        """Return the longest stored run that ends at `size` and begins no earlier than `since`."""
        start = max(since, size - RUN_HASHES_MAX * self.unit)
        if size % self.unit or start >= size:
            raise NotKept
        first = self._offset(start, self.unit)
        hashes = merkle.split(self._read(first, self._offset(size, self.unit) - first))[::2]
        if _UNKNOWN in hashes:
            del hashes[: len(hashes) - hashes[::-1].index(_UNKNOWN)]
        if not hashes:
            raise NotKept
        return Run(self.edge_at(size - len(hashes) * self.unit), self.unit, tuple(hashes))

    def edge_at(self, size: int) -> Edge:
        """Return the right edge of the tree of the first `size` batches."""
        return Edge(size, merkle.full_subtrees(0, size, self.node))

    def subtree(self, start: int, end: int) -> Digest:
        """Return the root of the subtree over the batches from `start` to `end`.  See `merkle.Subtree`."""
        return Edge(end - start, merkle.full_subtrees(start, end, self.node)).root

    def node(self, start: int, width: int) -> Digest:
        """Return the hash of the complete subtree that covers `width` batches starting at `start`."""
        node = self._read(self._offset(start, width), DIGEST_SIZE) if width >= self.unit else _UNKNOWN
        if node == _UNKNOWN:
            raise NotKept
        return node

    def _offset(self, start: int, width: int) -> int:
        return ((2 * start + width) // self.unit - 1) * DIGEST_SIZE

    def _read(self, offset: int, length: int) -> bytes:
        return self._file.read(offset, length).ljust(length, b"\0")
