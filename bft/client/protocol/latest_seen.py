"""The latest batch that a client knows to have its final place, by which it notices a cluster that was rolled back.

With at most f faults, f + 1 correct replicas have prepared such a batch and never forget it.  So a later request is
ordered after the batch, and every quorum of answers to a later read has one from a state that includes it.  A lagging
replica breaks neither rule, and f liars cannot raise the number.
"""

from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq


class LatestSeen:
    """Never decreases, also across epochs."""

    def __init__(self, quorums: Quorums) -> None:
        self.seq: Seq = 0
        self.enter_epoch(quorums)

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with the replicas of a new epoch."""
        self._f = quorums.f
        self._reported = [0] * quorums.n

    def on_accepted(self, seq: Seq) -> None:
        """At least one correct replica vouches for a result of this batch, or of a state that includes it."""
        self.seq = max(self.seq, seq)

    def on_report(self, replica: ReplicaId, seq: Seq) -> None:
        """One replica says that it has executed this batch."""
        if seq > max(self.seq, self._reported[replica]):
            self._reported[replica] = seq
            self.on_accepted(sorted(self._reported, reverse=True)[self._f])
