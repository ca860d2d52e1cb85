"""Charges each replica for the time that its useless frames take.

By the clock, a peer would pay for everything else that the machine does, and a replica that is behind on a busy machine
would hardly hear the others.  To read the processor's time takes as long as a vote on some machines.  So it is read
once in 10 ms of work, and says for which part of them this process had a core.
"""

import time
from collections.abc import Sequence
from typing import Final

from bft.net.inbox import Sender
from bft.protocol.messages import ReplicaId

_CHARGED_EVERY_NS: Final = 10_000_000


class UselessFrames:
    """Those of one replica's peers, each of which may take as much as the others."""

    def __init__(self, peers: Sequence[Sender]) -> None:
        self._peers = peers
        self._worked_ns = 0  # by the clock, since the processor's time was read
        self._cpu_ns = time.process_time_ns()

    def worked(self, took_ns: int) -> bool:
        """A round took so long; returns whether it is time to charge the peers."""
        self._worked_ns += took_ns
        return self._worked_ns >= _CHARGED_EVERY_NS

    def charge(self, *, primary: ReplicaId) -> None:
        """Charge the peers, but not the primary, which needs its time."""
        cpu_ns = time.process_time_ns()
        had_ns = min(cpu_ns - self._cpu_ns, self._worked_ns)
        for peer in self._peers:
            useless_ns, size = peer.demanded_ns - peer.charged_ns, peer.demanded_bytes
            peer.charged_ns, peer.demanded_bytes = peer.demanded_ns, 0
            if (useless_ns or size) and peer.replica != primary:
                peer.charge(useless_ns * had_ns // self._worked_ns, size=size, senders=len(self._peers))
        self._worked_ns, self._cpu_ns = 0, cpu_ns
