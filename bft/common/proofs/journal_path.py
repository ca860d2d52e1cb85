"""The path from an outcome or event to a journal checkpoint, as used in receipts for past calls and events."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Self

from bft.common.codec.sizes import PATH_BYTES_MAX
from bft.common.codec.wire import blob, natural
from bft.common.config import ClusterConfig
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import verify_checkpoint
from bft.errors import VerificationFailed
from bft.journal.entries import ENTRY_BYTES_MAX, JournalEntry
from bft.journal.sizes import NOTE_BYTES_MAX
from bft.protocol.messages import Digest, ReplicaId
from bft_crypto import merkle
from bft_crypto.digests import DIGEST_SIZE

FIELDS: Final = 5


class SignedEntry(NamedTuple):
    """A journal entry, together with a checkpoint that includes it."""

    note: bytes  #: The signed journal checkpoint.
    entry: bytes
    inclusion: bytes  #: The proof that the checkpoint's tree contains the entry.


class JournalPath(NamedTuple):
    """A journal checkpoint, an entry that it includes, and the Merkle path from a leaf to one of the entry's roots."""

    note: bytes
    entry: bytes
    inclusion: bytes
    sides: int  #: A bit mask. Bit i is set if the i-th sibling, counting from the leaf, is on the left.
    path: bytes  #: The siblings' hashes from leaf to root, 32 bytes each.

    @classmethod
    def of(cls, signed: SignedEntry, leaves: Sequence[bytes], index: int) -> Self:
        return cls(*signed, sides_of(index, len(leaves)), merkle.all_proofs(leaves)[1][index])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Self:
        """Decode the last fields of a file's content. Raises InvalidMessage."""
        note, entry, inclusion, sides, path = fields
        return cls(
            blob(note, "checkpoint", NOTE_BYTES_MAX),
            blob(entry, "entry", ENTRY_BYTES_MAX),
            blob(inclusion, "inclusion proof", PATH_BYTES_MAX),
            natural(sides, "sides"),
            blob(path, "path", PATH_BYTES_MAX),
        )

    def verify_entry(self, config: ClusterConfig, epochs: Epochs) -> tuple[JournalEntry, tuple[ReplicaId, ...]]:
        """Verify the entry, and return it with its signers from the epoch in `config`. Raises VerificationFailed."""
        checkpoint = verify_checkpoint(self.note, Epochs((config,)))
        if checkpoint.note != self.note:  # so that every byte of the file is checked
            raise VerificationFailed("the journal checkpoint must contain only its signers' lines, in ascending order")
        epochs.validate_seq(config, checkpoint.size, is_checkpoint=True)
        try:
            entry = JournalEntry.decode(self.entry)
        except ValueError as error:
            raise VerificationFailed(str(error)) from error
        if not merkle.verify_inclusion(checkpoint.root, self.entry, entry.seq - 1, checkpoint.size, self.inclusion):
            raise VerificationFailed(f"the signed journal has no such entry at sequence number {entry.seq}")
        return entry, checkpoint.signers

    def leads(self, leaf: bytes, root: Digest) -> bool:
        """Return whether the path leads from `leaf` to `root`."""
        # The root does not commit to the size of the tree. A full tree of this height has exactly the path's siblings.
        return merkle.verify_inclusion(root, leaf, self.sides, 1 << len(self.path) // DIGEST_SIZE, self.path)


def sides_of(index: int, count: int) -> int:
    """Return a bit for each sibling on the way up from leaf ``index`` of ``count``, set if it is on the left."""
    sides = height = 0
    last = count - 1
    while last > 0:
        if index & 1 or index < last:
            sides |= (index & 1) << height
            height += 1
        index >>= 1
        last >>= 1
    return sides
