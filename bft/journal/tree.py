"""The journal's part of the replicated state: the tree's right edge, and the secret that the events' salts derive from.

Both are covered by the state's root.  A stable checkpoint therefore certifies the whole journal up to that point, and
a replica that has fetched the state continues with the same tree.

Events are salted because a receipt reveals the hashes of their neighbours, and a payment is easy to guess.
"""

from collections.abc import Callable, Container, Sequence
from hashlib import sha256
from typing import Final, NamedTuple

from bft.journal.entries import JournalEnd, JournalEntry
from bft.journal.records import SALT_BYTES, JournalEvent, encode_record
from bft.protocol.messages import Batch, Digest, Outcome, RequestKind, Seq
from bft.protocol.parameters import Parameters
from bft.state.snapshot import Snapshot
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft_crypto import merkle
from bft_crypto.merkle import Edge

Emitted = tuple[int, int, int, bytes, bytes]  # a `JournalEvent` without the salt
_EVENT_BYTES: Final = 48  # the maximum overhead of an event, excluding its topic and data
_NO_EVENTS: Final = merkle.root(())


def edge_in(state: Snapshot) -> Edge:
    """Return the edge of the journal's tree as of the last batch in `state`."""
    return _edge(state.get(SystemRecord.JOURNAL_EDGE.tree_key()))


def _edge(record: bytes | None) -> Edge:
    return Edge() if record is None else Edge.decode(record)


def bytes_by_request(emitted: Sequence[Emitted]) -> dict[int, int]:
    """Estimate the size of a batch's events in its journal record, keyed by the index of the emitting request."""
    sizes: dict[int, int] = {}
    for _, request, _, topic, data in emitted:
        sizes[request] = sizes.get(request, 0) + _EVENT_BYTES + len(topic) + len(data)
    return sizes


class PausedJournal(NamedTuple):
    """The fields of a `JournalTree` that are not in the system records."""

    checkpoint: tuple[Seq, Digest]
    since_ns: int
    has_news: bool
    recent_secrets: dict[Seq, bytes]


class JournalTree:
    """The journal's Merkle tree, which grows by one entry for each executed batch."""

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self.edge = Edge()
        # Called for each new entry with the preceding edge, the encoded entry and its journal record.
        self.on_entry: Callable[[Edge, bytes, bytes], None] = lambda _edge, _entry, _record: None
        self._secret = bytes(32)
        self.recent_secrets: Final[dict[Seq, bytes]] = {}  # after each batch, as far back as its trace is kept
        self._checkpoint: tuple[Seq, Digest] = 0, b""  # the latest checkpoint, and the state's root at that point
        self._follows: JournalEnd | None = None
        self._since_ns = 0  # the agreed clock at that checkpoint, or at the first batch
        self._has_news = False  # whether there was an operation or an event since that checkpoint

    @property
    def checkpoint_due_ns(self) -> int | None:
        """The time on the agreed clock from which an idle cluster pads the journal up to a checkpoint.

        This is None if nothing has happened since the last checkpoint.
        """
        return self._since_ns + self._parameters.journal_interval_ns if self._has_news else None

    def hasten_checkpoint(self) -> None:
        """Make the next checkpoint due immediately."""
        self._has_news = True
        self._since_ns = -self._parameters.journal_interval_ns

    def append(
        self,
        seq: Seq,
        batch: Batch,
        outcomes: Sequence[Outcome | None],
        emitted: Sequence[Emitted],
        *,
        outcomes_root: bytes,
        times_ns: tuple[int, int],
        next_offset: int,
        quiet_kinds: Container[RequestKind] = (),
    ) -> int:
        """Append a batch to the journal and return the number of bytes that it adds.

        `outcomes` contains one item for each request, and `times_ns` contains the entry's two timestamps.  Requests
        whose kind is in `quiet_kinds` do not cause an idle cluster to pad the journal up to a checkpoint.

        The digest of every request, which covers the client's signature, is mixed into the secret.  Computing a salt
        therefore requires either the whole state or every request that any client has ever signed.
        """
        if batch.requests:
            self._secret = sha256(b"".join([self._secret, *[request.digest for request in batch.requests]])).digest()
        events = [JournalEvent(self._salt(event[0]), *event) for event in emitted]
        record = encode_record(seq, batch, outcomes, events)
        at, state = self._checkpoint
        entry = JournalEntry(
            self._parameters.begins.epoch,
            seq,
            *times_ns,
            next_offset,
            len(record),
            sha256(record).digest(),
            batch.digest,
            outcomes_root,
            merkle.root([event.leaf for event in events]) if events else _NO_EVENTS,
            state if at == seq - 1 else b"",
            self._follows if seq == 1 else None,
        ).encode()
        before = self.edge
        self.edge = self.edge.extended(entry)
        self._since_ns = self._since_ns or times_ns[1]
        self._has_news = (
            self._has_news or bool(events) or any(each.message.kind not in quiet_kinds for each in batch.requests)
        )
        self.recent_secrets[seq] = self._secret
        self.recent_secrets.pop(seq - 2 * self._parameters.window, None)
        self.on_entry(before, entry, record)
        return len(entry) + len(record)

    def _salt(self, offset: int) -> bytes:
        return sha256(b"bft-salt-v1\0" + self._secret + offset.to_bytes(8)).digest()[:SALT_BYTES]

    def on_checkpoint(self, seq: Seq, state: Digest, *, clock_ns: int) -> None:
        """Record the root of the state after `seq`, so that the next entry includes it."""
        self._checkpoint = (seq, state)
        self._since_ns = clock_ns
        self._has_news = False

    def pause(self) -> PausedJournal:
        return PausedJournal(self._checkpoint, self._since_ns, self._has_news, dict(self.recent_secrets))

    def resume(self, paused: PausedJournal) -> None:
        self._checkpoint = paused.checkpoint
        self._since_ns = paused.since_ns
        self._has_news = paused.has_news
        self.recent_secrets.update(paused.recent_secrets)

    def flush(self, records: SystemRecords) -> None:
        if self.edge.size:
            records.put(SystemRecord.JOURNAL_EDGE, self.edge.encode())
            records.put(SystemRecord.JOURNAL_SECRET, self._secret)

    def load(self, records: SystemRecords) -> None:
        """Load the journal's edge and secret from a newly adopted state."""
        self.edge = _edge(records.get(SystemRecord.JOURNAL_EDGE))
        for seq in [seq for seq in self.recent_secrets if seq <= self.edge.size - 2 * self._parameters.window]:
            del self.recent_secrets[seq]
        self._secret = records.get(SystemRecord.JOURNAL_SECRET) or bytes(32)
        follows = records.get(SystemRecord.JOURNAL_FOLLOWS)
        self._follows = None if follows is None else JournalEnd.decode(follows)
