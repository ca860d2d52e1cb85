"""The part of a receipt afterwards that leads from an outcome or an event up to a journal checkpoint."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Self

from bft.codec.sizes import PATH_BYTES_MAX
from bft.codec.wire import blob, natural
from bft.config import ClusterConfig
from bft.errors import VerificationFailed
from bft.journal.entries import ENTRY_BYTES_MAX, JournalEntry
from bft.journal.notes import NOTE_BYTES_MAX
from bft.proofs.epochs import Epochs
from bft.proofs.journal import verify_checkpoint
from bft.protocol.messages import Digest, ReplicaId
from bft_crypto import merkle
from bft_crypto.digests import DIGEST_SIZE

FIELDS: Final = 5


class SignedEntry(NamedTuple):
    """An entry under a journal checkpoint."""

    note: bytes  #: the checkpoint
    entry: bytes
    inclusion: bytes  #: the proof that the checkpoint's tree has the entry


class JournalPath(NamedTuple):
    """A journal checkpoint, an entry under it, and the path from a leaf to one of the entry's roots."""

    note: bytes
    entry: bytes
    inclusion: bytes
    sides: int  #: bit i: the i-th sibling, from the leaf on, stands to the left
    path: bytes  #: the siblings' hashes from leaf to root, 32 bytes each

    @classmethod
    def of(cls, signed: SignedEntry, leaves: Sequence[bytes], index: int) -> Self:
        return cls(*signed, sides_of(index, len(leaves)), merkle.all_proofs(leaves)[1][index])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Self:
        """Read the last fields of a file's content.  Raises InvalidMessage."""
        note, entry, inclusion, sides, path = fields
        return cls(
            blob(note, "checkpoint", NOTE_BYTES_MAX),
            blob(entry, "entry", ENTRY_BYTES_MAX),
            blob(inclusion, "inclusion proof", PATH_BYTES_MAX),
            natural(sides, "sides"),
            blob(path, "path", PATH_BYTES_MAX),
        )

    def verify_entry(self, config: ClusterConfig, epochs: Epochs) -> tuple[JournalEntry, tuple[ReplicaId, ...]]:
        """The entry, and the replicas of the epoch in `config` that signed it.  Raises VerificationFailed."""
        checkpoint = verify_checkpoint(self.note, Epochs((config,)))
        if checkpoint.note != self.note:  # so that every byte of the file is checked
            raise VerificationFailed("the journal's checkpoint has other lines than its signers', in ascending order")
        epochs.validate_seq(config, checkpoint.size, is_checkpoint=True)
        try:
            entry = JournalEntry.decode(self.entry)
        except ValueError as error:
            raise VerificationFailed(str(error)) from error
        if not merkle.verify_inclusion(checkpoint.root, self.entry, entry.seq - 1, checkpoint.size, self.inclusion):
            raise VerificationFailed(f"the signed journal has no such entry at sequence number {entry.seq}")
        return entry, checkpoint.signers

    def leads(self, leaf: bytes, root: Digest) -> bool:
        """The root does not bind the size of the tree.  A full tree of this height has exactly the path's siblings."""
        return merkle.verify_inclusion(root, leaf, self.sides, 1 << len(self.path) // DIGEST_SIZE, self.path)


def sides_of(index: int, count: int) -> int:
    """A bit for each sibling on the way up from leaf ``index`` of ``count``: set if the sibling is on the left."""
    sides = height = 0
    last = count - 1
    while last > 0:
        if index & 1 or index < last:
            sides |= (index & 1) << height
            height += 1
        index >>= 1
        last >>= 1
    return sides
