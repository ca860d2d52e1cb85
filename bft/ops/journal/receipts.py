"""Creates receipts for past calls and events from an archive, and C2SP `tlog-proof` files for use with other tools."""

from base64 import b64encode
from bisect import bisect_right
from dataclasses import replace
from typing import Final

from bft.common.proofs.envelope import Provenance
from bft.common.proofs.event_receipt import EventReceipt, receipt_of_event
from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.journal_path import JournalPath, SignedEntry
from bft.common.proofs.receipt import Receipt, calls_of, receipt_of_call
from bft.errors import BftError, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.sizes import NOTE_BYTES_MAX
from bft.ops.journal.archive.files import CHECKPOINT, PUBLIC, read_bounded
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.replay import MissingBatches
from bft.protocol.messages import Outcome, Seq
from bft_crypto import merkle

_HEADER: Final = b"c2sp.org/tlog-proof@v1"


def receipts_of_calls(archive: Archive, seq: Seq) -> list[Receipt]:
    """Create a receipt for each operation that a batch executed, for all clients.  Raises BftError."""
    batch = _batch(archive, seq)
    names = {each.name for each in batch.outcomes if isinstance(each, Outcome)}
    places = sorted([place for name in names for place in calls_of(batch, name)])
    if not places:
        raise BftError(f"batch {seq} contains no calls; list the calls and their batches with `bft journal show`")
    provenance, signed = _signed(archive, batch.entry)
    receipts = [receipt_of_call(provenance, signed, batch, place) for place in places]
    return [replace(receipt, position=at) for receipt in receipts for at in range(len(receipt.results))]


def receipt_of_offset(archive: Archive, offset: int) -> EventReceipt:
    """Create a receipt for the event at the given offset.  Raises BftError."""
    for kept in archive.ranges:
        place = bisect_right(kept, offset, key=lambda seq: archive.entry(seq).next_offset)
        if place < len(kept):
            batch = _batch(archive, kept[place])
            for at, event in enumerate(batch.events):
                if event.offset == offset:
                    return receipt_of_event(*_signed(archive, batch.entry), batch, at)
            if place or kept.start == 1:
                raise BftError(f"there is no event at offset {offset}; list the events with `bft journal show`")
            break
    raise MissingBatches(f"the archive is missing the batch with offset {offset}; sync the archive")


def tlog_proof(archive: Archive, path: JournalPath) -> bytes:
    """Build the `.tlog-proof` for a receipt's journal entry, with the entry as its extra data.

    If the receipt uses the archive's public checkpoint, the proof also includes the archive's own signature and the
    cosignatures.  Raises OSError.
    """
    public = read_bounded(archive.path / PUBLIC / CHECKPOINT, NOTE_BYTES_MAX)
    note = public if public.startswith(path.note) else path.note
    index = JournalEntry.decode(path.entry).seq - 1
    hashes = [b64encode(each) for each in merkle.split(path.inclusion)]
    return b"\n".join([_HEADER, b"extra " + b64encode(path.entry), b"index %d" % index, *hashes, b"", note])


def _batch(archive: Archive, seq: Seq) -> JournalBatch:
    if not any(seq in kept for kept in archive.ranges):
        raise MissingBatches(f"the archive is missing batch {seq}; sync the archive")
    return next(archive.batches(seq, seq))


def _signed(archive: Archive, entry: JournalEntry) -> tuple[Provenance, SignedEntry]:
    """Prove an entry against the latest checkpoint for which the archive has the necessary hashes."""
    for checkpoint in [each.proof.checkpoint for each in reversed(archive.proven_ranges) if each.end.size >= entry.seq]:
        proof = archive.segments.inclusion_proof(entry.seq, checkpoint)
        if proof is not None:
            signed = SignedEntry(checkpoint.note, entry.encode(), proof)
            return archive.epochs.provenance(checkpoint.config.epoch), signed
    raise VerificationFailed(
        f"the archive is missing the hashes that link batch {entry.seq} to a signed checkpoint; sync the archive"
    )
