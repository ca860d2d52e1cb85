"""A restarted replica that asks its peers for its earlier votes."""

from typing import Any

from bft.consensus import effects as fx
from bft.consensus.events import Start
from bft.protocol.messages import (
    GENESIS,
    CheckpointCertificate,
    ReplyStable,
)
from tests.helpers.consensus.stage import Stage

NONCE = 7


class Restarted(Stage):
    """A replica that can restart with all, some or none of its WAL records."""

    def again(self, *, nonce: int = NONCE, records: list[Any] | None = None, amnesiac: bool = False) -> list[Any]:
        if records is None:
            records = self.records
        self.replica = self._new_replica()
        self.replica.recover(records, CheckpointCertificate(()))
        return self.step(Start(nonce, amnesiac))

    @property
    def records(self) -> list[Any]:
        return [e.record for e in self.effects if isinstance(e, fx.Persist)]

    def certificate(self, seq: int) -> CheckpointCertificate:
        votes = [self.checkpoint(replica, seq=seq, root=b"r" * 32) for replica in range(self.n) if replica != self.me]
        return CheckpointCertificate(tuple(votes[: self.replica.quorums.quorum])) if seq else GENESIS

    def answer(
        self, sender: int, *, nonce: int = NONCE, view: int = 0, stable: int = 0, votes: Any = (), changes: Any = ()
    ) -> list[Any]:
        return self.receive(sender, ReplyStable(nonce, view, self.certificate(stable), tuple(votes), tuple(changes)))
