"""Notices a primary that keeps a backup from voting, with proposals that only the other backups can accept.

Example: replica 0 is a faulty primary.  It dates each batch almost 30 s back, and does not send it to replica 3.  By
the time replica 3 has fetched the batch, it is too old for a vote.  Every quorum now needs replica 0, which can delay
its COMMIT.  Replica 3 therefore complains, so that the others hold that delay against the primary (`slow_primary`).

A refusal counts only once the batch has committed.  Otherwise replicas whose clocks all differ would change views as
fast as they can.
"""

from __future__ import annotations

from typing import Final

from bft.consensus.context import ReplicaContext
from bft.consensus.liveness.slow_primary import VERDICT_TIMEOUTS
from bft.protocol.messages import Seq
from bft.protocol.rejections import Rejection

_NEVER_FROM_A_CORRECT_PRIMARY: Final = (Rejection.CLOCK, Rejection.BAD_BATCH)  # while clocks and network are sound


class RefusedProposals:
    """The proposals of the current view that a backup has refused, as far as they are a reason to complain."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._lowest: Seq | None = None  # of those that are not executed yet
        self._complains_until_ns = 0  # monotonic

    @property
    def has_one_committed(self) -> bool:
        """Whether a batch that this backup refused has recently committed without it."""
        return self._context.now_ns < self._complains_until_ns

    def on_rejected(self, seq: Seq, reason: Rejection) -> None:
        if reason in _NEVER_FROM_A_CORRECT_PRIMARY:
            self._lowest = min(seq, self._lowest or seq)

    def on_executed(self, seq: Seq) -> None:
        if self._lowest is not None and self._lowest <= seq:
            context = self._context
            self._complains_until_ns = context.now_ns + VERDICT_TIMEOUTS * context.parameters.request_timeout_ns
            self._lowest = None

    def leave_view(self) -> None:
        self._lowest = None
        self._complains_until_ns = 0
