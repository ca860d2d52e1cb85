"""The message log: one slot a sequence number between the watermarks (OSDI'99 §4.2-4.3)."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct, field

from bft.protocol.messages import (
    NULL_BATCH,
    NULL_DIGEST,
    Authenticated,
    Batch,
    CertifiedBatch,
    Commit,
    Digest,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    ReplicaId,
    Seq,
)


class Slot(Struct):
    """Everything known about one sequence number.

    ``header``, ``batch`` and the votes belong to the current view; ``prepared`` outlives it.
    """

    seq: Seq
    header: Authenticated[PrePrepare] | None = None  # binds (view, seq): the first accepted, never replaced
    batch: Batch | None = None  # digest equals the header's; None while a re-proposed body is fetched
    prepares: dict[ReplicaId, Authenticated[Prepare]] = field(default_factory=dict)  # one each, backups only
    commits: dict[ReplicaId, Authenticated[Commit]] = field(default_factory=dict)  # one each
    certified: CertifiedBatch | None = None  # committed-local
    prepared: PreparedCertificate | None = None  # of the highest view in which we prepared
    prepared_batch: Batch | None = None  # its body
    earlier: Batch | None = None  # accepted in an earlier view, the last one; see `leave_view`

    def leave_view(self) -> None:
        """Forget the view's votes; keep the batch that we prepared here, and the last one that we accepted.

        The prepared one is enough, because a correct primary can begin a view with the VIEW-CHANGEs of the correct
        replicas (``new_view.choose``), and each of these holds its own ``prepared_batch``.  The other one spares a
        fetch when a batch was on its way as the view ended.  Keeping more would let faulty primaries fill the memory,
        view after view.
        """
        if self.batch is not None:
            self.earlier = self.batch
        self.header = self.batch = None
        self.prepares = {}
        self.commits = {}

    def body(self, digest: Digest) -> Batch | None:
        """The batch with this digest, if this slot holds it."""
        if digest == NULL_DIGEST:
            return NULL_BATCH
        return next((batch for batch in self.bodies if batch.digest == digest), None)

    @property
    def bodies(self) -> list[Batch]:
        """Every batch held here, at most three."""
        return [batch for batch in (self.batch, self.prepared_batch, self.earlier) if batch is not None]

    def has_vote_of(self, replica: ReplicaId) -> bool:
        """It voted on this sequence number in this view, so it holds what was proposed."""
        return replica in self.prepares or replica in self.commits

    def matching_prepares(self, digest: Digest) -> list[Authenticated[Prepare]]:
        return [p for _, p in sorted(self.prepares.items()) if p.message.header.message.digest == digest]

    def matching_commits(self, digest: Digest) -> list[Authenticated[Commit]]:
        return [c for _, c in sorted(self.commits.items()) if c.message.digest == digest]

    @property
    def seen_header(self) -> Authenticated[PrePrepare] | None:
        """The accepted header, otherwise one that a PREPARE showed; a conflicting header is compared to it."""
        if self.header is not None:
            return self.header
        for prepare in self.prepares.values():
            return prepare.message.header
        return None


class MessageLog:
    """Slots with low < seq <= low + window, so there are never more than ``window`` of them."""

    def __init__(self, window: int, *, low: Seq = 0) -> None:
        self._window = window
        self._slots: dict[Seq, Slot] = {}
        self._last: Seq = 0  # no slot lies above it
        self.low = low  # the low watermark: our stable checkpoint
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
    def bodies(self) -> int:
        """How many batches the slots hold."""
        return sum(len({id(batch) for batch in slot.bodies}) for slot in self._slots.values())

    def get(self, seq: Seq) -> Slot | None:
        return self._slots.get(seq)

    def beyond(self, seq: Seq) -> list[Slot]:
        """The slots above a sequence number, ascending; the slots below it cost nothing."""
        if seq >= self._last:
            return []
        slots = self._slots
        return [slots[later] for later in range(max(seq, self.low) + 1, self._last + 1) if later in slots]

    def __iter__(self) -> Iterator[Slot]:
        """Ascending by sequence number."""
        return iter([self._slots[seq] for seq in sorted(self._slots)])

    def advance(self, low: Seq) -> list[Slot]:
        """Raise the low watermark and forget what is below, which is returned; never backwards."""
        if low <= self.low:
            return []
        self.low, self.high = low, low + self._window
        return [self._slots.pop(seq) for seq in sorted(self._slots) if seq <= low]
