"""A gateway on a service without a cluster."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
from itertools import groupby
from operator import attrgetter
from typing import Self

from bft import kv
from bft.client import Change, Read, Result
from bft.errors import ApplicationError, Compacted
from bft.gateways.etcd.errors import Refused, refusal_of
from bft.gateways.etcd.gateway import Gateway
from bft.governance.policy import Policy, Rule
from bft.testing import ServiceHarness


class Harness(ServiceHarness):
    """A service whose policy a test sets."""

    def add_rules(self, *rules: Rule) -> None:
        self._state.set_policy(Policy([*self._state.in_force.policy.rules, *rules]))

    def remove_rule(self, rule: Rule) -> None:
        self._state.set_policy(Policy(set(self._state.in_force.policy.rules) - {rule}))


class HarnessCluster:
    """The part of a client that a gateway needs; tests delay the answers and hold events back."""

    def __init__(self, **options: int) -> None:
        self.harness = Harness(kv.KeyValue(**options))
        self.name = "alice"
        self.operations: list[bytes] = []  # the operations that were ordered
        self.watches: list[tuple[bytes, bytes | None]] = []  # the ranges of the watches that are open
        self.is_silent = False  # if set, no events are delivered
        self.latency: Callable[[], int] = lambda: 1  # per message, in event loop iterations
        self._news = asyncio.Event()

    def client(self, name: str) -> Self:
        """A client of the same cluster with another certified name."""
        other = copy(self)
        other.name = name
        return other

    def tenant(self, name: str, *prefixes: bytes) -> Self:
        """Enable access control; return a client that may read and write only below the prefixes."""
        self.harness.grant(name, name)
        for prefix in prefixes:
            self.harness.add_rules(("permit", name, "readwrite", prefix, kv.prefix_end(prefix)))
        return self.client(name)

    async def call(self, operation, *, timeout=None) -> Result:
        await turns(self.latency())
        value = self.execute(operation)
        await turns(self.latency())
        return Result(value, len(self.operations))

    async def query(self, operation, *, ordered=False, timeout=None) -> Read:
        await turns(self.latency())
        value = self._answer(operation)
        await turns(self.latency())
        return Read(value, len(self.operations))

    async def watch(self, *, start, end, since, previous=False, progress=False):
        self.watches.append((start, end))
        try:
            while True:
                found = kv.decode_events(self._answer(kv.encode_events(since, start, end, previous=previous)))
                if self.is_silent or (not isinstance(found, int) and found.next == since):
                    await self._news.wait()
                    continue
                await turns(self.latency())
                if isinstance(found, int):
                    raise Compacted(found)
                for revision, events in groupby(found.events, key=attrgetter("revision")):
                    yield Change(revision, tuple(events))
                if progress and not found.events and not found.next % 8:  # replicas also report this only sometimes
                    yield Change(found.next - 1, ())
                since = found.next
        finally:
            self.watches.remove((start, end))

    def execute(self, operation: bytes) -> bytes:
        """Order an operation immediately."""
        self.operations.append(operation)
        self.tell()
        return self.harness.call(operation, client=self.name)

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> int:
        """Write a key immediately and return the revision."""
        return kv.decode_put(self.execute(kv.encode_put(key, value, lease=lease)))

    def delay(self, *latencies: int) -> None:
        """Give the next messages these latencies."""
        coming = iter(latencies)
        self.latency = lambda: next(coming, 1)

    def wait(self, seconds: int) -> None:
        """Advance the clock, and execute a batch so that any work that is due runs."""
        self.harness.time_ns += seconds * 10**9
        self.execute(kv.encode_status())

    def status(self) -> kv.StoreStatus:
        return kv.decode_status(self._answer(kv.encode_status()))

    def tell(self) -> None:
        """Wake the watches so that they check for events."""
        self._news.set()
        self._news.clear()

    def _answer(self, operation: bytes) -> bytes:
        return self.harness.query(operation, client=self.name)


@asynccontextmanager
async def gateway_on(cluster: HarnessCluster) -> AsyncIterator[Gateway]:
    """Yield a gateway, and check afterwards that it left no watch open on the cluster."""
    before = list(cluster.watches)
    yield Gateway(cluster, name="test", address="http://127.0.0.1:2379")
    await turns(10)
    assert len(cluster.watches) <= len(before)


async def turns(count: int = 100) -> None:
    """Let the other tasks run; by default, long enough for all of them to block."""
    for _ in range(count):
        await asyncio.sleep(0)


async def refusal(call) -> Refused:
    """Await a service call and return the error that an etcd client would receive."""
    try:
        answer = await call
    except Refused as error:
        return error
    except ApplicationError as error:
        return refusal_of(error)
    raise AssertionError(f"not refused: {answer}")
