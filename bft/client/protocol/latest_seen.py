"""Tracks the latest batch that a client knows to be final, in order to detect a cluster that was rolled back.

With at most f faults, f + 1 correct replicas have prepared such a batch and never forget it. A later request is
therefore ordered after the batch, and every quorum of answers to a later read contains one from a state that includes
it. A lagging replica breaks neither rule, and f faulty replicas cannot raise the number.
"""

from bft.protocol.messages import ReplicaId, Seq
from bft.protocol.quorum import Quorums


class LatestSeen:
    """The latest batch known to be final. Its sequence number never decreases, even across epochs."""

    def __init__(self, quorums: Quorums) -> None:
        self.seq: Seq = 0
        self.enter_epoch(quorums)

    def enter_epoch(self, quorums: Quorums) -> None:
        """Switch to the replicas of a new epoch."""
        self._quorums = quorums
        self._reported = [0] * quorums.n

    def on_accepted(self, seq: Seq) -> None:
        """Record that a correct replica has confirmed a result from this batch, or from a state that includes it."""
        self.seq = max(self.seq, seq)

    def on_report(self, replica: ReplicaId, seq: Seq) -> None:
        """Record one replica's claim to have executed this batch."""
        if seq > max(self.seq, self._reported[replica]):
            self._reported[replica] = seq
            self.on_accepted(self._quorums.vouched(self._reported))
