"""The epochs of a cluster: how the members, their keys and their replicas change while the cluster runs.

The replicas of an epoch agree on one change and on the checkpoint after which the change counts (docs/consensus.md).
An *epoch-change proof* convinces any verifier that knows the epoch's keys: a quorum of replicas signed the checkpoint,
the state there holds the change, and the threshold of the members signed the change.  So cluster.toml and the proofs
since then lead to the present members.

    proof     [checkpoints, nodes]: as in a state proof (docs/reference/files.md), from the root to the record
    record    u64 sequence number of the checkpoint, then the proposal with its approvals
              (`PendingCommand.signed_record`), whose command is a `bft.proofs.changes.MemberChange`
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from bft.codec import Limits, MessageType
from bft.codec.wire import blob
from bft.config import ClusterConfig, ReplicaConfig, load_cluster, read_file
from bft.config.cluster import FILE_NAME
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.governance.reconfiguration import SEQ
from bft.messagepack import pack
from bft.proofs.certified_state import (
    decode_checkpoints,
    decode_nodes,
    encode_checkpoints,
    proven_value,
    signed_checkpoints,
    verify_certificate,
)
from bft.proofs.changes import approved_change
from bft.proofs.envelope import ProofKind, Provenance, blobs, flat_items, save_whole, statement_in
from bft.protocol.messages import Authenticated, Checkpoint, CheckpointCertificate, ReplicaId, Seq
from bft.state.merkle_proof import prove
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft_crypto.certificates import Certificate, InvalidCertificate

KNOWN_EPOCHS: Final = "cluster.epochs"  # in a replica's data directory
SUFFIX: Final = ".epochs"  # in place of that of cluster.toml
PROOFS_SENT_MAX: Final = 16  # at once; the receiver asks for more
PROOF_BYTES_MAX: Final = 1 << 16
_PROOFS_MAX: Final = 1 << 16
_KIND: Final = ProofKind("a list of epochs", "bft-epochs", b"bft-epochs-v1")
_RECORD: Final = SystemRecord.NEXT_EPOCH.tree_key()


def make_epoch_proof(certificate: CheckpointCertificate, state: Snapshot) -> bytes:
    """The epoch-change proof, from the last checkpoint of the epoch that ends."""
    return pack((encode_checkpoints(signed_checkpoints(certificate)), pack(prove(state, _RECORD))))


def certificate_in(proof: bytes, config: ClusterConfig) -> CheckpointCertificate:
    """The last checkpoint of the epoch in `config`, from a proof that `Epochs.follow` took."""
    limits = Limits.of(config.parameters)
    checkpoints, _ = flat_items(proof, "proof", at_least=2, at_most=2)
    return CheckpointCertificate(
        tuple(
            [
                Authenticated(statement_in(MessageType.CHECKPOINT, payload, limits, Checkpoint), payload, signature)
                for payload, signature in decode_checkpoints(checkpoints)
            ]
        )
    )


@dataclass(frozen=True, slots=True)
class Epochs:
    """All epochs from cluster.toml on; the last is the present epoch, as far as is known here."""

    configs: tuple[ClusterConfig, ...]
    proofs: tuple[bytes, ...] = ()  # each leads from an epoch to the next

    @property
    def current(self) -> ClusterConfig:
        return self.configs[-1]

    def config_at(self, seq: Seq) -> ClusterConfig:
        """The epoch whose replicas order the batch `seq`, and certify the checkpoint `seq`."""
        return next((each for each in reversed(self.configs) if each.parameters.begins.seq < seq), self.configs[0])

    def since(self, epoch: int) -> bytes:
        """The epoch-change proofs for a peer that knows `epoch`; empty if there are none."""
        first = epoch - self.configs[0].epoch
        proofs = self.proofs[first : first + PROOFS_SENT_MAX] if first >= 0 else ()
        return pack(proofs) if proofs else b""

    def follow(self, encoded: bytes) -> Self:
        """Go on from the present epoch along proofs that a peer's `since` gave.  Raises InvalidMessage."""
        try:
            return self.extended(blobs(encoded, "proofs", at_least=1, at_most=PROOFS_SENT_MAX))
        except InvalidMessage as error:
            raise InvalidMessage(f"no proofs to another epoch: {error}") from error
        except VerificationFailed as error:
            raise InvalidMessage(str(error)) from error

    def extended(self, proofs: Sequence[bytes]) -> Self:
        """Advance along `proofs`.  Raises VerificationFailed."""
        configs = list(self.configs)
        for proof in proofs:
            configs.append(_next(configs[-1], proof))
        return type(self)(tuple(configs), (*self.proofs, *proofs))

    def provenance(self, epoch: int) -> Provenance:
        """The provenance of a file that was signed in a known epoch, with which cluster.toml verifies the file."""
        return Provenance(self.current.cluster, epoch, self.proofs[: epoch - self.configs[0].epoch])

    def including(self, provenance: Provenance) -> Self:
        """These epochs, and the later epochs that a file proves.  Raises VerificationFailed.

        The known epochs count: a file that proves another change than a known one is refused.  Two proofs of the same
        change may differ, because any quorum's signatures will do.
        """
        epochs = self
        first = provenance.epoch - len(provenance.proofs) - self.configs[0].epoch
        for place, proof in enumerate(provenance.proofs, first):
            if place == len(epochs.proofs):
                epochs = epochs.extended((proof,))
            elif 0 <= place < len(epochs.proofs) and proof != epochs.proofs[place]:
                before = type(self)(epochs.configs[: place + 1], epochs.proofs[:place])
                claimed = before.extended((proof,)).current
                if claimed != epochs.configs[place + 1]:
                    raise VerificationFailed(
                        f"the file's epoch {claimed.epoch} conflicts with the known epoch {claimed.epoch}"
                    )
        return epochs

    def validate_seq(self, config: ClusterConfig, seq: Seq, *, is_checkpoint: bool) -> None:
        """Raises VerificationFailed if no correct replica of the epoch in `config` signs for this sequence number.

        A result may be older than the epoch, because the replicas answer a retransmission from the reply cache.
        """
        begins = {known.epoch: known.parameters.begins.seq for known in self.configs}
        if seq > (end := begins.get(config.epoch + 1, seq)):
            raise VerificationFailed(f"keys of epoch {config.epoch} signed for {seq}, but that epoch ended at {end}")
        if is_checkpoint and seq < (first := begins[config.epoch]):
            raise VerificationFailed(f"keys of epoch {config.epoch} signed for {seq}, but that epoch began at {first}")

    def retired(self, config: ClusterConfig, signers: Iterable[ReplicaId]) -> tuple[ReplicaId, ...]:
        """The signers of the epoch in `config` whose keys were replaced or removed since, and so may have leaked."""
        return tuple([signer for signer in signers if config.replica_keys[signer] not in self.current.replica_keys])

    # --- on disk

    @classmethod
    def load(cls, config: ClusterConfig, store: Path) -> Self:
        """Advance from `config` along the proofs in the file `store`, if the file exists.

        Raises VerificationFailed, or OSError if the file cannot be read.
        """
        first = cls((config,))
        try:
            proofs = blobs(_KIND.unwrap(_KIND.read(store), store), "proofs", at_least=0, at_most=_PROOFS_MAX)
        except FileNotFoundError:
            return first
        except InvalidMessage as error:
            raise VerificationFailed(f"{store}: {error}") from error
        return first.extended(proofs)

    def had_earlier(self, replica_key: bytes) -> bool:
        """Whether the replica was part of an epoch before the current one."""
        return any(replica_key in config.replica_keys for config in self.configs[:-1])

    def save(self, store: Path) -> None:
        """Write the proofs to a file, whole and durable or not at all.  Raises OSError."""
        save_whole(store, self.encode())

    def encode(self) -> bytes:
        """The file that `load` reads."""
        return _KIND.wrap(pack(self.proofs))


def load_epochs(path: Path) -> Epochs:
    """The epochs of the cluster described by the file `path`, or by cluster.toml in the directory `path`.

    Raises ConfigurationError or EnvironmentFailure.
    """
    return _known(load_cluster(path), store_beside(path))


def known_epochs(config: ReplicaConfig) -> Epochs:
    """The epochs that a replica knows, from the epoch in the replica's cluster.toml on.

    Raises ConfigurationError or EnvironmentFailure.
    """
    return _known(config.cluster, config.data / KNOWN_EPOCHS)


def in_present_epoch(config: ReplicaConfig) -> ReplicaConfig:
    """The replica's configuration in the latest known epoch.  Raises as `known_epochs`."""
    try:
        key = Certificate.from_pem(read_file(config.certificate)).public_key
    except InvalidCertificate as error:
        raise ConfigurationError(f"{config.certificate}: {error}") from error
    return config.in_epoch(known_epochs(config).current, key.raw)


def _known(config: ClusterConfig, store: Path) -> Epochs:
    try:
        return Epochs.load(config, store)
    except OtherFormat as error:
        raise ConfigurationError(str(error)) from error
    except VerificationFailed as error:
        raise ConfigurationError(f"{error}: remove {store}, and the present replicas are found again") from error
    except OSError as error:
        raise EnvironmentFailure.of_file(store, error) from error


def keys_of(
    what: str, provenance: Provenance, cluster: ClusterConfig | Epochs | str | Path
) -> tuple[ClusterConfig, Epochs]:
    """Return the epoch whose keys verify a file, and all epochs that the verifier knows or the file proves.

    `what` names the file for people; `cluster` may be a cluster.toml or a directory.  Raises VerificationFailed if the
    file names another cluster or an unproven epoch, ConfigurationError or EnvironmentFailure about `cluster`.
    """
    if isinstance(cluster, ClusterConfig):
        cluster = Epochs((cluster,))
    epochs = cluster if isinstance(cluster, Epochs) else load_epochs(Path(cluster))
    if provenance.cluster == epochs.current.cluster:
        epochs = epochs.including(provenance)
        for config in epochs.configs:
            if config.epoch == provenance.epoch:
                return config, epochs
    config = epochs.current
    raise VerificationFailed(
        f"{what} of cluster {provenance.cluster!r} in epoch {provenance.epoch}, "
        f"not of {config.cluster!r} in epoch {config.epoch}"
    )


def store_beside(path: Path) -> Path:
    """Where the proofs are that belong to the cluster.toml at `path`, or in the directory `path`."""
    return (path / FILE_NAME if path.is_dir() else path).with_suffix(SUFFIX)


def _next(config: ClusterConfig, proof: bytes) -> ClusterConfig:
    """The epoch to which the proof leads from `config`.  Raises VerificationFailed."""
    try:
        checkpoints, nodes = flat_items(blob(proof, "proof", PROOF_BYTES_MAX), "proof", at_least=2, at_most=2)
        seq, root, _ = verify_certificate(decode_checkpoints(checkpoints), config)
        record = proven_value(root, _RECORD, decode_nodes(nodes))
        if record is None or record[: SEQ.size] != SEQ.pack(seq):
            raise VerificationFailed(f"epoch {config.epoch} goes on after checkpoint {seq}")
        return approved_change(record[SEQ.size :], config).apply(config, seq=seq, root=root)
    except InvalidMessage as error:
        raise VerificationFailed(f"no proof from epoch {config.epoch} to the next: {error}") from error
