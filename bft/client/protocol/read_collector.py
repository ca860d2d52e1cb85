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
CHEAP_ATTEMPTS: Final = 2  # later attempts wait for every replica, and every replica sends large results in full


def sends_in_full(replica: ReplicaId, *, designated: ReplicaId, failed_attempts: int) -> bool:
    """Whether the client asks this replica for large results in full, and not for digests.  TOCS'02 §6.1"""
    return replica == designated or failed_attempts >= CHEAP_ATTEMPTS


class ReadCollector:
    """The answers to one QUERY, the first of each replica.  The replicas got the QUERY after its reads began."""

    def __init__(self, quorums: Quorums, reads: int, *, floor: Seq | None = None) -> None:
        """`reads`: how many operations the QUERY has.  `floor`: of an earlier attempt of the same reads."""
        self._quorums = quorums
        self._answers: dict[ReplicaId, tuple[Seq, Sequence[bytes]]] = {}  # with digests in place of large results
        self._large: dict[bytes, bytes] = {}  # results that came in full, by digest
        self.floor = floor  # never rises, so that asking again does not chase a cluster that keeps writing
        self.undecided = list(range(reads))  # places in the QUERY, ascending

    def __len__(self) -> int:
        return len(self._answers)

    def add(self, sender: ReplicaId, seq: Seq, results: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Take a replica's results for the first operations; return the reads that are now decided, by place."""
        self._answers.setdefault(sender, (seq, self._abridged(results)))
        if len(self._answers) >= self._quorums.quorum:
            floor = sorted([at for at, _ in self._answers.values()])[self._quorums.quorum - 1]
            self.floor = floor if self.floor is None else min(self.floor, floor)
        if self.floor is None:
            return []
        return self._decide([said for at, said in self._answers.values() if at >= self.floor])

    @property
    def is_disputed(self) -> bool:
        """Whether f + 1 replicas answered a read that is undecided.  Otherwise the answers were only cut short."""
        first = self.undecided[0]
        return sum([len(said) > first for _, said in self._answers.values()]) >= self._quorums.weak

    def _abridged(self, results: Sequence[bytes]) -> Sequence[bytes]:
        if max(map(len, results)) <= SHORT_RESULT_BYTES_MAX:
            return results
        abridged = [abridge(result) for result in results]
        self._large.update([pair for pair in zip(abridged, results, strict=True) if pair[0] != pair[1]])
        return abridged

    def _decide(self, recent: list[Sequence[bytes]]) -> list[tuple[int, bytes]]:
        needed = self._quorums.weak
        if len(recent) < needed:
            return []
        decided: list[tuple[int, bytes]] = []
        undecided: list[int] = []
        for place in self.undecided:
            votes = [said[place] for said in recent if place < len(said)]
            for vote in votes:
                if votes.count(vote) >= needed and (vote in self._large or not is_digest(vote)):
                    decided.append((place, self._large.get(vote, vote)))
                    break
            else:
                undecided.append(place)
        self.undecided = undecided
        return decided
