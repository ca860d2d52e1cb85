"""Journal entries, which are the leaves of the journal's tree.

An entry contains the timestamps and hashes of one executed batch, but no private data.  The entry for sequence number
s is leaf s - 1, so the tree of size s ends with that batch.
"""

import struct
from typing import Final, NamedTuple, Self

from bft.protocol.messages import Digest, Seq
from bft_crypto.digests import DIGEST_SIZE

FORMAT_VERSION: Final = 1
_FIXED: Final = struct.Struct(">B5QI32s32s32s32s")
_END: Final = struct.Struct(">Q32s")
ENTRY_BYTES_MAX: Final = _FIXED.size + DIGEST_SIZE + _END.size


class JournalEnd(NamedTuple):
    """The point in another cluster's journal from which a restored cluster continues."""

    size: int
    root: Digest

    def encode(self) -> bytes:
        return _END.pack(*self)

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        return cls(*_END.unpack(encoded))


class JournalEntry(NamedTuple):
    """The public summary of one executed batch."""

    epoch: int
    seq: Seq
    time_ns: int  #: the primary's wall clock, since 1970
    clock_ns: int  #: the agreed clock
    next_offset: int  #: the first offset after those of the batch's operations and events
    record_bytes: int  #: the length of the batch's journal record
    record: Digest  #: the SHA-256 hash of the journal record, which contains the batch, the results and the events
    batch: Digest  #: the digest that the replicas voted for
    outcomes: Digest  #: the root that the replicas sign in their replies
    events: Digest  #: the root of the events' leaves
    state: Digest = b""  #: the root of the state before this batch; only set in the first entry after a checkpoint
    follows: JournalEnd | None = None  #: only set in the first entry of a restored cluster

    def encode(self) -> bytes:
        follows = self.follows.encode() if self.follows else b""
        return _FIXED.pack(FORMAT_VERSION, *self[:10]) + self.state + follows

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        """Decode an entry from untrusted bytes.  Raises ValueError if they are malformed."""
        if len(encoded) not in (_FIXED.size, _FIXED.size + DIGEST_SIZE, ENTRY_BYTES_MAX):
            raise ValueError(f"invalid journal entry: unexpected length of {len(encoded)} bytes")
        version, *fields = _FIXED.unpack_from(encoded)
        if version != FORMAT_VERSION:
            raise ValueError(
                f"journal entry has format {version}, but this version of bft only supports format {FORMAT_VERSION}"
            )
        state = encoded[_FIXED.size :][:DIGEST_SIZE]
        end = encoded[_FIXED.size + DIGEST_SIZE :]
        return cls._make((*fields, state, JournalEnd.decode(end) if end else None))
