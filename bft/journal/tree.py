"""The journal's part of the replicated state: the tree's right edge, and the secret behind the events' salts.

Both are under the state's root.  So a stable checkpoint certifies the whole journal so far, and a replica that has
fetched the state goes on with the same tree.
"""

from collections.abc import Callable, Container, Sequence
from hashlib import sha256
from typing import Final, TypeAlias

from bft.journal.entries import JournalEnd, JournalEntry
from bft.journal.records import SALT_BYTES, JournalEvent, encode_record
from bft.protocol.messages import Batch, Digest, Outcome, RequestKind, Seq
from bft.protocol.parameters import Parameters
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord, SystemRecords
from bft_crypto import merkle
from bft_crypto.merkle import Edge

Emitted: TypeAlias = tuple[int, int, int, bytes, bytes]  # a `JournalEvent` without the salt
_EVENT_BYTES: Final = 48  # besides the topic and the data, at most
_NO_EVENTS: Final = merkle.root(())


def edge_in(state: Snapshot) -> Edge:
    """The journal up to the state's last batch."""
    return _edge(state.get(SystemRecord.JOURNAL_EDGE.tree_key()))


def _edge(record: bytes | None) -> Edge:
    return Edge() if record is None else Edge.decode(record)


def bytes_by_request(emitted: Sequence[Emitted]) -> dict[int, int]:
    """About the bytes that a batch's events take in its record, by the place of the request that emitted them."""
    sizes: dict[int, int] = {}
    for _, request, _, topic, data in emitted:
        sizes[request] = sizes.get(request, 0) + _EVENT_BYTES + len(topic) + len(data)
    return sizes


class JournalTree:
    """Adds an entry for each executed batch."""

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self.edge = Edge()
        # Gets the edge before each new entry, the encoded entry, and its record.
        self.on_entry: Callable[[Edge, bytes, bytes], None] = lambda _edge, _entry, _record: None
        self._secret = bytes(32)
        self.recent_secrets: Final[dict[Seq, bytes]] = {}  # after each batch, as far back as its trace is kept
        self._checkpoint: tuple[Seq, Digest] = 0, b""  # the latest, with the state's root
        self._follows: JournalEnd | None = None
        self._since_ns = 0  # the agreed clock at that checkpoint, or at the first batch
        self._has_news = False  # an operation or an event since that checkpoint

    @property
    def checkpoint_due_ns(self) -> int | None:
        """From when on the agreed clock an idle cluster fills the journal up to a checkpoint; None: it need not."""
        return self._since_ns + self._parameters.journal_interval_ns if self._has_news else None

    def append(
        self,
        seq: Seq,
        batch: Batch,
        outcomes: Sequence[Outcome | None],
        emitted: Sequence[Emitted],
        *,
        times_ns: tuple[int, int],
        next_offset: int,
        quiet_kinds: Container[RequestKind] = (),
    ) -> int:
        """Add a batch with an outcome for each request, and return its bytes.  `times_ns` are an entry's two times.

        A request of the `quiet_kinds` does not make an idle cluster fill the journal up to a checkpoint.

        The secret takes in the digest of every request, which covers the client's signature.  So to compute a salt,
        one needs the whole state or all requests that any client ever signed.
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
            merkle.root([outcome.leaf for outcome in outcomes if outcome is not None]),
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
        """The state after `seq` has this root, which the next entry names."""
        self._checkpoint = (seq, state)
        self._since_ns = clock_ns
        self._has_news = False

    def flush(self, records: SystemRecords) -> None:
        if self.edge.size:
            records.put(SystemRecord.JOURNAL_EDGE, self.edge.encode())
            records.put(SystemRecord.JOURNAL_SECRET, self._secret)

    def load(self, records: SystemRecords) -> None:
        """Continue with the journal of an adopted state."""
        self.edge = _edge(records.get(SystemRecord.JOURNAL_EDGE))
        for seq in [seq for seq in self.recent_secrets if seq <= self.edge.size - 2 * self._parameters.window]:
            del self.recent_secrets[seq]
        self._secret = records.get(SystemRecord.JOURNAL_SECRET) or bytes(32)
        follows = records.get(SystemRecord.JOURNAL_FOLLOWS)
        self._follows = None if follows is None else JournalEnd.decode(follows)
