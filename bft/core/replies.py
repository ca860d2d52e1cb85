"""REPLY: one signature for all outcomes of a batch (OSDI'99 §4.1).

Deviation (§4.1): the paper signs each reply.  Here a replica signs the Merkle root of the batch's outcomes, and each
reply carries a Merkle path to the root.
"""

from bft.core.context import ReplicaContext
from bft.protocol.messages import BatchResult, Outcome, Reply, Seq, View
from bft_crypto import merkle


def send_replies(context: ReplicaContext, outcomes: tuple[Outcome, ...], *, view: View, seq: Seq) -> None:
    """Answer the clients of the outcomes; a recovering replica signs nothing, and so answers no client."""
    if not outcomes or context.recovering:
        return
    root, paths = merkle.all_proofs([outcome.leaf for outcome in outcomes])
    result = context.sign(BatchResult(view, seq, root, context.id))
    context.answer(
        [Reply(outcome, result, index, len(outcomes), paths[index]) for index, outcome in enumerate(outcomes)]
    )
