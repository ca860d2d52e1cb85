"""Every client error is accurate, despite lost messages, evicted sessions and one faulty replica."""

import random
from collections import Counter
from heapq import heappop, heappush
from itertools import count

import pytest

from bft.client._errors import ResultLost
from bft.errors import Overloaded, SessionLost, Timeout
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import Authenticated, Outcome, ReplyStatus, Request, RequestKind
from tests.unit.client.world import ScriptedClient, Waiter, outcome_of

LIAR = 3
SECONDS = 200.0


class UnreliableReplicas:
    """Orders each request that reaches a correct replica, perhaps twice, and evicts a session now and then."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.world = ScriptedClient(bundles_max=2, bundle_operations_max=3)
        self.events: list[tuple[float, int, int, Authenticated[Request] | Outcome | None]] = []
        self.order = count()
        self.sessions: dict[int, dict[int, Outcome]] = {}
        self.registered_at: dict[bytes, int] = {}
        self.opened: set[int] = set()
        self.executed: Counter[bytes] = Counter()
        self.loss = self.chance.choice([0.0, 0.1, 0.5])

    def later(self, replica: int, what: Authenticated[Request] | Outcome | None, delay: float | None = None) -> None:
        delay = self.chance.expovariate(5) if delay is None else delay
        heappush(self.events, (self.world.now + delay, next(self.order), replica, what))

    def execute(self, request: Authenticated[Request]) -> Outcome:
        message = request.message
        if message.kind is RequestKind.REGISTER:
            session = message.number
            seq = self.registered_at.setdefault(request.digest, next(self.order))
            if session in self.opened and session not in self.sessions:
                return outcome_of(request, status=ReplyStatus.RESULT_DISCARDED, seq=seq)
            self.opened.add(session)
            self.sessions.setdefault(session, {})
            return outcome_of(request, results=(session.to_bytes(8, "big"),), seq=seq)
        outcomes = self.sessions.get(message.session)
        if outcomes is None:
            return outcome_of(request, status=ReplyStatus.UNKNOWN_SESSION, seq=next(self.order))
        if message.number not in outcomes:
            done = message.operations[: self.chance.randint(1, len(message.operations))]
            if message.kind is RequestKind.APPLICATION:
                self.executed.update(done)
            results = tuple(encode_ok(b"result of " + operation) for operation in done)
            outcomes[message.number] = outcome_of(request, results=results, seq=next(self.order))
        return outcomes[message.number]

    def lie(self, request: Authenticated[Request]) -> None:
        if self.chance.random() < 0.3:
            self.world.refuse(
                request, replicas=[LIAR], reason=self.chance.choice(["overloaded", "certificate revoked"])
            )
        else:
            results = (encode_ok(b"lie"),) * len(request.message.operations)
            self.world.answer(request, replicas=[LIAR], results=results, view=self.chance.randrange(9))

    def run(self, until: float) -> None:
        world = self.world
        while True:
            for replica, request in world.connections.sent:
                if replica == LIAR:
                    self.lie(request)
                elif self.chance.random() >= self.loss:
                    self.later(replica, request)
            world.connections.sent.clear()
            due = min(world.dispatcher.next_deadline, self.events[0][0] if self.events else until)
            if due >= until:
                world.now = until
                return
            world.now = max(world.now, due)
            if not self.events or self.events[0][0] > due:
                world.dispatcher.on_deadline(world.now)
                continue
            _, _, replica, what = heappop(self.events)
            if isinstance(what, Outcome):
                world.reply(what, replica)
            elif what is not None:
                outcome = self.execute(what)
                for correct in range(LIAR):
                    if self.chance.random() >= self.loss:
                        self.later(correct, outcome)
                if self.chance.random() < 0.1:
                    self.later(replica, what)  # a faulty primary orders it again


@pytest.mark.parametrize("seed", range(60))
def test_calls_execute_at_most_once_and_errors_report_execution_accurately(seed: int) -> None:
    cluster = UnreliableReplicas(seed)
    world, chance = cluster.world, cluster.chance
    calls: dict[bytes, Waiter] = {}
    for number in range(40):
        operations = [b"%d/%d" % (number, part) for part in range(chance.randint(1, 4))]
        calls |= dict(zip(operations, world.submit(*operations, timeout=chance.choice([0.1, 1, 20])), strict=True))
        if chance.random() < 0.1:
            cluster.sessions.clear()
        cluster.run(world.now + chance.choice([0.0, 0.01, 1.0, 70.0]))
    cluster.run(world.now + SECONDS)
    assert max(cluster.executed.values()) == 1
    for operation, waiter in calls.items():
        if waiter.error is None:
            assert waiter.answer.value == b"result of " + operation
            assert cluster.executed[operation] == 1
        elif isinstance(waiter.error, ResultLost):
            assert cluster.executed[operation] == 1
        elif isinstance(waiter.error, Overloaded) or (isinstance(waiter.error, Timeout) and not waiter.ambiguous):
            assert cluster.executed[operation] == 0
        else:
            assert isinstance(waiter.error, Timeout | SessionLost)
