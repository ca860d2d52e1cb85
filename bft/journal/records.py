"""A record is the private part of an entry: the batch as it was signed, the results and the events.

The entry has the record's length and hash.  So a reader checks a record with one hash, and parses only bytes that
f + 1 replicas vouch for.  docs/reference/files.md has the format.
"""

import struct
from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta

from bft.journal.entries import JournalEntry
from bft.messagepack import pack, typed_reader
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

Signed: TypeAlias = bytes  # a payload and then its signature
# Replicas that lie together can sign any record, so reading one checks that each value fits where it goes.
_Natural: TypeAlias = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Kind: TypeAlias = Annotated[int, Meta(ge=min(_KINDS.values()), le=max(_KINDS.values()))]


class JournalEvent(NamedTuple):
    """An event that the service emitted."""

    salt: bytes  #: so that nobody can guess the event from its hash
    offset: _Natural
    request: Annotated[int, Meta(ge=-1, lt=1 << 31)]  #: the emitting request's place in the batch; -1: a timer
    operation: Annotated[int, Meta(ge=0, lt=1 << 32)]  #: the place in that request
    topic: Annotated[bytes, Meta(max_length=(1 << 16) - 1)]
    data: bytes

    @property
    def leaf(self) -> bytes:
        """Under the entry's root of events."""
        return _EVENT.pack(*self[:4], len(self.topic)) + self.topic + self.data

    @classmethod
    def of_leaf(cls, leaf: bytes) -> "JournalEvent":
        """Read any bytes.  Raises ValueError."""
        head = leaf[: _EVENT.size]
        rest = leaf[_EVENT.size :]
        if len(head) < _EVENT.size or (length := _EVENT.unpack(head)[-1]) > len(rest):
            raise ValueError("no leaf of an event")
        return cls._make((*_EVENT.unpack(head)[:-1], rest[:length], rest[length:]))


class NewOutcome(NamedTuple):
    """An outcome that came about in this batch; the request and the entry have its other fields."""

    status: ReplyStatus
    name: str
    results: tuple[bytes, ...]


class PrivateRecord(NamedTuple):
    """The fields of a record."""

    time_ns: _Natural  # of the `Batch`, as is the next
    reading_ns: _Natural
    requests: tuple[Signed, ...]
    evidence: tuple[tuple[_Kind, Signed, _Kind, Signed], ...]  # each statement after its kind
    # For each request.  Only the leaf if the request was ordered before, because a faulty primary could otherwise fill
    # the journal with copies of a large result.  None if the batch left the request out.
    outcomes: tuple[NewOutcome | bytes | None, ...]
    events: tuple[JournalEvent, ...]


decode_record: Final = typed_reader(PrivateRecord)  # raises ValueError


def encode_record(seq: Seq, batch: Batch, outcomes: Sequence[Outcome | None], events: Sequence[JournalEvent]) -> bytes:
    """The record of a batch; `outcomes` has an item for each request."""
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
    """Checks the joined records of some entries piece by piece, and keeps no record in memory."""

    def __init__(self, entries: Sequence[JournalEntry]) -> None:
        self._entries = list(reversed(entries))
        self._hash = sha256()
        self._hashed = 0  # of the present record
        self.offset = 0  # the bytes that were taken
        self.left = sum([entry.record_bytes for entry in entries])

    def take(self, data: bytes) -> bool:
        """Take the next bytes; False if they are too many, or complete a record that is not the entry's."""
        if len(data) > self.left:
            return False
        self.offset, self.left = self.offset + len(data), self.left - len(data)
        rest = memoryview(data)
        while rest:
            entry = self._entries[-1]
            piece = rest[: entry.record_bytes - self._hashed]
            self._hash.update(piece)
            self._hashed = self._hashed + len(piece)
            rest = rest[len(piece) :]
            if self._hashed == entry.record_bytes:
                if self._hash.digest() != self._entries.pop().record:
                    return False
                self._hash = sha256()
                self._hashed = 0
        return True
