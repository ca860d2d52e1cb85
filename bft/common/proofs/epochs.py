"""The epochs of a cluster, which record how its members, keys and replicas change while it is running.

The replicas of an epoch agree on one change, and on the checkpoint after which it takes effect (docs/consensus.md).
An *epoch-change proof* convinces anyone who knows the epoch's keys that a quorum of replicas signed the checkpoint,
that the state at that checkpoint contains the change, and that enough members signed the change. The current members
can therefore be derived from cluster.toml and the proofs since then.

    proof     [checkpoints, nodes]: as in a state proof (docs/reference/files.md), from the root to the record
    record    u64 sequence number of the checkpoint, then the proposal with its approvals
              (`PendingCommand.signed_record`), whose command is a `bft.common.proofs.changes.MemberChange`
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from msgspec import Struct

from bft.common.codec import Limits, MessageType
from bft.common.codec.wire import blob
from bft.common.config import ClusterConfig, load_cluster
from bft.common.config.cluster import FILE_NAME
from bft.common.proofs.certified_state import (
    decode_checkpoints,
    decode_nodes,
    encode_checkpoints,
    proven_value,
    signed_checkpoints,
    verify_certificate,
)
from bft.common.proofs.changes import approved_change
from bft.common.proofs.envelope import ProofKind, Provenance, blobs, flat_items, statement_in
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.protocol.messagepack import pack
from bft.protocol.messages import Authenticated, Checkpoint, CheckpointCertificate, ReplicaId, Seq
from bft.state.merkle_proof import ProvableState
from bft.state.system_records import SEQ, SystemRecord
from bft_crypto import files

if TYPE_CHECKING:
    from bft.common.config.replica import ReplicaConfig

KNOWN_EPOCHS: Final = "cluster.epochs"  # in a replica's data directory
SUFFIX: Final = ".epochs"  # replaces the suffix of cluster.toml
PROOFS_SENT_MAX: Final = 16  # per message; the receiver asks for more
PROOF_BYTES_MAX: Final = 1 << 16
_PROOFS_MAX: Final = 1 << 16
_KIND: Final = ProofKind("a list of epochs", "bft-epochs", b"bft-epochs-v1")
_RECORD: Final = SystemRecord.NEXT_EPOCH.tree_key()


def make_epoch_proof(certificate: CheckpointCertificate, state: ProvableState) -> bytes:
    """Create an epoch-change proof from the last checkpoint of the epoch that is ending."""
    return pack((encode_checkpoints(signed_checkpoints(certificate)), pack(state.prove(_RECORD))))


def certificate_in(proof: bytes, config: ClusterConfig) -> CheckpointCertificate:
    """Extract the last checkpoint of the epoch in `config` from a proof that `Epochs.follow` has accepted."""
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


class Epochs(Struct, frozen=True):
    """All known epochs, starting with the one in cluster.toml. The last is the current epoch, as far as we know."""

    configs: tuple[ClusterConfig, ...]
    proofs: tuple[bytes, ...] = ()  # each leads from an epoch to the next

    @property
    def current(self) -> ClusterConfig:
        return self.configs[-1]

    def config_at(self, seq: Seq) -> ClusterConfig:
        """Return the epoch whose replicas order batch `seq` and certify checkpoint `seq`."""
        return next((each for each in reversed(self.configs) if each.parameters.begins.seq < seq), self.configs[0])

    def since(self, epoch: int) -> bytes:
        """Return the encoded epoch-change proofs for a peer that knows `epoch`, or b"" if there are none."""
        first = epoch - self.configs[0].epoch
        proofs = self.proofs[first : first + PROOFS_SENT_MAX] if first >= 0 else ()
        return pack(proofs) if proofs else b""

    def follow(self, encoded: bytes) -> Self:
        """Return these epochs extended by the proofs that a peer's `since` returned. Raises InvalidMessage."""
        try:
            return self.extended(blobs(encoded, "proofs", at_least=1, at_most=PROOFS_SENT_MAX))
        except InvalidMessage as error:
            raise InvalidMessage(f"malformed epoch-change proofs: {error}") from error
        except VerificationFailed as error:
            raise InvalidMessage(str(error)) from error

    def extended(self, proofs: Sequence[bytes]) -> Self:
        """Return these epochs extended by `proofs`. Raises VerificationFailed."""
        configs = list(self.configs)
        for proof in proofs:
            configs.append(_next(configs[-1], proof))
        return type(self)(tuple(configs), (*self.proofs, *proofs))

    def provenance(self, epoch: int) -> Provenance:
        """Return the provenance for a file signed in a known epoch, so that it can be verified with cluster.toml."""
        return Provenance(self.current.cluster, epoch, self.proofs[: epoch - self.configs[0].epoch])

    def including(self, provenance: Provenance) -> Self:
        """Return these epochs extended by any later ones that a file proves. Raises VerificationFailed.

        Known epochs take precedence: a file is rejected if it proves a change that differs from a known one. Two proofs
        of the same change need not be identical, because the signatures of any quorum are sufficient.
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
        """Raise VerificationFailed if no correct replica of the epoch in `config` would sign this sequence number.

        A result may be older than the epoch, because the replicas answer a retransmission from the reply cache.
        """
        begins = {known.epoch: known.parameters.begins.seq for known in self.configs}
        end = begins.get(config.epoch + 1, seq)
        if seq > end:
            raise VerificationFailed(
                f"keys of epoch {config.epoch} signed sequence number {seq}, but that epoch ended at {end}"
            )
        if is_checkpoint:
            first = begins[config.epoch]
            if seq < first:
                raise VerificationFailed(
                    f"keys of epoch {config.epoch} signed sequence number {seq}, but that epoch began at {first}"
                )

    def retired(self, config: ClusterConfig, signers: Iterable[ReplicaId]) -> tuple[ReplicaId, ...]:
        """Return the signers from the epoch in `config` whose keys have since been retired, and so may have leaked."""
        return tuple([signer for signer in signers if config.replica_keys[signer] not in self.current.replica_keys])

    # --- on disk

    @classmethod
    def load(cls, config: ClusterConfig, store: Path) -> Self:
        """Load the epochs that start at `config` and continue with the proofs in the file `store`, if it exists.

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
        """Return whether the replica belonged to any epoch before the current one."""
        return any(replica_key in config.replica_keys for config in self.configs[:-1])

    def save(self, store: Path) -> None:
        """Write the proofs to a file atomically and durably. Raises OSError."""
        files.replace(store, self.encode(), mode=None)

    def encode(self) -> bytes:
        """Return the contents of the file that `load` reads."""
        return _KIND.wrap(pack(self.proofs))


def load_epochs(path: Path) -> Epochs:
    """Load the epochs of the cluster at `path`, which is a cluster.toml file or a directory containing one.

    Raises ConfigurationError or EnvironmentFailure.
    """
    return _known(load_cluster(path), store_beside(path))


def known_epochs(config: ReplicaConfig) -> Epochs:
    """Load the epochs known to a replica, starting with the one in its cluster.toml.

    Raises ConfigurationError or EnvironmentFailure.
    """
    return _known(config.cluster, config.data / KNOWN_EPOCHS)


def in_present_epoch(config: ReplicaConfig) -> ReplicaConfig:
    """Return the replica's configuration in the latest known epoch. Raises ConfigurationError or EnvironmentFailure."""
    key = config.read_public_key()
    return config.in_epoch(known_epochs(config).current, key)


def _known(config: ClusterConfig, store: Path) -> Epochs:
    try:
        return Epochs.load(config, store)
    except OtherFormat as error:
        raise ConfigurationError(str(error)) from error
    except VerificationFailed as error:
        raise ConfigurationError(
            f"{error}: remove {store}, and the current replicas will be rediscovered automatically"
        ) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(store, error) from error


def keys_of(
    what: str, provenance: Provenance, cluster: ClusterConfig | Epochs | str | Path
) -> tuple[ClusterConfig, Epochs]:
    """Return the epoch whose keys verify a file, along with all epochs that the verifier knows or the file proves.

    `what` describes the file in error messages. `cluster` may be the path of a cluster.toml or of its directory. Raises
    VerificationFailed if the file is from a different cluster or an unproven epoch, and ConfigurationError or
    EnvironmentFailure if `cluster` cannot be loaded.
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
        f"the file is {what} of cluster {provenance.cluster!r} in epoch {provenance.epoch}, "
        f"but the known cluster is {config.cluster!r} in epoch {config.epoch}"
    )


def store_beside(path: Path) -> Path:
    """Return the path of the epoch-change proofs for the cluster.toml at `path`, or in the directory `path`."""
    cluster_file = path / FILE_NAME if path.is_dir() else path
    return cluster_file.with_suffix(SUFFIX)


def _next(config: ClusterConfig, proof: bytes) -> ClusterConfig:
    """Verify a proof and return the epoch that follows `config`. Raises VerificationFailed."""
    try:
        checkpoints, nodes = flat_items(blob(proof, "proof", PROOF_BYTES_MAX), "proof", at_least=2, at_most=2)
        seq, root, _ = verify_certificate(decode_checkpoints(checkpoints), config)
        record = proven_value(root, _RECORD, decode_nodes(nodes))
        if record is None or record[: SEQ.size] != SEQ.pack(seq):
            raise VerificationFailed(f"epoch {config.epoch} does not end at checkpoint {seq}")
        return approved_change(record[SEQ.size :], config).apply(config, seq=seq, root=root)
    except InvalidMessage as error:
        raise VerificationFailed(f"invalid proof from epoch {config.epoch} to the next: {error}") from error
