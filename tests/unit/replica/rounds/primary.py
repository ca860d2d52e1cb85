"""A primary whose relays can be made to wait behind other work."""

from bft.common.codec import FrameMessage, Query
from bft.consensus.liveness.slow_primary import TOLERATED_MIN_PART, LostTime
from bft.kv import encode_get, encode_put
from bft.protocol.messages import Authenticated, Commit, Prepare, Proposal, Request
from bft.protocol.parameters import MS, SECOND
from tests.unit.replica.rounds.machine import Machine, Pipe

QUERY = Query(1, (encode_get(b"key"),))


class Primary(Machine):
    """Replica 0 with expensive reads, and the time that a backup finds lost."""

    def __init__(self) -> None:
        super().__init__(me=0)
        self.query_ns = 80 * MS
        self.has_been_found_slow = False
        self._lost = LostTime()
        self._sender = self.client("sender")

    def ambush(self, pipe: Pipe, message: FrameMessage = QUERY) -> None:
        """Let a relay arrive just after the primary has begun to handle a message."""
        relayed_ns = self.now_ns
        pipe.say(message)
        self.rounds.run()
        self.relay(self.request(self._sender))
        timeout_ns = self.parameters.request_timeout_ns
        excess_ns = self.now_ns - relayed_ns - timeout_ns // TOLERATED_MIN_PART
        if self._lost.add(max(0, excess_ns), now_ns=self.now_ns, timeout_ns=timeout_ns) >= timeout_ns:
            self.has_been_found_slow = True
        self.run(SECOND // 2)

    def relay(self, request: Authenticated[Request]) -> None:
        self.inbound[1].say(request)
        self.run()
        proposal = self.outbound[1].heard(Proposal)[-1]
        assert request in proposal.batch.requests
        header = proposal.header.message
        for peer in (1, 2):
            commit = Commit(0, header.seq, header.digest, peer)
            self.inbound[peer].say(self.registry.mint(Prepare(proposal.header, peer)), self.registry.mint(commit))
        self.run()

    def shed_tenant(self) -> Pipe:
        mallory = self.client("mallory")
        for _ in range(8):
            self.ambush(mallory)
        assert not self.answers(mallory)
        return mallory

    def answers(self, pipe: Pipe) -> bool:
        before = len(pipe.nonces)
        pipe.say(QUERY)
        self.run(SECOND // 2)
        return len(pipe.nonces) > before

    def verifies(self, pipe: Pipe, size: int) -> bool:
        """Return whether the primary opens a request without a session, which it refuses if it is large."""
        before = self.rounds.gate.received["REQUEST"]
        pipe.say(self.request(pipe, encode_put(b"key", bytes(size)), session=1))
        self.run()
        return self.rounds.gate.received["REQUEST"] > before
