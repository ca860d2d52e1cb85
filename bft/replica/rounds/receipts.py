"""Receipts for past calls and events, which a replica extracts from its journal together with the complete proof.

A question reads at most one journal record, and none of it stays in memory.  The work is done in the asking tenant's
turn, so that tenant is charged for it.  The answer contains either one request with its results, or one event.
"""

from bisect import bisect_right
from typing import Final

from bft.common.codec import AskEventReceipt, AskReceipt, AskUserReceipt, Limits, ReceiptAnswer, Unproven
from bft.common.net.remote import Remote
from bft.common.proofs.envelope import Provenance
from bft.common.proofs.event_receipt import EventReceipt, receipt_of_event
from bft.common.proofs.journal import JournalBatch, read_batch
from bft.common.proofs.journal_path import SignedEntry
from bft.common.proofs.receipt import Receipt, calls_of, receipt_of_call
from bft.consensus.replica import Replica
from bft.errors import VerificationFailed
from bft.execution.replicated_state import ReplicatedState
from bft.journal.segments import NotKept
from bft.protocol.contract.events import Subscription
from bft.protocol.contract.users import decode_user
from bft.protocol.messages import Seq
from bft.replica.rounds.journal import JournalKeeper
from bft_crypto.digests import DIGEST_SIZE

_UNNAMED: Final = Provenance("", 0)  # the client knows the cluster and has the epoch-change proofs


class Receipts:
    """Answers ASK_RECEIPT, ASK_EVENT_RECEIPT and ASK_USER_RECEIPT."""

    def __init__(self, core: Replica, state: ReplicatedState, journal: JournalKeeper, limits: Limits) -> None:
        self._core = core
        self._state = state
        self._segments = journal.kept.segments
        self._files = journal.kept.files
        self._signatures = journal.signatures
        self._limits = limits

    def answer(self, remote: Remote, question: AskReceipt | AskEventReceipt) -> ReceiptAnswer:
        found: Receipt | EventReceipt | Unproven
        try:
            if not self._core.readable:
                found = Unproven.RECOVERING
            elif isinstance(question, AskReceipt):
                found = self._of_call(remote, question)
            else:
                found = self._of_event(remote, question)
        except NotKept, VerificationFailed:  # no record in the journal may stop the replica
            found = Unproven.NOT_KEPT
        if isinstance(found, Unproven):
            return ReceiptAnswer(question.nonce, found, b"")
        return ReceiptAnswer(question.nonce, 0, found.encode())

    def _of_call(self, remote: Remote, question: AskReceipt) -> Receipt | Unproven:
        if not 0 < question.seq <= max(self._core.last_prepared, self._core.last_executed):
            return Unproven.NOT_HAPPENED
        if question.seq > self._signatures.size:
            return Unproven.NOT_SIGNED
        signed, batch = self._read(question.seq)
        known = {question.known[at : at + DIGEST_SIZE] for at in range(0, len(question.known), DIGEST_SIZE)}
        for place in calls_of(batch, remote.subject.name):
            if batch.batch.requests[place].digest not in known:
                return receipt_of_call(_UNNAMED, signed, batch, place)
        return Unproven.DENIED

    def _of_event(self, remote: Remote, question: AskEventReceipt) -> EventReceipt | Unproven:
        """Prove an event.  An offset without an event gets the same refusal as an event that the client may not see."""
        core = self._core
        state = self._state
        offset = question.offset
        if offset >= state.position.next_offset and core.last_prepared <= core.last_executed:
            return Unproven.NOT_HAPPENED
        if offset < state.position.lost_offsets.stop:  # before a restore, so in another cluster's journal
            return Unproven.NOT_KEPT
        if offset >= state.next_offset_at(core.stable.seq):
            return Unproven.NOT_SIGNED
        seq = self._batch_of(offset)
        if seq > self._signatures.size:
            return Unproven.NOT_SIGNED
        signed, batch = self._read(seq)
        for place, event in enumerate(batch.events):
            if event.offset == offset and self._may_see(remote, event.topic, question):
                return receipt_of_event(_UNNAMED, signed, batch, place)
        is_after_gap = seq > 1 and self._segments.first_of(seq - 1) not in self._files.sizes
        return Unproven.NOT_KEPT if is_after_gap else Unproven.DENIED

    def _may_see(self, remote: Remote, topic: bytes, question: AskEventReceipt) -> bool:
        """Check whether a subscription to the prefix, or to the whole topic, would currently deliver the event."""
        named = decode_user(question.user) if isinstance(question, AskUserReceipt) else (None, None)
        if named is None:
            return False
        user, roles = named
        prefix = question.topic_prefix
        return topic.startswith(prefix) and any(
            self._state.reads.may_subscribe(
                Subscription(0, 0, each, roles, user), client=remote.key, client_name=remote.subject.name
            )
            for each in (prefix, topic)
        )

    def _batch_of(self, offset: int) -> Seq:
        """Return the first kept batch that ends after `offset`.  Raises NotKept if there is none."""
        firsts = self._files.firsts
        head = self._segments.head
        place = bisect_right(firsts, offset, key=lambda first: head(first).entries[-1].next_offset)
        if place == len(firsts):
            raise NotKept
        return firsts[place] + bisect_right(head(firsts[place]).entries, offset, key=lambda entry: entry.next_offset)

    def _read(self, seq: Seq) -> tuple[SignedEntry, JournalBatch]:
        """Read a batch and its proof, without evidence, which may refer to another epoch.  Raises NotKept."""
        inclusion = self._segments.inclusion_proof(seq, self._signatures.size)
        entry, record = self._segments.record(seq)
        batch = read_batch(entry, record, self._limits, with_evidence=False)
        return SignedEntry(self._signatures.note, entry.encode(), inclusion), batch
