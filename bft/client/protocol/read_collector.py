"""A client accepts the answer to a query when a quorum gives the answer from recent enough states.

Equal results of a quorum are not enough.  Say a key was written and then written back: a replica that executed neither
write agrees with a replica that executed both, and the read misses the completed first write.  So an answer counts only
if the answer's state is at least as new as the states of *some* quorum of replicas.  docs/reads.md has the proof, after
Berger et al., SRDS 2021.
"""

from collections import Counter
from typing import Final, NamedTuple

from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId, Seq

ROUNDS_MAX: Final = 4  # queries to each replica for a read


class Agreed(NamedTuple):
    """The answer of a quorum, from states at `seq` or later."""

    result: bytes
    seq: Seq


class ReadCollector:
    """The answers to one read, the latest of each replica."""

    def __init__(self, quorums: Quorums) -> None:
        self._quorums = quorums
        self._answers: dict[ReplicaId, tuple[Seq, bytes]] = {}

    def add(self, sender: ReplicaId, seq: Seq, result: bytes) -> Agreed | None:
        """Take an answer that the replica gave after the read began; return the result if a quorum now agrees."""
        self._answers[sender] = seq, result
        floor = self._floor
        if floor is None:
            return None
        recent = [(at, said) for at, said in self._answers.values() if at >= floor]
        said, votes = Counter(said for _, said in recent).most_common(1)[0]
        return Agreed(said, min(at for at, each in recent if each == said)) if votes >= self._quorums.quorum else None

    @property
    def _floor(self) -> Seq | None:
        """The newest state of the least advanced quorum. Faulty replicas cannot raise the floor with high numbers.

        The floor is at least as new as every result that a client knew before the read began (docs/reads.md).
        """
        seqs = sorted([seq for seq, _ in self._answers.values()])
        return seqs[self._quorums.quorum - 1] if len(seqs) >= self._quorums.quorum else None

    @property
    def behind(self) -> list[ReplicaId]:
        """The replicas that answered from too old a state."""
        floor = self._floor
        return [] if floor is None else [replica for replica, (seq, _) in self._answers.items() if seq < floor]

    @property
    def is_split(self) -> bool:
        """Whether all replicas answered, none is behind, and still no quorum agrees."""
        return len(self._answers) == self._quorums.n and not self.behind
