"""The building blocks of a proof about a certified state: signatures on the root, and the path to a state record."""

from typing import Final

from bft.common.codec import Limits, MessageType
from bft.common.codec.wire import blob, fixed
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import FILE_BYTES_MAX, SIGNATURE_BYTES, blobs, flat_items, statement_in
from bft.errors import VerificationFailed
from bft.protocol.messagepack import pack
from bft.protocol.messages import Checkpoint, CheckpointCertificate, Digest, ReplicaId, Seq
from bft.protocol.quorum import Quorums
from bft.state.merkle_proof import PROOF_PARTS_MAX, verify_proof
from bft_crypto.signatures import verify

SignedCheckpoints = tuple[tuple[bytes, bytes], ...]  # payload and signature, ascending by replica

_SIGNERS_MAX: Final = 1 << 12


def signed_checkpoints(certificate: CheckpointCertificate) -> SignedCheckpoints:
    """Convert a checkpoint certificate to the form used in proofs."""
    signed = sorted(certificate.checkpoints, key=lambda each: each.message.replica)
    return tuple([(each.payload, each.signature) for each in signed])


def verify_certificate(
    checkpoints: SignedCheckpoints, config: ClusterConfig
) -> tuple[Seq, Digest, tuple[ReplicaId, ...]]:
    """Check that a quorum of distinct replicas signed a checkpoint, and return its number, root and signers.

    Raises VerificationFailed.
    """
    limits = Limits.of(config.parameters)
    quorum = Quorums.of(limits.n).quorum
    if not quorum <= len(checkpoints) <= limits.n:
        raise VerificationFailed(
            f"{len(checkpoints)} replicas signed the checkpoint, expected between {quorum} and {limits.n}"
        )
    said: set[tuple[Seq, Digest]] = set()
    signers: list[ReplicaId] = []
    for payload, signature in checkpoints:
        checkpoint = statement_in(MessageType.CHECKPOINT, payload, limits, Checkpoint)
        key = config.replica_keys[checkpoint.replica]
        if not verify(key, config.domain, MessageType.CHECKPOINT, payload, signature):
            raise VerificationFailed(f"replica {checkpoint.replica} did not sign the checkpoint attributed to it")
        signers.append(checkpoint.replica)
        said.add((checkpoint.seq, checkpoint.root))
    if signers != sorted(set(signers)):
        raise VerificationFailed("the signers are not distinct replicas in ascending order")
    if len(said) != 1:
        raise VerificationFailed("the replicas signed different checkpoints")
    ((seq, root),) = said
    return seq, root, tuple(signers)


def proven_value(root: Digest, key: bytes, nodes: tuple[bytes, ...]) -> bytes | None:
    """Return the value of `key` in the state with this `root`. Raises VerificationFailed if `nodes` do not prove it."""
    try:
        return verify_proof(root, key, nodes)
    except ValueError as error:
        raise VerificationFailed("the nodes do not lead from the certified root to the key") from error


def encode_checkpoints(checkpoints: SignedCheckpoints) -> bytes:
    """Encode signed checkpoints for use in a proof."""
    return pack(tuple([pack(each) for each in checkpoints]))


def decode_checkpoints(encoded: object) -> SignedCheckpoints:
    """Decode the signed checkpoints of a proof. Raises InvalidMessage."""
    return tuple([_decode_checkpoint(raw) for raw in blobs(encoded, "checkpoints", at_least=0, at_most=_SIGNERS_MAX)])


def decode_nodes(encoded: object) -> tuple[bytes, ...]:
    """Decode the Merkle nodes of a proof. Raises InvalidMessage."""
    return blobs(encoded, "nodes", at_least=0, at_most=PROOF_PARTS_MAX)


def _decode_checkpoint(raw: bytes) -> tuple[bytes, bytes]:
    payload, signature = flat_items(raw, "checkpoint", at_least=2, at_most=2)
    return blob(payload, "checkpoint", FILE_BYTES_MAX), fixed(signature, "signature", SIGNATURE_BYTES)
