"""An entry is a leaf of the journal's tree: the times and the hashes of one executed batch, and nothing private.

The entry of sequence number s is leaf s - 1, so the tree of size s ends with that batch.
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
    """The part of another cluster's journal that a restored cluster continues."""

    size: int
    root: Digest

    def encode(self) -> bytes:
        return _END.pack(*self)

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        return cls(*_END.unpack(encoded))


class JournalEntry(NamedTuple):
    """One executed batch."""

    epoch: int
    seq: Seq
    time_ns: int  #: the primary's wall clock, since 1970
    clock_ns: int  #: the agreed clock
    next_offset: int  #: the batch's operations and events have lower offsets, and later ones this or a higher offset
    record_bytes: int  #: the length of the batch's record
    record: Digest  #: SHA-256 of the record, which has the batch, the results and the events
    batch: Digest  #: that the replicas voted for
    outcomes: Digest  #: the root that the replicas sign in their replies
    events: Digest  #: the root of the events' leaves
    state: Digest = b""  #: after a checkpoint: the root of the state before this batch
    follows: JournalEnd | None = None  #: in the first entry of a restored cluster

    def encode(self) -> bytes:
        return _FIXED.pack(FORMAT_VERSION, *self[:10]) + self.state + (self.follows.encode() if self.follows else b"")

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        """Read any bytes.  Raises ValueError."""
        if len(encoded) not in (_FIXED.size, _FIXED.size + DIGEST_SIZE, ENTRY_BYTES_MAX):
            raise ValueError(f"no entry of the journal has {len(encoded)} bytes")
        version, *fields = _FIXED.unpack_from(encoded)
        if version != FORMAT_VERSION:
            raise ValueError(f"an entry of the journal has format {version}, and this bft reads {FORMAT_VERSION}")
        state = encoded[_FIXED.size :][:DIGEST_SIZE]
        end = encoded[_FIXED.size + DIGEST_SIZE :]
        return cls._make((*fields, state, JournalEnd.decode(end) if end else None))
