"""A gateway on a service without a cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import groupby
from operator import attrgetter

from bft import kv
from bft.client import Change, Read, Result
from bft.errors import ApplicationError, Compacted
from bft.etcd.gateway import Gateway
from bft.service import OperationRefused
from bft.testing import ServiceHarness


class HarnessCluster:
    """The part of a client that a gateway needs; tests hold events back."""

    def __init__(self, **options: int) -> None:
        self.harness = ServiceHarness(kv.KeyValue(**options))
        self.operations: list[bytes] = []  # that were executed
        self.is_silent = False  # no events come
        self._seq = 0
        self._news = asyncio.Event()

    async def call(self, operation, *, timeout=None) -> Result:
        await asyncio.sleep(0)
        self._seq += 1
        self.operations.append(operation)
        try:
            value = self.harness.call(operation)
        except OperationRefused as error:
            raise ApplicationError(error.code, error.message) from error
        self.tell()
        return Result(value, self._seq)

    async def query(self, operation, *, consistency="linearizable", timeout=None) -> Read:
        await asyncio.sleep(0)
        return Read(self.harness.query(operation), self._seq, "linearizable")

    async def store_status(self) -> kv.StoreStatus:
        await asyncio.sleep(0)
        return self.status()

    def status(self) -> kv.StoreStatus:
        return kv.decode_status(self.harness.query(kv.encode_status()))

    def tell(self) -> None:
        """Let the watches look for events."""
        self._news.set()
        self._news = asyncio.Event()

    async def watch(self, *, since, previous=False):
        while True:
            news = self._news
            found = kv.decode_events(self.harness.query(kv.encode_events(since, previous=previous)))
            if isinstance(found, int):
                raise Compacted(found)
            if found.events and not self.is_silent:
                for revision, events in groupby(found.events, key=attrgetter("revision")):
                    yield Change(revision, tuple(events))
                since = found.next
            else:
                await news.wait()


@asynccontextmanager
async def gateway_on(cluster: HarnessCluster) -> AsyncIterator[Gateway]:
    """A gateway that follows the cluster."""
    gateway = Gateway(cluster, name="test", address="http://127.0.0.1:2379")
    following = asyncio.create_task(gateway.follower.run())
    await gateway.follower.reach(0)
    try:
        yield gateway
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
