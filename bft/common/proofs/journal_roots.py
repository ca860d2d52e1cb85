"""Proofs of the journal's root at a size that nobody signed, and proofs that replicas signed two histories.

    root           [note, [[size, root, consistency proof], ...]]: each step leads to a smaller tree
    two histories  [epoch-change proofs, root, root]: both roots are of one size, and differ

A consistency proof fixes the smaller tree once the larger tree's size and root are trusted. The note vouches for the
first size and root, and each step for the next, so nobody can forge a proof of two histories from the notes of one.
"""

from pathlib import Path
from typing import Final, NamedTuple, Self

from bft.common.proofs.envelope import ProofKind, Provenance
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import ProvenCheckpoint, verify_checkpoint
from bft.errors import InvalidMessage, VerificationFailed
from bft.journal.segments import Head
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Digest
from bft_crypto import merkle

_KIND: Final = ProofKind("a proof of two histories", "bft-two-histories", b"bft-two-histories-v1")
_read_root: Final = typed_reader(tuple[bytes, tuple[tuple[int, bytes, bytes], ...]])
_read_histories: Final = typed_reader(tuple[tuple[bytes, ...], bytes, bytes])


class ProvenRoot(NamedTuple):
    """The root of the journal's first `size` batches, with the steps that lead to it from a signed checkpoint."""

    checkpoint: ProvenCheckpoint
    steps: tuple[tuple[int, Digest, bytes], ...] = ()

    @property
    def size(self) -> int:
        return self.steps[-1][0] if self.steps else self.checkpoint.size

    @property
    def root(self) -> Digest:
        return self.steps[-1][1] if self.steps else self.checkpoint.root

    def back_to(self, size: int, root: Digest, proof: bytes) -> ProvenRoot:
        """Verify an untrusted consistency proof, and return the earlier root. Raises VerificationFailed."""
        if not merkle.verify_consistency(size, root, self.size, self.root, proof):
            raise VerificationFailed(f"the journal of {self.size} batches does not begin with these {size} batches")
        return self if size == self.size else ProvenRoot(self.checkpoint, (*self.steps, (size, root, proof)))

    def within(self, head: Head, size: int) -> ProvenRoot:
        """Return the root at a size within, or immediately before, the segment that ends at this root."""
        old = head.edge_at(size)
        return self.back_to(size, old.root, merkle.consistency_proof(old, self.size, head.subtree))

    def encode(self) -> bytes:
        return pack((self.checkpoint.note, self.steps))

    @classmethod
    def verify(cls, encoded: bytes, epochs: Epochs) -> ProvenRoot:
        """Decode and verify untrusted bytes. Raises VerificationFailed."""
        try:
            note, steps = _read_root(encoded)
        except ValueError as error:
            raise VerificationFailed(f"malformed proof of a journal root: {error}") from error
        proven = ProvenRoot(verify_checkpoint(note, epochs))
        for step in steps:
            proven = proven.back_to(*step)
        return proven


class TwoHistories(VerificationFailed):
    """Raised when signed checkpoints prove two different roots for the same journal size.

    This means that more replicas have lied than the cluster can tolerate.
    """

    def __init__(self, text: str, roots: tuple[ProvenRoot, ProvenRoot]) -> None:
        super().__init__(text)
        self.roots: Final = roots

    @classmethod
    def of(cls, one: ProvenRoot, other: ProvenRoot) -> Self:
        return cls(
            f"two histories of the first {one.size} batches: {signers_of(one.checkpoint)} signed one, and "
            f"{signers_of(other.checkpoint)} signed another",
            (one, other),
        )

    def encode(self, proofs: tuple[bytes, ...] = ()) -> bytes:
        """Return the contents of the proof file.

        An archive publishes this file, so it passes no epoch-change proofs.  Only a file that 0.1 wrote has them.
        """
        return _KIND.wrap(pack((proofs, *[each.encode() for each in self.roots])))

    @classmethod
    def load(cls, path: Path, epochs: Epochs) -> Self:
        """Load and verify an untrusted file. Raises VerificationFailed if it proves nothing, or OSError."""
        try:
            proofs, *roots = _read_histories(_KIND.unwrap(_KIND.read(path), path))
        except (InvalidMessage, ValueError) as error:
            raise VerificationFailed(f"{path} is not a proof of two histories: {error}") from error
        epochs = with_proofs(epochs, proofs)
        one, other = [ProvenRoot.verify(each, epochs) for each in roots]
        if one.size != other.size or one.root == other.root:
            raise VerificationFailed(
                f"{path} is not a proof of two histories: its checkpoints do not contradict each other"
            )
        return cls.of(one, other)


def compare(root: ProvenRoot, *others: ProvenRoot | None) -> None:
    """Raise TwoHistories if any of `others` has the same size as `root` but a different hash."""
    for other in others:
        if other is not None and other.size == root.size and other.root != root.root:
            raise TwoHistories.of(root, other)


def with_proofs(epochs: Epochs, proofs: tuple[bytes, ...]) -> Epochs:
    """Extend `epochs` with all epoch-change proofs since the original cluster.toml. Raises VerificationFailed."""
    return epochs.including(Provenance(epochs.current.cluster, epochs.configs[0].epoch + len(proofs), proofs))


def signers_of(checkpoint: ProvenCheckpoint) -> str:
    """Describe the replicas that signed a checkpoint, and their members, for use in messages."""
    config = checkpoint.config
    replicas = ", ".join(map(str, checkpoint.signers))
    members = dict.fromkeys([config.replicas[each].member for each in checkpoint.signers])
    return f"replicas {replicas} of epoch {config.epoch} ({', '.join(members)})"
