"""Open a replica's data directory, and create records for its WAL."""

from bft.common.codec import Limits
from bft.common.codec.signer import KeySigner
from bft.common.config.replica import FIRST_START, Durability
from bft.consensus import effects as fx
from bft.protocol import messages as m
from bft.protocol.parameters import Parameters
from bft.state.nodes import name_of
from bft.storage.directory import DataDirectory
from bft.storage.wal_format import Identity
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain

LIMITS = Limits.of(Parameters(n=4))
OURS = Identity("c", 0)
SIGNER = KeySigner(PrivateKey(bytes(31) + b"\1"), Domain("c", 0))
ROOT = bytes(range(32))
TOP = name_of(1, ROOT)


def open_directory(path, durability=Durability.FSYNC):
    return DataDirectory.open(path, path.parent / FIRST_START, OURS, durability, LIMITS)


def stable(seq: int, root: bytes = ROOT) -> m.CheckpointCertificate:
    return m.CheckpointCertificate(tuple(SIGNER.sign(m.Checkpoint(seq, root, i)) for i in range(3)))


def commit(seq: int) -> fx.Committed:
    return fx.Committed((SIGNER.sign(m.Commit(0, seq, ROOT, 0)),))
