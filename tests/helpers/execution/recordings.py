"""Execute batches as replicas do, and keep what a backup needs."""

from bft.protocol import messages as m
from bft.storage.backup import LaterBatch
from tests.helpers.execution.certified_batches import signer
from tests.helpers.execution.checkpoints import blocks_at
from tests.helpers.execution.consortium import GovernedCluster
from tests.helpers.execution.retired_keys import certified


class Recording(GovernedCluster):
    """Takes checkpoints as a replica does, and keeps them and the certified batches."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.batches: list[LaterBatch] = []
        self.checkpoints: dict[int, tuple[m.CheckpointCertificate, list[bytes]]] = {}

    def execute(self, *requests, evidence=()):
        executed, seq, config = super().execute(*requests, evidence=evidence), self.executor.last_executed, self.config
        batch = m.Batch(self.now_ns, requests, evidence, self.now_ns)
        commits = [signer(i, config).sign(m.Commit(0, seq, batch.digest, i)) for i in range(3)]
        self.batches.append(LaterBatch(config.epoch, m.CertifiedBatch(batch, tuple(commits))))
        if seq % config.parameters.checkpoint_interval == 0:
            self.checkpoints[seq] = certified(config, self.executor.checkpoint(), 3, seq), blocks_at(self.state, seq)
        return executed

    def until_checkpoint(self) -> int:
        while self.executor.last_executed not in self.checkpoints:
            self.execute()
        return self.executor.last_executed
