"""Journal segments, each of which contains the batches from one checkpoint to the next.

A segment consists of the concatenated journal records, followed by the *head*.  The head contains the tree's edge
before the segment, and the entries.  A reader that knows the tree at the end of a segment can therefore verify it, and
because no proof needs an earlier segment, the oldest ones can be removed.  A segment is identified by the sequence
number of its first batch, and is identical on every correct replica.
"""

import errno
import struct
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property, lru_cache
from hashlib import sha256
from typing import Final, Protocol, Self

from bft.journal.entries import JournalEntry
from bft.journal.sizes import CHUNK_BYTES, head_bytes_max
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Digest, Seq
from bft_crypto import merkle
from bft_crypto.merkle import Edge

_TRAILER: Final = struct.Struct(">32sI")  # the head's hash and length
_HEADS_CACHED: Final = 16
_SUBTREES_CACHED: Final = 1024
_read_head: Final = typed_reader(tuple[bytes, tuple[bytes, ...]])


class NotKept(Exception):
    """Raised when a requested part of the journal is missing or damaged."""


@dataclass(frozen=True)
class Head:
    """The public part of a segment: its entries, and the edge of the tree that precedes them."""

    before: Edge
    leaves: tuple[bytes, ...]  # the encoded entries

    @property
    def first(self) -> Seq:
        return self.before.size + 1

    @cached_property
    def entries(self) -> tuple[JournalEntry, ...]:
        return tuple(map(JournalEntry.decode, self.leaves))

    @cached_property
    def after(self) -> Edge:
        return self.edge_at(self.before.size + len(self.leaves))

    def edge_at(self, size: int) -> Edge:
        """Return the edge of the tree of `size` batches, which must end within the segment or just before it."""
        edge = self.before
        for leaf in self.leaves[: size - edge.size]:
            edge = edge.extended(leaf)
        return edge

    def subtree(self, start: int, end: int) -> Digest:
        """Return the root of a subtree that ends within the segment.  See `merkle.Subtree`."""
        return self.edge_at(end - 1).subtree(start, self.leaves[end - self.first])

    def encode(self) -> bytes:
        return pack((self.before.encode(), self.leaves))

    @classmethod
    def decode(cls, encoded: bytes, interval: int) -> Self:
        """Decode a head from untrusted bytes.  Raises ValueError if they are malformed.

        The result is unverified until `after` has been compared with a trusted root.
        """
        edge, leaves = _read_head(encoded)
        head = cls(Edge.decode(edge), leaves)
        if head.before.size % interval or len(leaves) != interval or not head.entries:
            raise ValueError("a segment must contain exactly the batches from one checkpoint to the next")
        return head

    def trailer(self) -> bytes:
        """Return the bytes that follow the journal records in the segment's file."""
        encoded = self.encode()
        return encoded + _TRAILER.pack(sha256(encoded).digest(), len(encoded))


class SegmentFiles(Protocol):
    """Read access to the complete segments that one replica stores."""

    @property
    def sizes(self) -> Mapping[Seq, int]:
        """The size in bytes of each segment, keyed by its first sequence number."""
        ...

    @property
    def firsts(self) -> list[Seq]:
        """The first sequence number of each segment, in ascending order."""
        ...

    def read(self, first: Seq, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset` from a segment.  Raises OSError on failure."""
        ...


class Segments:
    """Reads entries and journal records from segments, and builds proofs.

    Every method raises NotKept if the data that it needs is missing or damaged.
    """

    def __init__(self, files: SegmentFiles, interval: int) -> None:
        self._files = files
        self.interval: Final = interval
        self.damaged: Final[set[Seq]] = set()  # segments found to be damaged; the owner removes them
        self._head = lru_cache(_HEADS_CACHED)(self.read_head)
        self.subtree: Final[merkle.Subtree] = lru_cache(_SUBTREES_CACHED)(self._hash_subtree)

    def first_of(self, seq: Seq) -> Seq:
        """Return the first sequence number of the segment that contains batch `seq`."""
        return seq - (seq - 1) % self.interval

    def head(self, seq: Seq) -> Head:
        """Return the head of the segment that contains batch `seq`."""
        first = self.first_of(seq)
        if first not in self._files.sizes:
            raise NotKept
        return self._head(first)

    def head_from(self, seq: Seq) -> Head:
        """Return the head of the segment that contains batch `seq`, or of the next kept one if that is missing."""
        firsts = self._files.firsts
        place = bisect_left(firsts, self.first_of(seq))
        if place == len(firsts):
            raise NotKept
        return self.head(firsts[place])

    def read_head(self, first: Seq) -> Head:
        """Read a segment's head from its file, bypassing the cache."""
        end = self._files.sizes.get(first, 0) - _TRAILER.size
        digest, length = _TRAILER.unpack(self._read(first, end, _TRAILER.size))
        encoded = self._read(first, end - length, length) if length <= head_bytes_max(self.interval) else b""
        try:
            head = Head.decode(encoded, self.interval) if sha256(encoded).digest() == digest else None
        except ValueError:
            head = None
        if head is None or head.first != first or sum([each.record_bytes for each in head.entries]) != end - length:
            raise self._damage(first)
        return head

    def chunk(self, first: Seq, offset: int) -> bytes:
        """Read up to `CHUNK_BYTES` of a segment's concatenated journal records, without verifying them."""
        head = self.head(first)
        left = sum([entry.record_bytes for entry in head.entries]) - offset
        if head.first != first or left <= 0:
            raise NotKept
        return self._read(first, offset, min(left, CHUNK_BYTES))

    def record(self, seq: Seq) -> tuple[JournalEntry, bytes]:
        """Return the entry and the verified journal record of batch `seq`."""
        head = self.head(seq)
        *earlier, entry = head.entries[: seq - head.before.size]
        record = self._read(head.first, sum([each.record_bytes for each in earlier]), entry.record_bytes)
        if sha256(record).digest() != entry.record:
            raise self._damage(head.first)
        return entry, record

    def inclusion_proof(self, seq: Seq, size: int) -> bytes:
        """Build the proof that the entry of `seq` is in the tree of `size` batches.  `size` must be at least `seq`."""
        return merkle.inclusion_proof(self.head(seq).edge_at(seq - 1), size, self.subtree)

    def consistency_proof(self, old: Edge, size: int) -> bytes:
        """Build the proof that the tree of `size` batches is an extension of `old`."""
        return merkle.consistency_proof(old, size, self.subtree)

    def _hash_subtree(self, start: int, end: int) -> Digest:
        return self.head(end).subtree(start, end)

    def _read(self, first: Seq, offset: int, length: int) -> bytes:
        if first not in self._files.sizes:
            raise NotKept
        try:
            data = self._files.read(first, offset, length) if offset >= 0 else b""
        except OSError as error:
            if error.errno not in (errno.EIO, errno.ENOENT):  # for example EMFILE, which is no reason to drop a segment
                raise NotKept from error
            data = b""
        if len(data) != length:
            raise self._damage(first)
        return data

    def _damage(self, first: Seq) -> NotKept:
        self.damaged.add(first)
        return NotKept()
