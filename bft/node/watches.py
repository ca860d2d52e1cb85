"""Queries that wait for a change, bounded in number, time and work.

When the state has changed, each round polls a bounded number of watches, the least recently polled first.  The service
returns the operation for the next poll (`StateMachine.poll`), so that nothing is scanned twice.
"""

import asyncio
import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from bft.codec import Watch, WatchAnswer, encode_frame
from bft.net.clients import ClientPort, name_at, tenant_at
from bft.net.connection import Connection
from bft.protocol.messages import Seq
from bft.scheduling.fair_share import FairShare
from bft.service import DENIED, Poll
from bft.service.results import encode_error, has_code

WAIT_MAX_S: Final = 30.0
WATCHES_MAX: Final = 4096
WATCHES_PER_TENANT_MAX: Final = 1024
WATCHES_PER_CONNECTION_MAX: Final = 128
ASKED_AGAIN_MAX: Final = 32  # a round
SERVING_NS: Final = 10_000_000  # a round's budget; the next round serves the remaining watches
SWEEP_S: Final = 0.25  # the interval of the search for expired watches
_NEVER: Final = -1  # `asked_at` of a watch that was not asked yet
_TOO_MANY: Final = encode_error("too_many_watches", "this replica holds as many watches as it can: end some, try later")

Ask = Callable[[Connection, Watch], Poll]


@dataclass(slots=True)
class _Waiting:
    watch: Watch  # with the operation of the next poll
    deadline: float  # of the event loop's clock
    asked_at: Seq  # the last executed batch at the latest poll
    prepared: Seq  # the last prepared batch when the watch came


class Watches:
    """The waiting queries of all connections of one replica."""

    def __init__(self, clients: ClientPort, ask: Ask, wake: Callable[[], None], shares: FairShare) -> None:
        """`ask` polls the service; `wake` schedules a round, which calls `serve`; `shares` throttles clients."""
        self._clients = clients
        self._ask = ask
        self._wake = wake
        self._shares = shares
        self.waiting: OrderedDict[tuple[Connection, int], _Waiting] = OrderedDict()  # asked longest ago first
        self._of_connection: dict[Connection, set[int]] = {}
        self._of_tenant: dict[str, Counter[str]] = {}  # how many watches each name of each tenant has
        self._skipped: set[tuple[Connection, int]] = set()  # of throttled clients; polled after the next sweep
        self._sweep: asyncio.TimerHandle | None = None
        self._is_sweep_due = False
        self.refused = 0  # because there were too many

    def __len__(self) -> int:
        return len(self.waiting)

    def is_behind(self, executed: Seq) -> bool:
        """Whether `serve` has something to do."""
        if self._is_sweep_due:
            return True
        first = next(iter(self.waiting.values()), None)
        return first is not None and first.asked_at != executed

    def take(self, connection: Connection, watch: Watch, executed: Seq, prepared: Seq) -> None:
        """Answer the watch now, or keep the watch waiting; `prepared` is the replica's last prepared batch."""
        self._forget(connection, watch.watch)
        answer, later = self._poll(connection, watch, may_deny=executed >= prepared)
        if later is None or watch.wait_ms == 0:
            self._answer(connection, watch.nonce, executed, answer)
        elif not connection.is_open:
            return
        elif self._make_capacity(connection, executed):
            self._keep(connection, replace(watch, operation=later), executed, prepared)
        else:
            self.refused += 1
            self._answer(connection, watch.nonce, executed, _TOO_MANY)

    def hold(self, connection: Connection, watch: Watch, prepared: Seq) -> None:
        """Keep the watch waiting until the state is readable again, as after a start."""
        self._forget(connection, watch.watch)
        if watch.wait_ms and connection.is_open and self._may_wait(connection) and len(self.waiting) < WATCHES_MAX:
            self._keep(connection, watch, _NEVER, prepared)
            self.waiting.move_to_end((connection, watch.watch), last=False)

    def serve(self, executed: Seq) -> None:
        """Poll a bounded number of watches, and answer the expired watches."""
        until_ns = time.monotonic_ns() + SERVING_NS
        if self._is_sweep_due:
            now = asyncio.get_running_loop().time()
            for key in [key for key, waiting in self.waiting.items() if waiting.deadline <= now]:
                if time.monotonic_ns() > until_ns:
                    return
                self._ask_again(key, executed, is_last=True)
            for key in self._skipped & self.waiting.keys():
                self.waiting[key].asked_at = _NEVER
                self.waiting.move_to_end(key, last=False)
            self._skipped.clear()
            self._is_sweep_due = False
            self._arm()
        for _ in range(min(ASKED_AGAIN_MAX, len(self.waiting))):
            key, waiting = next(iter(self.waiting.items()))
            if waiting.asked_at == executed or time.monotonic_ns() > until_ns:
                break
            if self._shares.throttled_until_ns(tenant_at(key[0])) > time.monotonic_ns():
                waiting.asked_at = executed
                self.waiting.move_to_end(key)
                self._skipped.add(key)
            else:
                self._ask_again(key, executed)

    def drop(self, connection: Connection) -> None:
        """The connection is closed."""
        for watch in tuple(self._of_connection.get(connection, ())):
            self._forget(connection, watch)

    def close(self) -> None:
        if self._sweep is not None:
            self._sweep.cancel()

    def _poll(self, connection: Connection, watch: Watch, *, may_deny: bool) -> Poll:
        """A denial waits for the prepared batches: a call that gave the client the right may have returned already."""
        poll = self._ask(connection, watch)
        return Poll(poll.answer, watch.operation) if not may_deny and has_code(poll.answer, DENIED) else poll

    def _keep(self, connection: Connection, watch: Watch, asked_at: Seq, prepared: Seq) -> None:
        """Let the watch wait; `serve` will poll the watch's operation."""
        wait_s = min(watch.wait_ms / 1000, WAIT_MAX_S)
        deadline = asyncio.get_running_loop().time() + wait_s
        self.waiting[connection, watch.watch] = _Waiting(watch, deadline, asked_at, prepared)
        self._of_connection.setdefault(connection, set()).add(watch.watch)
        self._of_tenant.setdefault(tenant_at(connection), Counter())[name_at(connection)] += 1
        self._arm()

    def _ask_again(self, key: tuple[Connection, int], executed: Seq, *, is_last: bool = False) -> None:
        connection, watch = key
        waiting = self.waiting[key]
        cpu_ns = time.thread_time_ns()
        answer, later = self._poll(connection, waiting.watch, may_deny=executed >= waiting.prepared)
        took_ns = time.thread_time_ns() - cpu_ns
        self._shares.charge(tenant_at(connection), took_ns, now_ns=time.monotonic_ns(), asked=False)
        if later is None or is_last:
            self._forget(connection, watch)
            self._answer(connection, waiting.watch.nonce, executed, answer)
        else:
            waiting.watch, waiting.asked_at = replace(waiting.watch, operation=later), executed
            self.waiting.move_to_end(key)

    def _answer(self, connection: Connection, nonce: int, executed: Seq, result: bytes) -> None:
        self._clients.send_on(connection, encode_frame(WatchAnswer(nonce, executed, result)))

    def _may_wait(self, connection: Connection) -> bool:
        """Whether the connection and its tenant may have one more watch."""
        own = len(self._of_connection.get(connection, ()))
        return own < WATCHES_PER_CONNECTION_MAX and self._held_by(tenant_at(connection)) < WATCHES_PER_TENANT_MAX

    def _held_by(self, tenant: str) -> int:
        names = self._of_tenant.get(tenant)
        return 0 if names is None else names.total()

    def _make_capacity(self, connection: Connection, executed: Seq) -> bool:
        """Whether `connection` may add a watch.

        At the limit, the tenant with the most watches loses a watch: a watch of that tenant's name with the most.
        """
        if not self._may_wait(connection):
            return False
        if len(self.waiting) < WATCHES_MAX:
            return True
        top_holder = max(self._of_tenant, key=self._held_by)
        if self._held_by(top_holder) <= self._held_by(tenant_at(connection)) + 1:
            return False
        name, _ = self._of_tenant[top_holder].most_common(1)[0]
        other, watch = next(key for key in self.waiting if name_at(key[0]) == name)
        self._answer(other, self.waiting[other, watch].watch.nonce, executed, _TOO_MANY)
        self._forget(other, watch)
        self.refused += 1
        return True

    def _forget(self, connection: Connection, watch: int) -> None:
        if self.waiting.pop((connection, watch), None) is None:
            return
        of_connection = self._of_connection[connection]
        of_connection.remove(watch)
        if not of_connection:
            del self._of_connection[connection]
        name, tenant = name_at(connection), tenant_at(connection)
        names = self._of_tenant[tenant]
        names[name] -= 1
        if not names[name]:
            del names[name]
        if not names:
            del self._of_tenant[tenant]

    def _arm(self) -> None:
        if self.waiting and self._sweep is None:
            self._sweep = asyncio.get_running_loop().call_later(SWEEP_S, self._on_sweep)

    def _on_sweep(self) -> None:
        self._sweep = None
        self._is_sweep_due = True
        self._wake()
