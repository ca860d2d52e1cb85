"""The operator of a simulated cluster: ends a halt, and asks the replicas an administrator's questions."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence

from bft.codec import (
    AskEventReceipt,
    AskJournal,
    AskReceipt,
    Defragment,
    Examine,
    FetchEntries,
    FetchRecords,
    FrameMessage,
    Inspect,
    Prove,
    Resume,
)
from bft.protocol.messages import ClientKey, FetchState
from bft.sim.machine.hosts import Host
from bft.sim.signatures.symbolic import Registry


class Operator:
    """Reaches every replica that runs, whatever the network does."""

    def __init__(self, key: ClientKey, registry: Registry) -> None:
        self._key = key
        self._registry = registry

    def resume(self, hosts: Sequence[Host]) -> bool:
        """Send RESUME if a quorum of the hosts of one epoch stands at the high watermark with one state."""
        cores = [host.core for host in hosts if host.core is not None and host.is_serving]
        window = hosts[0].parameters.window
        halted = [core for core in cores if core.last_executed == core.stable.seq + window and not core.repairing]
        if not halted or len(halted) < halted[0].quorums.quorum:
            return False
        root, count = Counter([core.state_root for core in halted]).most_common(1)[0]
        if count < halted[0].quorums.quorum:
            return False
        for host in hosts:
            self._send(host, Resume(0, root))
        return True

    def ask(self, host: Host, chance: random.Random) -> None:
        """Ask any question.  No answer is checked, but a question must not disturb the replica."""
        stable = 0 if host.core is None else host.core.stable.seq
        seq = chance.randint(0, stable + 1)
        questions: tuple[FrameMessage, ...] = (
            FetchState(chance.choice((0, stable)), (b"",)),
            Prove(0, b"key-0"),
            AskJournal(0),
            AskReceipt(0, seq, b""),
            AskEventReceipt(0, seq, b""),
            FetchEntries(seq, stable),
            FetchRecords(seq, 0),
            Inspect(0),
            Examine(0, 0, b""),
            Defragment(0),
            Resume(0, bytes(32)),
        )
        self._send(host, chance.choice(questions))

    def _send(self, host: Host, question: FrameMessage) -> None:
        host.receive_from_client(self._key, self._registry.seal(question))
