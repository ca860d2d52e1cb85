"""A cluster's configuration, and batches that its replicas have prepared or committed."""

from collections.abc import Sequence

from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig
from bft.common.proofs.epochs import Epochs
from bft.protocol import messages as m
from bft.storage.backup import LaterBatch, PreparedBatch
from tests.helpers.execution.consortium import FOUR, founded
from tests.helpers.execution.retired_keys import KEYS

CONFIG = founded(*FOUR, threshold=3)
EPOCHS = Epochs((CONFIG,))


def signer(replica: int, config: ClusterConfig = CONFIG) -> KeySigner:
    return KeySigner(KEYS[config.replica_keys[replica]], config.domain)


def committed(seq: int, time_ns: int, *, view: int = 0, votes: int = 3, config: ClusterConfig = CONFIG) -> LaterBatch:
    """`time_ns` distinguishes the batches."""
    batch = m.Batch(time_ns, ())
    commits = [signer(i, config).sign(m.Commit(view, seq, batch.digest, i)) for i in range(votes)]
    return LaterBatch(config.epoch, m.CertifiedBatch(batch, tuple(commits)))


def prepared(seq: int, time_ns: int, *, view: int = 0, backups: Sequence[int] = (2, 3), by: int = 0) -> LaterBatch:
    """With `by`, that replica signs all PREPAREs."""
    batch = m.Batch(time_ns, ())
    header = signer(view).sign(m.PrePrepare(view, seq, batch.digest, view))
    prepares = [signer(by or i).sign(m.Prepare(header, i)) for i in backups]
    return LaterBatch(0, PreparedBatch(batch, m.PreparedCertificate(header, tuple(prepares))))
