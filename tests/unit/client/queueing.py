"""Real dispatchers in front of a single queue with a fixed capacity, on virtual time."""

import math
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random

from bft.client.protocol.bundler import PendingCall
from bft.errors import BftError
from bft.protocol.messages import NO_OP, URGENT_NO_OP, Authenticated, Request
from tests.unit.client.world import ScriptedClient, Waiter

_PIPELINE_S = 0.5  # the work that is already proposed, and cannot be overtaken
_NO_OP_WORK = 0.4  # relative to a call


class Queueing:
    """A cluster that executes `capacity` calls a second, in the order in which the clients send them.

    Each request also takes `path_s` for the network and the disks.  An urgent no-op overtakes the queue.
    """

    def __init__(self, *, capacity: float, clients: int = 1) -> None:
        self.capacity = capacity
        self.path_s = 0.02
        self.clients = [ScriptedClient.registered() for _ in range(clients)]
        self.now = self.busy_until = self.clients[0].now
        self.view = 0
        self.served = 0
        self._random = Random(1)
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._seqs = count(5)
        self._numbers = dict.fromkeys(self.clients, 0)  # the latest request of each client
        self._timers = dict.fromkeys(self.clients, math.inf)
        self._waiters: dict[bytes, Waiter] = {}

    def call(self, *, timeout: float = 5, cancel_after: float | None = None) -> Waiter:
        client = self._random.choice(self.clients)
        operation = b"%d" % next(self._order)
        waiter = self._waiters[operation] = Waiter()
        client.dispatcher.submit(PendingCall(operation, self.now + timeout, waiter, began=self.now))
        self._at(self.now, partial(self._wake, client))
        if cancel_after is not None:
            self._at(self.now + cancel_after, partial(setattr, waiter, "cancelled", True))
        return waiter

    def offer(self, times_capacity: float, seconds: float, **options: float) -> list[Waiter]:
        """Make calls at random times, regardless of the answers."""
        end = self.now + seconds
        waiters = []
        while self.now < end:
            waiters.append(self.call(**options))
            self.wait(self._random.expovariate(times_capacity * self.capacity))
        return waiters

    def goodput(self, times_capacity: float, seconds: float, **options: float) -> float:
        """Offer calls, and return the successful ones as a share of the capacity."""
        before = self.served
        self.offer(times_capacity, seconds, **options)
        return (self.served - before) / seconds / self.capacity

    def wait(self, seconds: float) -> None:
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, act = heappop(self._events)
            act()
        self.now = end

    def _at(self, time: float, act: Callable[[], None]) -> None:
        heappush(self._events, (time, next(self._order), act))

    def _wake(self, client: ScriptedClient) -> None:
        client.dispatcher.on_deadline(self.now)
        for request in client.take():
            if request.message.number > self._numbers[client]:
                self._numbers[client] = request.message.number
                done_at = self._execute(request.message.operations)
                self._at(done_at + self.path_s, partial(self._answer, client, request))
        due = client.dispatcher.next_deadline
        if not self.now < self._timers[client] <= due:
            self._timers[client] = due
            self._at(due, partial(self._wake, client))

    def _execute(self, operations: tuple[bytes, ...]) -> float:
        """Queue a request, and return when it is done."""
        is_urgent = operations == URGENT_NO_OP[1]
        work = _NO_OP_WORK if is_urgent or operations == NO_OP[1] else len(operations)
        self.busy_until = max(self.busy_until, self.now) + work / self.capacity
        return min(self.busy_until, self.now + _PIPELINE_S) if is_urgent else self.busy_until

    def _answer(self, client: ScriptedClient, request: Authenticated[Request]) -> None:
        waiters = [
            self._waiters.pop(operation) for operation in request.message.operations if operation in self._waiters
        ]
        assert not any(isinstance(each.error, BftError) and each.error.executed == "no" for each in waiters)
        client.now = self.now
        client.answer(request, replicas=(1, 2), seq=next(self._seqs), view=self.view)
        self.served += sum(waiter.result is not None for waiter in waiters)
        self._wake(client)
