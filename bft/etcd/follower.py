"""Keeps the mirror in step with the cluster; f + 1 replicas vouch for each change."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final, Protocol

from bft import kv
from bft.client import Change, Consistency, Read, Result
from bft.errors import ApplicationError, Compacted, EnvironmentFailure, NoQuorum, Overloaded, SessionLost, Timeout
from bft.etcd.mirror import INCOMPLETE, Mirror, Pair

_TIMEOUT_S: Final = 30.0  # as the SDK has for a call
_CHANGES_UNASKED_MAX: Final = 1000  # then ask for the store's compaction, even if no client reads
_CHANGE_BYTES: Final = 32 << 10  # a change with more counts as several
_UNKNOWN: Final = (
    "the replicas do not know what this gateway asks them: install this version of bft there too (docs/operate.md, "
    "Upgrade), or name a cluster with the key-value service"
)
_PAUSE_S: Final = 1.0  # before a watch that the replicas refused is begun again


class ClusterClient(Protocol):
    """The part of `bft.Client` that the gateway needs."""

    async def call(self, operation: bytes, *, timeout: float | None = None) -> Result: ...

    async def query(
        self, operation: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Read: ...

    async def store_status(self) -> kv.StoreStatus: ...

    def watch(self, *, since: int, previous: bool = False) -> AsyncGenerator[Change, None]: ...


class Follower:
    """Feeds the mirror, and lets a caller wait until the mirror has caught up with the store."""

    def __init__(self, cluster: ClusterClient, mirror: Mirror) -> None:
        self._cluster = cluster
        self._mirror = mirror
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._queries: set[asyncio.Task[None]] = set()  # queries for the store's revision
        self._next: asyncio.Task[None] | None = None  # the query that is not sent yet
        self._unasked = 0  # changes since the last query was sent
        self.known = 0  # the latest revision that a client may have seen

    async def run(self) -> None:
        """Load the mirror and follow the changes. Raises BftError when the cluster refuses."""
        while True:
            try:
                if self._mirror.revision == INCOMPLETE:
                    await self._load()
                async for change in self._cluster.watch(since=self._mirror.revision + 1):
                    self._mirror.apply(change.revision, change.events)
                    self._wake()
                    size = sum([len(event.entry.value) for event in change.events if event.entry is not None])
                    self._unasked += 1 + size // _CHANGE_BYTES
                    if self._unasked >= _CHANGES_UNASKED_MAX:
                        _ = self._ask_soon()
            except Compacted:  # the mirror is further behind than the history reaches back
                self._mirror.revision = INCOMPLETE
            except (NoQuorum, Overloaded, SessionLost, Timeout):
                await asyncio.sleep(_PAUSE_S)
            except ApplicationError as error:
                if error.code != "bad_operation":
                    raise
                raise EnvironmentFailure(_UNKNOWN) from error

    async def _load(self) -> None:
        """Read all entries, and the changes that the store still knows."""
        while True:
            status = kv.decode_status((await self._cluster.call(kv.encode_status())).value)
            self._mirror.begin(await self._read_entries(), status.oldest)
            if await self._replay(status.oldest, needed=status.revision + 1):
                self._mirror.complete(self.known)
                self._wake()
                return

    async def _read_entries(self) -> list[Pair]:
        """Read all entries. Each page is of a later moment; `known` becomes the revision of the last page."""
        entries: list[Pair] = []
        start: bytes | None = b""
        while start is not None:
            page = kv.decode_range((await self._cluster.query(kv.encode_range(start))).value)
            entries += page.items
            start = page.next
            self.observe_revision(page.revision)
        return entries

    async def _replay(self, since: int, needed: int) -> bool:
        """Replay the changes up to `known`; False if the store has compacted changes from revision `needed` on."""
        while since <= self.known:
            try:
                async with aclosing(self._cluster.watch(since=since, previous=True)) as changes:
                    async for change in changes:
                        self._mirror.replay(change.revision, change.events)
                        since = change.revision + 1
                        if since > self.known:
                            break
            except Compacted as error:  # the store compacts old changes while new changes come
                if error.revision > needed:
                    return False
                since = error.revision
                self._mirror.compact(since)
        return True

    def observe_revision(self, revision: int) -> None:
        """Note a revision that a client will see."""
        self.known = max(self.known, revision)

    async def reach(self, revision: int) -> None:
        """Wait until the mirror is complete and at this revision.  Raises Timeout if the events do not come."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                while self._mirror.revision < revision:
                    reached = asyncio.get_running_loop().create_future()
                    self._waiting.append((revision, reached))
                    await reached
        except TimeoutError:
            raise Timeout("too few replicas report changes", ambiguous=False) from None

    async def catch_up(self) -> None:
        """Wait until the mirror has everything that was in the store when the call began."""
        await asyncio.shield(self._ask_soon())
        await self.reach(0)  # the mirror may have begun a reload since the answer came

    def _ask_soon(self) -> asyncio.Task[None]:
        """Query the store's revision, once for all calls of the same turn of the event loop."""
        if self._next is None:
            self._next = asyncio.create_task(self._ask())
            self._queries.add(self._next)
            self._next.add_done_callback(self._answered)
        return self._next

    async def _ask(self) -> None:
        await asyncio.sleep(0)
        self._next, self._unasked = None, 0
        status = await self._cluster.store_status()
        self.observe_revision(status.revision)
        await self.reach(status.revision)
        self._mirror.compact(status.oldest)

    def _answered(self, question: asyncio.Task[None]) -> None:
        self._queries.remove(question)
        if not question.cancelled():
            question.exception()  # any remaining caller has received the error

    def _wake(self) -> None:
        if self._waiting:
            now = self._mirror.revision
            for revision, reached in self._waiting:
                if revision <= now and not reached.done():
                    reached.set_result(None)
            self._waiting = [waiting for waiting in self._waiting if waiting[0] > now]
