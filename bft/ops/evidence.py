"""Collects, saves and verifies proofs that a replica signed conflicting statements, from replicas or from WALs."""

from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from bft.authenticator import Authenticator
from bft.common.codec import Limits
from bft.common.config.replica import load_replica
from bft.common.output_files import write_numbered
from bft.common.proofs.envelope import Provenance
from bft.common.proofs.epochs import Epochs, in_present_epoch, known_epochs, load_epochs
from bft.consensus.evidence import proofs_in
from bft.errors import ConfigurationError, NoQuorum, OtherFormat, VerificationFailed
from bft.ops.directory import ClusterDirectory
from bft.ops.evidence_file import EvidenceFile, ProvenFault
from bft.ops.machines.launcher import replica_environment
from bft.ops.progress import Report, ignore
from bft.ops.status.observation import check_certificate, observe
from bft.protocol.messages import Checkpoint, Evidence, ViewChange
from bft.protocol.quorum import Quorums
from bft.storage.records import decode_records, of_epoch
from bft.storage.wal_format import Identity
from bft.storage.wal_segments import load, read


class VerifiedEvidence(NamedTuple):
    """Verified evidence against a replica, and where it was found."""

    evidence: Evidence
    provenance: Provenance
    held_by: list[int]
    recorded_at: int | None = None  #: the batch in which the cluster recorded the conviction

    def save(self, directory: Path) -> Path:
        """Write the evidence to a file in `directory` and return its path.  Earlier evidence is kept."""
        directory.mkdir(parents=True, exist_ok=True)
        file = directory / f"replica-{self.evidence.accused}.evidence"
        return write_numbered(file, EvidenceFile.of(self.provenance, self.evidence).encode())


def collect(cluster: ClusterDirectory, *, report: Report = ignore) -> list[VerifiedEvidence]:
    """Collect the proofs that the running replicas hold.

    Invalid accusations are passed to `report`.  Raises NoQuorum if too few replicas answer to say that there is none.
    """
    observations = observe(cluster)
    check_certificate(cluster, observations)
    if not any(o.reachable for o in observations):
        raise NoQuorum(
            f"no replica of {cluster.config.cluster} answers ({observations[0].trouble}); if the replicas are "
            f"down, start them with `bft cluster up {quote(str(cluster.directory))}`"
        )
    proofs: dict[int, VerifiedEvidence] = {}
    provenance = load_epochs(cluster.directory).provenance(cluster.config.epoch)
    quorums = Quorums.of(len(cluster.config.replicas))
    # The batch that recorded each conviction, for those on which f+1 replicas agree.
    recorded = dict(quorums.agreed([o.status.convictions.items() for o in observations]))
    for observation in observations:
        if observation.invalid_evidence:
            report(f"replica {observation.id} presented invalid evidence: {observation.invalid_evidence}")
        for evidence in observation.proofs:
            found = VerifiedEvidence(evidence, provenance, [], recorded.get(evidence.accused))
            proofs.setdefault(evidence.accused, found).held_by.append(observation.id)
    answering = sum(o.reachable for o in observations)
    if not proofs and answering < quorums.quorum:
        raise NoQuorum(
            f"only {answering} of {quorums.n} replicas answer, and the others may hold evidence; start them, or "
            "compare their directories with `bft evidence audit`"
        )
    return [proofs[accused] for accused in sorted(proofs)]


def audit_logs(directories: Sequence[Path]) -> list[VerifiedEvidence]:
    """Search the WALs in the replicas' directories for conflicting statements, without modifying any file."""
    loaded = [load_replica(directory, replica_environment()) for directory in directories]
    configs = [in_present_epoch(config) for config in loaded]
    cluster = configs[0].cluster
    if any(config.cluster.domain != cluster.domain for config in configs):
        raise ConfigurationError("these replicas belong to different clusters; pass replicas of one cluster at a time")
    for directory, config in zip(directories, configs, strict=True):
        if config.cluster.replica_keys != cluster.replica_keys:  # invented keys could frame a correct replica
            raise VerificationFailed(
                f"{directories[0]} and {directory} name different keys for the replicas, so one of them is forged; "
                "compare their cluster.toml files with your own"
            )
    limits = Limits.of(cluster.parameters)
    authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits)
    logs = [
        decode_records(load(of_epoch(entries, limits.parameters.begins.seq) or ()), limits, truncated=truncated)
        for truncated, entries in (read(config.data, Identity(cluster.cluster, config.first_id)) for config in configs)
    ]
    proofs = proofs_in(logs, genuine=authenticator.is_genuine)
    provenance = known_epochs(loaded[0]).provenance(cluster.epoch)
    return [VerifiedEvidence(proof, provenance, [config.id for config in configs]) for proof in proofs]


def verify_file(file: Path, epochs: Epochs) -> ProvenFault:
    """Verify the evidence in a file and return the fault that it proves.  Raises VerificationFailed."""
    try:
        return EvidenceFile.load(file).verify(epochs)
    except OtherFormat:
        raise
    except VerificationFailed as error:
        raise VerificationFailed(f"{file} is not valid evidence: {error}") from error


def describe(proof: Evidence) -> dict[str, Any]:
    """Describe the two conflicting statements as a JSON-compatible document."""
    first = proof.first.message
    second = proof.second.message

    def claim(statement: Any, digest: bytes) -> str:
        if isinstance(statement, ViewChange):
            return digest.hex()
        claimed: bytes = statement.root if isinstance(statement, Checkpoint) else statement.digest
        return claimed.hex()

    return {
        "accused": proof.accused,
        "statements": " ".join(dict.fromkeys((type(first).__name__, type(second).__name__))),
        "view": getattr(first, "view", None),
        "seq": getattr(first, "seq", None),
        "first": claim(first, proof.first.digest),
        "second": claim(second, proof.second.digest),
    }
