"""What all of etcd's services share: the connection to the cluster, and the response header."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import Final, Protocol

from bft import kv
from bft.client import Change, Read, Result
from bft.common.codec.sizes import QUERY_BYTES
from bft.errors import ApplicationError
from bft.gateways.deadlines import time_left
from bft.gateways.etcd.descriptors import Message
from bft.gateways.etcd.errors import TOO_LARGE
from bft.gateways.etcd.messages import ResponseHeader
from bft.gateways.limits import OWN_BYTES, current
from bft.gateways.rights import OwnRights

Send = Callable[[Message], Awaitable[None]]  # sends one response on a stream
type _Method = Callable[..., Awaitable[Result | Read]]  # `call` or `query` of a `ClusterClient`
RAFT_TERM: Final = 1  # clients accept any value above 0


class ClusterClient(Protocol):
    """The part of `bft.Client` that the gateway needs."""

    async def call(self, operation: bytes, *, timeout: float | None) -> Result: ...

    async def query(self, operation: bytes, *, timeout: float | None) -> Read: ...

    def watch(
        self, *, start: bytes, end: bytes | None, since: int, previous: bool, progress: bool
    ) -> AsyncGenerator[Change]: ...


class Gateway:
    """Accesses the cluster on behalf of etcd's clients.  All state is in the cluster, so many gateways can run at once.

    Every method that contacts the cluster can raise BftError, or Refused if the operation is too large.
    """

    def __init__(self, cluster: ClusterClient, *, name: str, address: str, rights: OwnRights | None = None) -> None:
        """Create a gateway for the cluster called `name`.  `address` is the URL at which clients reach the gateway."""
        self.cluster: Final = cluster
        self.name = name
        self.address = address
        self.cluster_id = _number(name)
        self.member_id = member_id(name, address)
        self.latest_revision = 1  # the highest in any response so far
        self._rights: Final = rights
        self._answered: Final = asyncio.Event()

    async def call(self, operation: bytes) -> bytes:
        """Execute an operation on the cluster and return its result."""
        return await self._order(self.cluster.call, operation)

    async def query(self, operation: bytes) -> bytes:
        """Perform a linearizable read.  A large result is charged to the `current` hold, which may raise Exhausted."""
        if len(operation) > QUERY_BYTES:
            result = await self._order(self.cluster.query, operation)
        else:
            result = await self._send(self.cluster.query, operation)
        if len(result) > OWN_BYTES:
            current.get().add(len(result))
        return result

    async def _order(self, method: _Method, operation: bytes) -> bytes:
        if self._rights is None:
            return await self._send(method, operation)
        return await self._rights.order(operation, partial(self._send, method, operation))

    async def _send(self, method: _Method, operation: bytes) -> bytes:
        try:
            result = await method(operation, timeout=time_left())
        except ValueError:
            raise TOO_LARGE from None
        except ApplicationError:
            self._answered.set()
            raise
        self._answered.set()
        return result.value

    async def probe(self) -> None:
        """Return once the cluster answers a read, or any other call, because overload can hold the read up."""
        self._answered.clear()
        reading = asyncio.create_task(self.status())
        answered = asyncio.create_task(self._answered.wait())
        try:
            await asyncio.wait([reading, answered], return_when=asyncio.FIRST_COMPLETED)
            if reading.done():
                reading.result()
        finally:
            reading.cancel()
            answered.cancel()

    async def status(self, keys: tuple[bytes, bytes | None] | None = None) -> kv.StoreStatus:
        """Return the store's status; see `kv.encode_status`."""
        return kv.decode_status(await self.query(kv.encode_status(keys)))

    async def page(self, asked: kv.Range) -> kv.RangeResult:
        """Read one page of a range."""
        return kv.decode_range(await self.query(kv.encode_page(asked)))

    async def pages(self, asked: kv.Range) -> AsyncIterator[kv.RangeResult]:
        """Yield all pages of a range, from a consistent snapshot."""
        page = await self.page(asked)
        yield page
        while page.next is not None:
            page = await self.page(replace(asked, start=page.next, position=page.position))
            yield page

    def header(self, revision: int) -> ResponseHeader:
        """Return a response header for the given revision."""
        self.latest_revision = max(self.latest_revision, revision)
        return ResponseHeader(
            cluster_id=self.cluster_id, member_id=self.member_id, raft_term=RAFT_TERM, revision=revision
        )

    async def current_header(self) -> ResponseHeader:
        """Return a response header for the store's current revision."""
        return self.header((await self.status()).revision)


def member_id(cluster: str, url: str) -> int:
    """Return the member ID of the gateway at `url`.  All gateways of a cluster compute the same ID."""
    return _number(f"{cluster} {url}")


def _number(name: str) -> int:
    """Derive a stable ID from a name.  It is between 1 and 2**63 - 1, because some clients lack unsigned integers."""
    return int.from_bytes(sha256(name.encode()).digest()[:8], "big") >> 1 or 1
