"""Charges each peer for the time that the peer's useless frames take.

By wall-clock time, a peer would pay for all other work on the machine, and a lagging replica on a busy machine would
throttle all peers.  Reading the CPU time takes as long as a vote on some machines.  So the CPU time is read once in 10
ms of work, and says for which part of the 10 ms the process had a core.
"""

import time
from collections.abc import Sequence
from typing import Final

from bft.net.inbox import Sender
from bft.protocol.messages import ReplicaId

_CHARGED_EVERY_NS: Final = 10_000_000
_SLOWDOWN_MAX: Final = 8
_IDLE_NS: Final = 2_000_000_000


class UselessFrames:
    """The useless frames of a replica's peers; all peers have equal shares."""

    def __init__(self, peers: Sequence[Sender]) -> None:
        self._peers = peers
        self._worked_ns = 0  # wall-clock time, since the CPU time was read
        self._cpu_ns = time.process_time_ns()
        self.slowdown = 1.0  # wall-clock time over CPU time, lately

    def worked(self, took_ns: int) -> bool:
        """Note a round's duration; returns whether charging the peers is due."""
        self._worked_ns += took_ns
        return self._worked_ns >= _CHARGED_EVERY_NS

    def charge(self, *, primary: ReplicaId, clients_served_ns: int) -> None:
        """Charge the peers, except the primary, which must not be throttled.

        The shares protect the clients, who were last served at `clients_served_ns` (monotonic).  Without clients a peer
        need not share with the other peers, and so fetches a state sooner.
        """
        senders = 1 if time.monotonic_ns() > clients_served_ns + _IDLE_NS else len(self._peers)
        cpu_ns = time.process_time_ns()
        had_ns = min(cpu_ns - self._cpu_ns, self._worked_ns)
        self.slowdown += (min(self._worked_ns / max(had_ns, 1), _SLOWDOWN_MAX) - self.slowdown) / 8
        for peer in self._peers:
            useless_ns, size = peer.demanded_ns - peer.charged_ns, peer.demanded_bytes
            peer.charged_ns, peer.demanded_bytes = peer.demanded_ns, 0
            if (useless_ns or size) and peer.replica != primary:
                peer.charge(useless_ns * had_ns // self._worked_ns, size=size, senders=senders)
        self._worked_ns, self._cpu_ns = 0, cpu_ns
