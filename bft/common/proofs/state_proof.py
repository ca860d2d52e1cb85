"""State proofs, which show that a key had a given value, or no value, at a stable checkpoint.

A state proof contains the checkpoint's certificate and two Merkle proofs under its root
(`bft.state.merkle_proof`): one for the key, and one for the agreed time, which determines the value's age. If
the value refers to another of the service's records, as an entry with a long value does, a third proof covers that
record. The format is specified in docs/reference/files.md.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from bft.common.codec.wire import blob
from bft.common.config import ClusterConfig
from bft.common.proofs.certified_state import (
    SignedCheckpoints,
    decode_checkpoints,
    decode_nodes,
    encode_checkpoints,
    proven_value,
    signed_checkpoints,
    verify_certificate,
)
from bft.common.proofs.envelope import FILE_BYTES_MAX, ProofFile, ProofKind, Provenance, flat_items
from bft.common.proofs.epochs import Epochs, keys_of
from bft.errors import InvalidMessage, VerificationFailed
from bft.protocol.messagepack import pack
from bft.protocol.messages import CheckpointCertificate, ReplicaId, Seq
from bft.state.merkle_proof import ProvableState
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key

_TIME_BYTES: Final = 8
_CLOCK: Final = SystemRecord.WALL_CLOCK.tree_key()  # the time of the last batch
_KIND: Final = ProofKind("a proof", "bft-proof", b"bft-proof-v1")


@dataclass(frozen=True, slots=True)
class ProvenState:
    """The facts proven by a state proof, as returned by `StateProof.verify`."""

    cluster: str
    fingerprint: str  #: The fingerprint of the cluster.toml that the file was verified against.
    epoch: int
    key: bytes  #: The key under which the service stores the value.
    value: bytes | None  #: The stored value, or None if nothing was stored.
    seq: Seq  #: The sequence number of the stable checkpoint.
    time_ns: int  #: The time of the checkpoint's last batch on the primary's wall clock, in nanoseconds since 1970.
    signers: tuple[ReplicaId, ...]  #: The quorum of replicas that signed, in ascending order.
    members: tuple[str, ...]  #: The member that runs each of the signers.
    retired: tuple[ReplicaId, ...]  #: The signers whose keys are known to have been replaced or removed since.
    #: The key and value of the stored record that, according to the replica, the value refers to.
    referred: tuple[bytes, bytes] | None = None

    def __str__(self) -> str:
        held = "nothing" if self.value is None else repr(self.value)
        signers = ", ".join(map(str, self.signers))
        return f"{self.cluster}: {self.key!r} held {held} at checkpoint {self.seq}, signed by replicas {signers}"


@dataclass(frozen=True, slots=True)
class StateProof(ProofFile):
    """A proof of a stored value, which can be verified offline. Do not trust any field until `verify` has succeeded."""

    _kind = _KIND

    provenance: Provenance
    key: bytes
    checkpoints: SignedCheckpoints
    nodes: tuple[bytes, ...]  #: The Merkle nodes that prove the key's value, or its absence.
    clock: tuple[bytes, ...]  #: The Merkle nodes that prove the agreed time.
    referred_key: bytes = b""  #: The key of the stored record that the value refers to, or empty if there is none.
    referred_nodes: tuple[bytes, ...] = ()

    @classmethod
    def of(
        cls,
        config: ClusterConfig,
        certificate: CheckpointCertificate,
        state: ProvableState,
        key: bytes,
        refers_to: Callable[[bytes, bytes], bytes | None] = lambda *_: None,
    ) -> Self:
        """Create a proof on a replica. It has no epoch-change proofs, because the client adds those itself.

        `state` is the state at the certified checkpoint, and `refers_to` is the service's method of that name.
        """
        value = state.get(application_key(key))
        referred = b"" if value is None else refers_to(key, value) or b""
        return cls(
            provenance=Provenance(config.cluster, config.epoch),
            key=key,
            checkpoints=signed_checkpoints(certificate),
            nodes=state.prove(application_key(key)),
            clock=state.prove(_CLOCK),
            referred_key=referred,
            referred_nodes=state.prove(application_key(referred)) if referred else (),
        )

    # --- from and to bytes

    @classmethod
    def _decode_content(cls, content: bytes) -> Self:
        fields = flat_items(content, "content", at_least=7, at_most=9)
        cluster, epoch, proofs, key, checkpoints, nodes, clock, *referred = fields
        if referred and (len(referred) != 2 or not referred[0]):
            raise InvalidMessage("the referred record is missing its key or its proof")
        return cls(
            provenance=Provenance.decode(cluster, epoch, proofs),
            key=blob(key, "key", FILE_BYTES_MAX),
            checkpoints=decode_checkpoints(checkpoints),
            nodes=decode_nodes(nodes),
            clock=decode_nodes(clock),
            referred_key=blob(referred[0], "referred key", FILE_BYTES_MAX) if referred else b"",
            referred_nodes=decode_nodes(referred[1]) if referred else (),
        )

    def _fields(self) -> tuple[object, ...]:
        checkpoints = encode_checkpoints(self.checkpoints)
        referred = (self.referred_key, pack(self.referred_nodes)) if self.referred_key else ()
        return *self.provenance.fields(), self.key, checkpoints, pack(self.nodes), pack(self.clock), *referred

    # --- proof

    def verify(self, cluster: ClusterConfig | Epochs | str | Path) -> ProvenState:
        """Verify the proof against the public keys of ``cluster``, and return the facts that it proves.

        ``cluster`` can be a configuration object, or the path of a cluster.toml or its directory. Raises
        VerificationFailed if the proof is invalid, and ConfigurationError or EnvironmentFailure if ``cluster`` cannot
        be loaded.
        """
        config, epochs = keys_of("a proof", self.provenance, cluster)
        seq, root, signers = verify_certificate(self.checkpoints, config)
        epochs.validate_seq(config, seq, is_checkpoint=True)
        value = proven_value(root, application_key(self.key), self.nodes)
        time = proven_value(root, _CLOCK, self.clock)
        if time is None or len(time) != _TIME_BYTES:
            raise VerificationFailed("the certified state has no agreed time")
        return ProvenState(
            cluster=config.cluster,
            fingerprint=config.fingerprint,
            epoch=config.epoch,
            key=self.key,
            value=value,
            seq=seq,
            time_ns=int.from_bytes(time),
            signers=signers,
            members=tuple([config.replicas[signer].member for signer in signers]),
            retired=epochs.retired(config, signers),
            referred=self._referred(root),
        )

    def _referred(self, root: bytes) -> tuple[bytes, bytes] | None:
        if not self.referred_key:
            return None
        value = proven_value(root, application_key(self.referred_key), self.referred_nodes)
        if value is None:
            raise VerificationFailed("the certified state does not contain the referred record")
        return self.referred_key, value
