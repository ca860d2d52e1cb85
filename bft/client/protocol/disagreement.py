"""Decides whether answers that have to be equal differ so much that waiting for more is pointless."""

from collections.abc import Callable, Mapping

from bft.protocol.messages import ReplicaId
from bft.protocol.quorum import Quorums


def cannot_agree(
    answers: Mapping[ReplicaId, object], quorums: Quorums, may_answer: Callable[[ReplicaId], bool]
) -> bool:
    """Return whether two correct replicas disagree, and no answer can still get f + 1 votes.

    All `answers` must be to the same question about the same batch. Faulty replicas cannot make this true: if all
    correct replicas agree, at most f answers differ from the most common one.
    """
    if len(answers) <= quorums.weak:
        return False
    values = list(answers.values())
    most_votes = max(map(values.count, values))
    awaited = sum(may_answer(replica) for replica in range(quorums.n) if replica not in answers)
    return len(values) - most_votes > quorums.f and most_votes + awaited < quorums.weak
