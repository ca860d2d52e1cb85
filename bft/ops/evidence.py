"""Collects, saves and verifies proofs that a replica signed conflicting statements, from replicas or from WALs.

A file of evidence is the EVIDENCE frame of docs/protocol.md, byte for byte.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from bft.codec import FrameSplitter, Limits, MessageType, encode_frame
from bft.codec.auth import Authenticator
from bft.config import ClusterConfig, load_replica
from bft.core.evidence import proofs_in
from bft.core.quorum import Quorums
from bft.errors import ConfigurationError, InvalidMessage, NoQuorum, VerificationFailed
from bft.ops.accusations import open_evidence
from bft.ops.directory import ClusterDirectory
from bft.ops.launcher import replica_environment
from bft.ops.observation import Observation, check_certificate, observe
from bft.ops.progress import Report, ignore
from bft.proofs.epochs import Epochs, in_present_epoch
from bft.protocol.messages import Checkpoint, Evidence, ViewChange
from bft.storage.records import decode_records, of_epoch
from bft.storage.wal_format import Identity
from bft.storage.wal_segments import read


class VerifiedEvidence(NamedTuple):
    """Verified evidence against a replica, and where the evidence was found."""

    evidence: Evidence
    held_by: list[int]
    recorded_at: int | None = None  # the batch that put the replica's guilt on record

    def save(self, directory: Path) -> Path:
        """Write the evidence to a file in `directory`, and return the file."""
        directory.mkdir(parents=True, exist_ok=True)
        file = directory / f"replica-{self.evidence.accused}.evidence"
        file.write_bytes(encode_frame(self.evidence))
        return file


def collect(cluster: ClusterDirectory, *, report: Report = ignore) -> list[VerifiedEvidence]:
    """The proofs that the running replicas hold; accusations that prove nothing go to `report`.  Raises NoQuorum."""
    observations = observe(cluster)
    check_certificate(cluster, observations)
    if not any(o.reachable for o in observations):
        raise NoQuorum(
            f"no replica of {cluster.config.cluster} answers: start them with "
            f"`bft cluster up {quote(str(cluster.directory))}`"
        )
    proofs: dict[int, VerifiedEvidence] = {}
    recorded = _recorded(observations, weak=Quorums.of(len(cluster.config.replicas)).weak)
    for observation in observations:
        if observation.invalid_evidence:
            report(f"replica {observation.id} shows evidence that proves nothing: {observation.invalid_evidence}")
        for evidence in observation.proofs:
            proof = proofs.setdefault(evidence.accused, VerifiedEvidence(evidence, [], recorded.get(evidence.accused)))
            proof.held_by.append(observation.id)
    return [proofs[accused] for accused in sorted(proofs)]


def audit_logs(directories: Sequence[Path]) -> list[VerifiedEvidence]:
    """The contradictions in the WALs in the replicas' directories; no file is changed."""
    configs = [in_present_epoch(load_replica(directory, replica_environment())) for directory in directories]
    cluster = configs[0].cluster
    if any(config.cluster.domain != cluster.domain for config in configs):
        raise ConfigurationError("these replicas belong to different clusters: audit one cluster at a time")
    limits = Limits.of(cluster.parameters)
    authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits)
    logs = [
        decode_records(of_epoch(entries, limits.parameters.begins.seq) or (), limits, truncated=truncated)
        for truncated, entries in (read(config.data, Identity(cluster.cluster, config.id)) for config in configs)
    ]
    proofs = proofs_in(logs, genuine=authenticator.is_genuine)
    return [VerifiedEvidence(proof, [config.id for config in configs]) for proof in proofs]


def verify_file(file: Path, epochs: Epochs) -> Evidence:
    """The evidence in a file, if valid in any of the epochs. Raises VerificationFailed."""
    try:
        return epochs.find(lambda config: open_evidence(_frame_body(file.read_bytes(), config), config))
    except VerificationFailed as error:
        raise VerificationFailed(f"{file} proves nothing: {error}") from error


def describe(proof: Evidence) -> dict[str, Any]:
    """The two statements as JSON."""
    first, second = proof.first.message, proof.second.message

    def claim(statement: Any, digest: bytes) -> str:
        if isinstance(statement, ViewChange):
            return digest.hex()
        return (statement.root if isinstance(statement, Checkpoint) else statement.digest).hex()

    return {
        "accused": proof.accused,
        "statements": " ".join(dict.fromkeys((type(first).__name__, type(second).__name__))),
        "view": getattr(first, "view", None),
        "seq": getattr(first, "seq", None),
        "first": claim(first, proof.first.digest),
        "second": claim(second, proof.second.digest),
    }


def _recorded(observations: Sequence[Observation], *, weak: int) -> dict[int, int]:
    """The batch that recorded each conviction, where f+1 replicas agree."""
    told = Counter(pair for o in observations for pair in (o.get("convictions") or {}).items())
    return {accused: seq for (accused, seq), replicas in told.items() if replicas >= weak}


def _frame_body(frame: bytes, config: ClusterConfig) -> bytes:
    splitter = FrameSplitter(Limits.of(config.parameters).peer)
    try:
        frames = splitter.feed(frame)
    except InvalidMessage as error:
        raise VerificationFailed(f"not a frame: {error}") from error
    if len(frames) != 1 or splitter.buffered or frames[0][0] != MessageType.EVIDENCE:
        raise VerificationFailed("not one whole EVIDENCE frame")
    return frames[0][1]
