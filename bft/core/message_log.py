"""The message log: a slot for each sequence number between the watermarks (OSDI'99 §4.2-4.3)."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct, field

from bft.core.held_batches import CommittedBatch, HeldBatch
from bft.protocol.messages import (
    Authenticated,
    Commit,
    Digest,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    ReplicaId,
    Seq,
)


class Slot(Struct):
    """Everything known about a sequence number.

    ``header``, ``batch`` and the votes belong to the current view; ``prepared`` outlives the view.
    """

    seq: Seq
    header: Authenticated[PrePrepare] | None = None  # binds (view, seq): the first accepted, never replaced
    batch: HeldBatch | None = None  # digest equals the header's; None while a re-proposed body is fetched
    accepted_ns: int = 0  # when ``batch`` was accepted or proposed, monotonic; 0: before the last start
    prepares: dict[ReplicaId, Authenticated[Prepare]] = field(default_factory=dict)  # by backup
    commits: dict[ReplicaId, Authenticated[Commit]] = field(default_factory=dict)  # by replica
    certified: CommittedBatch | None = None  # committed-local
    prepared: PreparedCertificate | None = None  # of the highest view in which the replica prepared
    prepared_batch: HeldBatch | None = None  # the body of `prepared`
    earlier: HeldBatch | None = None  # the last batch accepted in an earlier view; see `leave_view`

    def leave_view(self) -> None:
        """Forget the view's votes; keep the prepared batch and the last accepted batch.

        The prepared batch is enough, because a correct primary can begin a view with the VIEW-CHANGEs of the correct
        replicas (``new_view.choose``), and each correct replica holds its own ``prepared_batch``.  The accepted batch
        spares a fetch when a batch was in flight as the view ended.  Keeping more would let faulty primaries fill the
        memory, view after view.
        """
        if self.batch is not None:
            self.earlier = self.batch
        self.header = self.batch = None
        self.prepares = {}
        self.commits = {}

    def body(self, digest: Digest) -> HeldBatch | None:
        """The slot's batch with the given digest, if there is any."""
        return next((batch for batch in self.bodies if batch.digest == digest), None)

    @property
    def bodies(self) -> list[HeldBatch]:
        """Every batch held here, at most three different ones: later views propose a committed batch again."""
        committed = None if self.certified is None else self.certified.batch
        return [batch for batch in (self.batch, self.prepared_batch, self.earlier, committed) if batch is not None]

    def has_vote_of(self, replica: ReplicaId) -> bool:
        """Whether ``replica`` voted on the slot in the current view, and so holds the proposed batch."""
        return replica in self.prepares or replica in self.commits

    def matching_prepares(self, digest: Digest) -> list[Authenticated[Prepare]]:
        return [p for _, p in sorted(self.prepares.items()) if p.message.header.message.digest == digest]

    def matching_commits(self, digest: Digest) -> list[Authenticated[Commit]]:
        return [c for _, c in sorted(self.commits.items()) if c.message.digest == digest]

    @property
    def seen_header(self) -> Authenticated[PrePrepare] | None:
        """The header to check other headers against: the accepted header, otherwise a header that a PREPARE showed."""
        if self.header is not None:
            return self.header
        for prepare in self.prepares.values():
            return prepare.message.header
        return None


class MessageLog:
    """Slots with low < seq <= low + window, so there are never more than ``window`` slots."""

    def __init__(self, window: int, *, low: Seq = 0) -> None:
        self._window = window
        self._slots: dict[Seq, Slot] = {}
        self._last: Seq = 0  # no slot lies higher
        self.low = low  # the low watermark: the stable checkpoint
        self.high = low + window

    def __contains__(self, seq: Seq) -> bool:
        return self.low < seq <= self.high

    def __len__(self) -> int:
        return len(self._slots)

    def slot(self, seq: Seq) -> Slot:
        """The slot of a sequence number between the watermarks (KeyError otherwise)."""
        slot = self._slots.get(seq)
        if slot is None:
            if seq not in self:
                raise KeyError(seq)
            slot = self._slots[seq] = Slot(seq)
            self._last = max(self._last, seq)
        return slot

    @property
    def bodies(self) -> list[HeldBatch]:
        """The batches that the slots hold, each once."""
        return list(dict.fromkeys([batch for slot in self._slots.values() for batch in slot.bodies]))

    def get(self, seq: Seq) -> Slot | None:
        return self._slots.get(seq)

    def beyond(self, seq: Seq) -> list[Slot]:
        """The slots above a sequence number, ascending; lower slots cost nothing."""
        if seq >= self._last:
            return []
        slots = self._slots
        return [slots[later] for later in range(max(seq, self.low) + 1, self._last + 1) if later in slots]

    def __iter__(self) -> Iterator[Slot]:
        """Ascending by sequence number."""
        return iter([self._slots[seq] for seq in sorted(self._slots)])

    def advance(self, low: Seq) -> None:
        """Raise the low watermark, never backwards, and drop the slots at or below the watermark."""
        if low > self.low:
            self.low, self.high = low, low + self._window
            self._slots = {seq: slot for seq, slot in self._slots.items() if seq > low}
