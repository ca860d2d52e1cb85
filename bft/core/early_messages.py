"""Messages that are early for the current view or watermarks, kept until the view or the watermarks move."""

from __future__ import annotations

from collections import deque

from bft.protocol.messages import PeerMessage, Proposal, ReplicaId
from bft.protocol.parameters import Parameters


class EarlyMessages:
    """The newest few of each sender, so that no sender's flood pushes out another's messages."""

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self._votes: dict[ReplicaId, deque[PeerMessage]] = {}
        self._proposals: dict[ReplicaId, deque[PeerMessage]] = {}

    def keep(self, sender: ReplicaId, message: PeerMessage) -> None:
        """Keep a message for later; the sender's oldest message is evicted, because senders retransmit."""
        if isinstance(message, Proposal):
            kept, most = self._proposals, self._parameters.held_proposals_max
        else:
            kept, most = self._votes, self._parameters.held_messages_max
        kept.setdefault(sender, deque(maxlen=most)).append(message)

    def release(self) -> list[tuple[ReplicaId, PeerMessage]]:
        """Everything kept, proposals first; a message that is still early will be kept again."""
        released = [
            (sender, message)
            for kept in (self._proposals, self._votes)
            for sender in sorted(kept)
            for message in kept[sender]
        ]
        self._proposals.clear()
        self._votes.clear()
        return released

    def __len__(self) -> int:
        return sum(len(queue) for kept in (self._proposals, self._votes) for queue in kept.values())
