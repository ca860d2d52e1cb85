"""Evidence files: two conflicting statements by one replica, and the epoch-change proofs that lead to its key.

The format is specified in docs/reference/files.md.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from bft.authenticator import Authenticator
from bft.common.codec import Limits, MessageType, encode_body
from bft.common.codec.wire import blob
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import FILE_BYTES_MAX, ProofFile, ProofKind, Provenance, flat_items
from bft.common.proofs.epochs import Epochs, keys_of
from bft.consensus.evidence import proves
from bft.errors import InvalidMessage, VerificationFailed
from bft.protocol.messages import Evidence, ReplicaId
from bft.protocol.quorum import Quorums

_KIND: Final = ProofKind("evidence", "bft-evidence", b"bft-evidence-file-v1")


@dataclass(frozen=True, slots=True)
class ProvenFault:
    """The facts proven by an evidence file, as returned by `EvidenceFile.verify`."""

    cluster: str
    fingerprint: str  # identifies the cluster.toml that the file was verified against
    epoch: int
    evidence: Evidence
    member: str  # the member that runs the accused replica
    retired: tuple[ReplicaId, ...]  # contains the accused if its key is known to have been replaced or removed since


@dataclass(frozen=True, slots=True)
class EvidenceFile(ProofFile):
    """An accusation that can be verified offline. Do not trust any field until `verify` has succeeded."""

    _kind = _KIND

    provenance: Provenance
    body: bytes  # the body of an EVIDENCE frame

    @classmethod
    def of(cls, provenance: Provenance, evidence: Evidence) -> Self:
        """Create the file for evidence that was signed in the epoch of `provenance`."""
        return cls(provenance, encode_body(evidence)[1])

    @classmethod
    def _decode_content(cls, content: bytes) -> Self:
        *provenance, body = flat_items(content, "content", at_least=4, at_most=4)
        return cls(Provenance.decode(*provenance), blob(body, "statements", FILE_BYTES_MAX))

    def _fields(self) -> tuple[object, ...]:
        return *self.provenance.fields(), self.body

    def verify(self, cluster: ClusterConfig | Epochs | str | Path) -> ProvenFault:
        """Verify the evidence against the public keys of ``cluster``, and return the fault that it proves.

        ``cluster`` can be a configuration object, or the path of a cluster.toml or its directory. Raises
        VerificationFailed if the evidence is invalid, and ConfigurationError or EnvironmentFailure if ``cluster``
        cannot be loaded.
        """
        config, epochs = keys_of("evidence", self.provenance, cluster)
        evidence = open_evidence(self.body, config)
        member = config.replicas[evidence.accused].member
        retired = epochs.retired(config, [evidence.accused])
        return ProvenFault(config.cluster, config.fingerprint, config.epoch, evidence, member, retired)


def open_evidence(body: bytes, config: ClusterConfig) -> Evidence:
    """Decode the evidence in a frame body, checking that it proves the accused faulty. Raises VerificationFailed."""
    authenticator = Authenticator(config.domain, config.replica_keys, Limits.of(config.parameters))
    try:
        proof: Any = authenticator.open_peer(0, MessageType.EVIDENCE, body)
    except InvalidMessage as error:
        raise VerificationFailed(str(error)) from error
    # The authenticator rejects such evidence too. The check is repeated here because a verdict depends on it.
    if not proves(proof, Quorums.of(config.parameters.n), config.parameters):
        raise VerificationFailed("the two statements do not contradict each other")
    opened: Evidence = proof
    return opened
