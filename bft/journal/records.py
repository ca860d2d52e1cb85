"""Journal records, which hold the private part of an entry: the batch as it was signed, the results and the events.

The entry contains the record's length and hash.  A reader can therefore verify a record with a single hash, and only
ever parses bytes that f + 1 replicas vouch for.  The format is described in docs/reference/files.md.
"""

import struct
from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from bft.journal.entries import JournalEntry
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import (
    Batch,
    Checkpoint,
    Commit,
    Outcome,
    Prepare,
    PrePrepare,
    ReplyStatus,
    Seq,
    ViewChange,
)

SALT_BYTES: Final = 16
_EVENT: Final = struct.Struct(f">{SALT_BYTES}sQiIH")  # salt, offset, request, operation, the topic's length
_KINDS: Final = {PrePrepare: 2, Prepare: 3, Commit: 4, Checkpoint: 5, ViewChange: 6}  # as in the signatures

Signed = bytes  # a payload and then its signature
# Colluding replicas can sign any record, so the decoder checks that each value is within the range of its field.
_Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Kind = Annotated[int, Meta(ge=min(_KINDS.values()), le=max(_KINDS.values()))]


class JournalEvent(NamedTuple):
    """An event that the service emitted."""

    salt: bytes  #: prevents guessing the event from its hash
    offset: _Natural
    request: Annotated[int, Meta(ge=-1, lt=1 << 31)]  #: the index of the emitting request in the batch; -1 for a timer
    operation: Annotated[int, Meta(ge=0, lt=1 << 32)]  #: the index of the emitting operation in that request
    topic: Annotated[bytes, Meta(max_length=(1 << 16) - 1)]
    data: bytes

    @property
    def leaf(self) -> bytes:
        """The event encoded as a leaf of the entry's tree of events."""
        return _EVENT.pack(*self[:4], len(self.topic)) + self.topic + self.data

    @classmethod
    def of_leaf(cls, leaf: bytes) -> JournalEvent:
        """Decode an event from an untrusted leaf.  Raises ValueError if it is malformed."""
        head = leaf[: _EVENT.size]
        rest = leaf[_EVENT.size :]
        if len(head) < _EVENT.size:
            raise ValueError("invalid event leaf: the header is truncated")
        *fields, length = _EVENT.unpack(head)
        if length > len(rest):
            raise ValueError("invalid event leaf: the topic is truncated")
        return cls._make((*fields, rest[:length], rest[length:]))


class NewOutcome(NamedTuple):
    """An outcome that this batch produced.  Its remaining fields are stored in the request and the entry."""

    status: ReplyStatus
    name: str
    results: tuple[bytes, ...]


class PrivateRecord(NamedTuple):
    """The decoded fields of a journal record."""

    time_ns: _Natural  # this field and the next are those of the `Batch`
    reading_ns: _Natural
    requests: tuple[Signed, ...]
    evidence: tuple[tuple[_Kind, Signed, _Kind, Signed], ...]  # each statement is preceded by its kind
    # One item per request, or None if the batch skipped it.  A request that was ordered before only has its leaf here,
    # because a faulty primary could otherwise fill the journal with copies of a large result.
    outcomes: tuple[NewOutcome | bytes | None, ...]
    events: tuple[JournalEvent, ...]


decode_record: Final = typed_reader(PrivateRecord)  # raises ValueError


def encode_record(seq: Seq, batch: Batch, outcomes: Sequence[Outcome | None], events: Sequence[JournalEvent]) -> bytes:
    """Encode the journal record of a batch.  `outcomes` must contain one item for each request."""
    seen: set[bytes] = set()
    items: list[object] = []
    for outcome in outcomes:
        if outcome is None:
            items.append(None)
        elif outcome.seq != seq or outcome.leaf in seen:
            items.append(outcome.leaf)
        else:
            seen.add(outcome.leaf)
            items.append((outcome.status, outcome.name, outcome.results))
    requests = [each.payload + each.signature for each in batch.requests]
    evidence = [
        [field for s in (proof.first, proof.second) for field in (_KINDS[type(s.message)], s.payload + s.signature)]
        for proof in batch.evidence
    ]
    return pack((batch.time_ns, batch.reading_ns, requests, evidence, items, events))


class RecordsCheck:
    """An incremental verifier for the concatenated journal records of some entries.  It keeps no record in memory."""

    def __init__(self, entries: Sequence[JournalEntry]) -> None:
        self._entries = list(reversed(entries))
        self._hash = sha256()
        self._hashed = 0  # bytes of the current record
        self.offset = 0  # bytes consumed so far
        self.left = sum([entry.record_bytes for entry in entries])

    def take(self, data: bytes) -> bool:
        """Consume the next bytes.

        Returns False if there are more bytes than expected, or if they complete a record that does not match its entry.
        """
        if len(data) > self.left:
            return False
        self.offset += len(data)
        self.left -= len(data)
        rest = memoryview(data)
        while rest:
            entry = self._entries[-1]
            piece = rest[: entry.record_bytes - self._hashed]
            self._hash.update(piece)
            self._hashed += len(piece)
            rest = rest[len(piece) :]
            if self._hashed == entry.record_bytes:
                if self._hash.digest() != self._entries.pop().record:
                    return False
                self._hash = sha256()
                self._hashed = 0
        return True
