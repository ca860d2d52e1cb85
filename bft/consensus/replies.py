"""Builds the REPLY messages for a batch, using one signature for all of its outcomes (OSDI'99 §4.1).

Deviation (§4.1): the paper signs each reply separately.  Here a replica signs the Merkle root of the batch's outcomes,
and each reply carries a Merkle path to that root.
"""

from collections.abc import Collection, Sequence

from bft.consensus.context import ReplicaContext
from bft.protocol.messages import BatchResult, Outcome, Reply, Seq, View
from bft_crypto import merkle


def send_replies(
    context: ReplicaContext,
    outcomes: Sequence[Outcome],
    tree: merkle.Tree,
    indexes: Collection[int],
    *,
    view: View,
    seq: Seq,
) -> None:
    """Send the outcomes at ``indexes`` to their clients.  A recovering replica cannot sign, so it sends nothing."""
    if not indexes or context.recovering:
        return
    paths = tree.proofs()
    result = context.sign(BatchResult(view, seq, tree.root, context.id))
    context.answer([Reply(outcomes[index], result, index, len(outcomes), paths[index]) for index in indexes])


def send_reply(context: ReplicaContext, outcome: Outcome, *, view: View, seq: Seq) -> None:
    """Send one outcome under a signature of its own."""
    send_replies(context, (outcome,), merkle.Tree.of([outcome.leaf]), (0,), view=view, seq=seq)
