"""Verifies journal checkpoints, and decodes the journal records that they prove."""

from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple, cast

from bft.common.codec import Limits, MessageType, decode_payload
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import SIGNATURE_BYTES
from bft.common.proofs.epochs import Epochs
from bft.errors import InvalidMessage, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.notes import JournalCheckpoint, key_id, origin_of, read_note
from bft.journal.records import JournalEvent, NewOutcome, decode_record
from bft.protocol.messages import Authenticated, Batch, Digest, Evidence, Outcome, ReplicaId, Request, Seq, Statement
from bft.protocol.quorum import Quorums
from bft_crypto import merkle
from bft_crypto.verifier import verify


class ProvenCheckpoint(NamedTuple):
    """A journal checkpoint that f + 1 replicas of one epoch have signed."""

    size: int  #: The sequence number of the last batch that it covers.
    root: Digest
    config: ClusterConfig  #: The configuration of the signers' epoch.
    signers: tuple[ReplicaId, ...]
    note: bytes  #: The signed note, containing only the signers' lines.


def verify_checkpoint(note: bytes, epochs: Epochs) -> ProvenCheckpoint:
    """Verify an untrusted note as a journal checkpoint. Raises VerificationFailed.

    A signature line is counted only if the checkpoint's size falls within its key's epoch. The checkpoint between two
    epochs belongs to both. As `signed-note` requires, an invalid signature under such a key invalidates the whole note.
    """
    try:
        claim, lines = read_note(note)
    except ValueError as error:
        raise VerificationFailed(str(error)) from error
    if claim.origin != origin_of(epochs.current.cluster):
        raise VerificationFailed(
            f"the checkpoint belongs to {claim.origin[:80]}, not to {origin_of(epochs.current.cluster)}"
        )
    config = epochs.config_at(claim.size + 1)
    signed = _signatures(claim, lines, config)
    if len(signed) < _weak(config):
        config = epochs.config_at(claim.size)
        signed = _signatures(claim, lines, config)
    if len(signed) < _weak(config):
        raise VerificationFailed(
            f"{len(signed)} replicas of epoch {config.epoch} signed the journal of {claim.size} batches, expected at "
            f"least {_weak(config)}"
        )
    kept = claim.note([(config.replica_keys[signer], signature) for signer, signature in signed.items()])
    return ProvenCheckpoint(claim.size, claim.root, config, tuple(signed), kept)


def _weak(config: ClusterConfig) -> int:
    return Quorums.of(len(config.replicas)).weak


def _signatures(
    claim: JournalCheckpoint, lines: list[tuple[bytes, bytes]], config: ClusterConfig
) -> dict[ReplicaId, bytes]:
    """Return the valid signatures by replica. Key ids can collide, so a line is forged only if it fits no such key."""
    ids = [key_id(claim.origin, key) for key in config.replica_keys]
    signed: dict[ReplicaId, bytes] = {}
    for named, signature in dict.fromkeys(lines):
        candidates = [replica for replica, each in enumerate(ids) if each == named]
        signers = [each for each in candidates if verify(config.replica_keys[each], claim.text, signature)]
        if candidates and not signers:
            raise VerificationFailed(f"replica {candidates[0]} did not sign its line of the journal checkpoint")
        signed |= dict.fromkeys(signers, signature)
    return dict(sorted(signed.items()))


@dataclass(frozen=True, slots=True)
class JournalBatch:
    """An executed batch, as the replicas recorded it.  The clients' signatures are not verified."""

    entry: JournalEntry
    batch: Batch
    #: For each request, its outcome, or only the outcome's leaf if it was ordered before, or None if it was skipped.
    outcomes: tuple[Outcome | bytes | None, ...]
    events: tuple[JournalEvent, ...]

    @property
    def outcome_leaves(self) -> list[bytes]:
        """The leaves of the Merkle tree of outcomes whose root is in the entry."""
        return [each if isinstance(each, bytes) else each.leaf for each in self.outcomes if each is not None]


def read_batch(entry: JournalEntry, record: bytes, limits: Limits, *, with_evidence: bool = True) -> JournalBatch:
    """Parse a journal record whose hash matches the entry, using its epoch's `limits`. Raises VerificationFailed."""

    def statement(kind: int, signed: bytes) -> Authenticated[object]:
        payload = signed[:-SIGNATURE_BYTES]
        return Authenticated(decode_payload(kind, payload, limits).unverified, payload, signed[-SIGNATURE_BYTES:])

    try:
        fields = decode_record(record)
        requests = cast("list[Authenticated[Request]]", [statement(MessageType.REQUEST, s) for s in fields.requests])
        pairs = [(statement(*proof[:2]), statement(*proof[2:])) for proof in fields.evidence if with_evidence]
        outcomes = [
            outcome_of(request, item, seq=entry.seq, time_ns=entry.time_ns) if isinstance(item, NewOutcome) else item
            for request, item in zip(requests, fields.outcomes, strict=True)
        ]
    except (ValueError, InvalidMessage) as error:
        raise VerificationFailed(f"the journal record of batch {entry.seq} is malformed: {error}") from error
    evidence = [Evidence(*cast("tuple[Authenticated[Statement], Authenticated[Statement]]", pair)) for pair in pairs]
    batch = Batch(fields.time_ns, tuple(requests), tuple(evidence), fields.reading_ns)
    return JournalBatch(entry, batch, tuple(outcomes), fields.events)


def validate_entry(entry: JournalEntry, seq: Seq, epochs: Epochs) -> None:
    """Raise VerificationFailed unless the entry has the sequence number and epoch expected for batch `seq`."""
    epoch = epochs.config_at(seq).epoch
    if (entry.seq, entry.epoch) != (seq, epoch):
        raise VerificationFailed(
            f"the entry for batch {seq} in epoch {epoch} claims to be batch {entry.seq} in epoch {entry.epoch}"
        )


def verify_batch(entry: JournalEntry, record: bytes, epochs: Epochs) -> JournalBatch:
    """Check a journal record against all hashes in a proven entry, and return its batch. Raises VerificationFailed."""
    if sha256(record).digest() != entry.record:
        raise VerificationFailed(f"the journal record of batch {entry.seq} does not match the hash in its entry")
    read = read_batch(entry, record, Limits.of(epochs.config_at(entry.seq).parameters))
    for what, found, named in (
        ("batch", read.batch.digest, entry.batch),
        ("outcomes", merkle.root(read.outcome_leaves), entry.outcomes),
        ("events", merkle.root([event.leaf for event in read.events]), entry.events),
    ):
        if found != named:
            raise VerificationFailed(f"the signed entry for batch {entry.seq} contradicts its record's {what}")
    return read


def outcome_of(request: Authenticated[Request], item: NewOutcome, *, seq: Seq, time_ns: int) -> Outcome:
    """Reconstruct the outcome that the replicas signed for a request in batch `seq`."""
    message = request.message
    return Outcome(
        client=message.client,
        session=message.session,
        number=message.number,
        request_digest=request.digest,
        seq=seq,
        status=item.status,
        results=item.results,
        name=item.name,
        time_ns=time_ns,
    )
