"""Builds the REPLY messages for a batch, using one signature for all of its outcomes (OSDI'99 §4.1).

Deviation (§4.1): the paper signs each reply separately.  Here a replica signs the Merkle root of the batch's outcomes,
and each reply carries a Merkle path to that root.
"""

from collections.abc import Collection, Sequence

from bft.core.context import ReplicaContext
from bft.protocol.messages import BatchResult, Outcome, Reply, Seq, View
from bft_crypto import merkle


def send_replies(
    context: ReplicaContext, outcomes: Sequence[Outcome], indexes: Collection[int], *, view: View, seq: Seq
) -> None:
    """Send the outcomes at ``indexes`` to their clients.  A recovering replica cannot sign, so it sends nothing."""
    if not indexes or context.recovering:
        return
    root, paths = merkle.all_proofs([outcome.leaf for outcome in outcomes])
    result = context.sign(BatchResult(view, seq, root, context.id))
    context.answer([Reply(outcomes[index], result, index, len(outcomes), paths[index]) for index in indexes])
