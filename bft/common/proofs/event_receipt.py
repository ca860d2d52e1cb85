"""Event receipts, which prove that the service emitted an event at a given offset, sequence number and time.

The file contains the event's salted leaf and the path from that leaf to a journal checkpoint. Other events appear only
as hashes, which cannot be guessed because they are salted too. The format is specified in docs/reference/files.md.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from bft.common.codec.wire import blob
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import FILE_BYTES_MAX, ProofFile, ProofKind, Provenance, flat_items
from bft.common.proofs.epochs import Epochs, keys_of
from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.journal_path import FIELDS, JournalPath, SignedEntry
from bft.errors import VerificationFailed
from bft.journal.records import JournalEvent
from bft.protocol.contract.events import Offset, ServiceEvent
from bft.protocol.messages import ReplicaId, Seq

_KIND: Final = ProofKind("an event receipt", "bft-event-receipt", b"bft-event-receipt-v1")


@dataclass(frozen=True, slots=True)
class VerifiedEvent:
    """The facts proven by an event receipt, as returned by `EventReceipt.verify`."""

    cluster: str
    fingerprint: str  #: The fingerprint of the cluster.toml that the file was verified against.
    epoch: int
    event: ServiceEvent  #: The event as a subscriber would receive it. Use `Topic.decode` to get its typed form.
    seq: Seq  #: The sequence number of the batch that emitted the event.
    time_ns: int  #: The time of that batch on the primary's wall clock, in nanoseconds since 1970.
    signers: tuple[ReplicaId, ...]  #: The replicas that signed, in ascending order. There are at least f+1.
    members: tuple[str, ...]  #: The member that runs each of the signers.
    retired: tuple[ReplicaId, ...]  #: The signers whose keys are known to have been replaced or removed since.


@dataclass(frozen=True, slots=True)
class EventReceipt(ProofFile):
    """A receipt for an event, which can be verified offline. Do not trust any field until `verify` has succeeded."""

    _kind = _KIND

    provenance: Provenance
    leaf: bytes  #: The encoded event, including its salt.
    journal: JournalPath

    @classmethod
    def _decode_content(cls, content: bytes) -> Self:
        fields = flat_items(content, "content", at_least=4 + FIELDS, at_most=4 + FIELDS)
        leaf = blob(fields[3], "event", FILE_BYTES_MAX)
        return cls(Provenance.decode(*fields[:3]), leaf, JournalPath.decode(fields[4:]))

    def _fields(self) -> tuple[object, ...]:
        return *self.provenance.fields(), self.leaf, *self.journal

    def verify(self, cluster: ClusterConfig | Epochs | str | Path) -> VerifiedEvent:
        """Verify the receipt against the public keys of ``cluster``, and return the facts that it proves.

        ``cluster`` can be a configuration object, or the path of a cluster.toml or its directory. Raises
        VerificationFailed if the receipt is invalid, and ConfigurationError or EnvironmentFailure if ``cluster`` cannot
        be loaded.
        """
        config, epochs = keys_of("a receipt", self.provenance, cluster)
        entry, signers = self.journal.verify_entry(config, epochs)
        if not self.journal.leads(self.leaf, entry.events):
            raise VerificationFailed(f"batch {entry.seq} of the journal has no such event")
        try:
            event = JournalEvent.of_leaf(self.leaf)
        except ValueError as error:
            raise VerificationFailed("the replicas signed a malformed event, which no service could emit") from error
        return VerifiedEvent(
            cluster=config.cluster,
            fingerprint=config.fingerprint,
            epoch=config.epoch,
            event=ServiceEvent(Offset(event.offset), event.topic, event.data),
            seq=entry.seq,
            time_ns=entry.time_ns,
            signers=signers,
            members=tuple([config.replicas[signer].member for signer in signers]),
            retired=epochs.retired(config, signers),
        )


def receipt_of_event(provenance: Provenance, signed: SignedEntry, batch: JournalBatch, place: int) -> EventReceipt:
    """Create the receipt for the event at index `place` in the batch's events."""
    leaves = [event.leaf for event in batch.events]
    return EventReceipt(provenance, leaves[place], JournalPath.of(signed, leaves, place))
