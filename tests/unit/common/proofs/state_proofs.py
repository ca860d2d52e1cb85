"""A small certified state, and proofs of its keys."""

from bft.common.codec.signer import KeySigner
from bft.common.proofs.state_proof import StateProof
from bft.protocol.messages import Checkpoint, CheckpointCertificate
from bft.protocol.parameters import Parameters
from bft.state.snapshot import Snapshot
from bft.state.tree_keys import application_key, system_key
from tests.helpers.execution.restored import snapshot_of
from tests.unit.client.world import REPLICA_KEYS, cluster_of

CLUSTER = cluster_of(Parameters(n=4))
TIME_NS = 1_700_000_000_000_000_000
CONTENT = {application_key(b"k%d" % number): b"value %d" % number for number in range(40)}
CLOCK = system_key(b"clock")
STATE = snapshot_of(CONTENT | {CLOCK: TIME_NS.to_bytes(8, "big")})


def certificate(*replicas: int, state: Snapshot = STATE, seq: int = 128) -> CheckpointCertificate:
    return CheckpointCertificate(
        tuple(
            KeySigner(REPLICA_KEYS[replica], CLUSTER.domain).sign(Checkpoint(seq, state.root, replica))
            for replica in replicas
        )
    )


def proof_of(key: bytes, *signers: int) -> StateProof:
    return StateProof.of(CLUSTER, certificate(*(signers or (0, 1, 2))), STATE, key)


PROOF = proof_of(b"k7")
