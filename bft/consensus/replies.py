"""Builds the REPLY messages for a batch, using one signature for all of its outcomes (OSDI'99 §4.1).

Deviation (§4.1): the paper signs each reply separately.  Here a replica signs the Merkle root of the batch's outcomes,
and each reply carries a Merkle path to that root.
"""

from collections.abc import Collection, Sequence
from typing import Final

from bft.consensus.context import ReplicaContext
from bft.consensus.effects import EVERY_CLIENT, SendReply
from bft.protocol.messages import BatchResult, Outcome, Reply, ReplyStatus, Seq, View
from bft_crypto import merkle

_NO_OUTCOME: Final = Outcome(bytes(32), 0, 0, bytes(32), 0, ReplyStatus.UNKNOWN_SESSION, (), "", 0)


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


def announce_view(context: ReplicaContext, view: View) -> None:
    """Tell every connected client the view, in a reply that belongs to no request.

    Deviation (§4.1): in the paper, a client first waits for its retransmission.  As with any reply, it believes only a
    view that f + 1 replicas have reached.
    """
    if not context.recovering:
        result = context.sign(BatchResult(view, 0, merkle.root([_NO_OUTCOME.leaf]), context.id))
        context.note(SendReply(EVERY_CLIENT, Reply(_NO_OUTCOME, result, 0, 1, b"")))
