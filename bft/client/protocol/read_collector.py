"""A client accepts the result of a query that f + 1 replicas give from recent enough states.

A replica answers only after executing every batch that it had prepared.  So any quorum of answers has one from a state
that shows all completed writes.  The newest state of the least advanced quorum is the *floor*, and an answer counts
only from the floor on.  docs/internals/fast-reads.md has the proof.
"""

from collections.abc import Sequence
from typing import Final

from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq
from bft.service.results import SHORT_RESULT_BYTES_MAX, abridge, is_digest

ATTEMPTS_MAX: Final = 4  # of a read on which the replicas do not agree; then the read is ordered
CHEAP_ATTEMPTS: Final = 2  # in later attempts every replica sends large results in full


def sends_in_full(replica: ReplicaId, *, designated: ReplicaId, failed_attempts: int) -> bool:
    """Whether the client asks this replica for large results in full, and not for digests.  TOCS'02 §6.1"""
    return replica == designated or failed_attempts >= CHEAP_ATTEMPTS


class ReadCollector:
    """The answers to some reads, of all attempts.  The replicas got each QUERY after the reads began.

    An answer stays valid when the client asks again, so the client need not wait for a replica that may never answer.
    """

    def __init__(self, quorums: Quorums, reads: int, *, floor: Seq | None = None) -> None:
        """`reads`: how many there are.  `floor`: from other answers that were given after these reads began."""
        self._quorums = quorums
        self._answers: list[tuple[ReplicaId, Seq, dict[int, bytes]]] = []  # by place; digests for large results
        self._lowest: dict[ReplicaId, Seq] = {}  # of each replica's answers
        self._large: dict[bytes, bytes] = {}  # results that came in full, by digest
        self.floor = floor  # never rises, so that asking again does not chase a cluster that keeps writing
        self.undecided = list(range(reads))  # places of the reads, ascending
        self.lacks_result = False  # whether f + 1 replicas agree on a digest whose result has not come

    def add(
        self, sender: ReplicaId, seq: Seq, results: Sequence[bytes], places: Sequence[int]
    ) -> list[tuple[int, bytes]]:
        """Take a replica's results for the first of the reads at `places`; return the reads that are now decided."""
        self._answers.append((sender, seq, dict(zip(places, self._abridged(results), strict=False))))
        self._lowest[sender] = min(seq, self._lowest.get(sender, seq))
        if len(self._lowest) >= self._quorums.quorum:
            floor = sorted(self._lowest.values())[self._quorums.quorum - 1]
            self.floor = floor if self.floor is None else min(self.floor, floor)
        if self.floor is None:
            return []
        return self._decide([(replica, said) for replica, at, said in self._answers if at >= self.floor])

    @property
    def is_disputed(self) -> bool:
        """Whether f + 1 replicas answered a read that is undecided.  Otherwise the answers were only cut short."""
        first = self.undecided[0]
        return len({replica for replica, _, said in self._answers if first in said}) >= self._quorums.weak

    def _abridged(self, results: Sequence[bytes]) -> Sequence[bytes]:
        if max(map(len, results)) <= SHORT_RESULT_BYTES_MAX:
            return results
        abridged = [abridge(result) for result in results]
        self._large.update([pair for pair in zip(abridged, results, strict=True) if pair[0] != pair[1]])
        return abridged

    def _decide(self, recent: list[tuple[ReplicaId, dict[int, bytes]]]) -> list[tuple[int, bytes]]:
        needed = self._quorums.weak
        decided: list[tuple[int, bytes]] = []
        undecided: list[int] = []
        self.lacks_result = False
        for place in self.undecided:
            voters: dict[bytes, set[ReplicaId]] = {}
            for replica, said in recent:
                vote = said.get(place)
                if vote is not None:
                    (agreeing := voters.setdefault(vote, set())).add(replica)
                    if len(agreeing) >= needed:
                        if vote in self._large or not is_digest(vote):
                            decided.append((place, self._large.get(vote, vote)))
                            break
                        self.lacks_result = True
            else:
                undecided.append(place)
        self.undecided = undecided
        return decided
