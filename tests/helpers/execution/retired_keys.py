"""A cluster that has replaced a replica, and so has retired a key."""

from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs, make_epoch_proof
from bft.protocol.messages import (
    Checkpoint,
    CheckpointCertificate,
)
from bft.state.system_records import SystemRecord
from tests.helpers.execution.consortium import FOUR, approved, card, key_of
from tests.helpers.execution.restored import NEWEST_POSITION, snapshot_of

STATE = snapshot_of({SystemRecord.WALL_CLOCK.tree_key(): bytes(8)} | NEWEST_POSITION)
KEYS = {key_of(f"r{number}").public.raw: key_of(f"r{number}") for number in range(6)}
REPLACEMENTS = {1: ("south", "r4"), 0: ("north", "r5"), 3: ("west", "r5")}


def certified(config: ClusterConfig, root: bytes, signers: int, seq: int) -> CheckpointCertificate:
    signing = [KeySigner(KEYS[key], config.domain) for key in config.replica_keys[:signers]]
    return CheckpointCertificate(tuple([signer.sign(Checkpoint(seq, root, i)) for i, signer in enumerate(signing)]))


def replaced(epochs: Epochs, replica: int, *, end: int = 128, signers: int = 3) -> Epochs:
    """Return the epochs, extended by one in which the replica has a new key."""
    config = epochs.current
    change = approved(MemberChange(3, 2, card=card(*REPLACEMENTS[replica])).encode(), config.domain, *FOUR)
    state = snapshot_of(
        {SystemRecord.NEXT_EPOCH.tree_key(): end.to_bytes(8) + change.signed_record()} | NEWEST_POSITION
    )
    return epochs.extended((make_epoch_proof(certified(config, state.root, signers, end), state),))
