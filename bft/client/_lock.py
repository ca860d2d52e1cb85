"""A fair lock, made of keys with leases.

Each client that wants the lock writes the key NAME/LEASE.  The lowest `create_revision` holds the lock, and every other
client waits until the preceding key is gone.  etcd's own clients do the same with the same keys, and so can wait for
the same locks through `bft etcd`.  Unlike etcd's clients, the SDK ignores all other keys below the name, such as those
of the lock NAME/users.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass

from bft.client._errors import LeaseLost, LockHeld
from bft.client._feeds import Change
from bft.client._kv import KeyValueClient
from bft.client._lease import Lease, held_lease
from bft.errors import Compacted
from bft.kv import Compare, Entry

WatchKey = Callable[[bytes, int], AsyncGenerator[Change, None]]  # the changes of one key, since a revision


@dataclass(frozen=True, slots=True)
class Lock:
    """A lock that is held.

    A holder may be paused until another client holds the lock, and then continue unaware.  No lock can prevent that.
    So let the guarded resource refuse the stale holder: a transaction of this cluster with `guard`, any other resource
    with the fencing `token`, which grows from holder to holder.
    """

    key: bytes
    token: int
    lease: Lease

    @property
    def guard(self) -> Compare:
        """A condition of transactions: the lock is still held."""
        return Compare.create_revision(self.key, "==", self.token)

    def check(self) -> None:
        """Raise LeaseLost if the lock may be lost."""
        self.lease.check()


@asynccontextmanager
async def held_lock(
    client: KeyValueClient, watch: WatchKey, name: bytes, *, value: bytes, ttl: float, wait: float | None
) -> AsyncIterator[Lock]:
    """The lock for a block. When the lock is lost, the block is cancelled and ends with LeaseLost."""
    async with held_lease(client, ttl) as lease:
        yield await _acquire(client, watch, lease, name, value=value, wait=wait)


async def _acquire(
    client: KeyValueClient, watch: WatchKey, lease: Lease, name: bytes, *, value: bytes, wait: float | None
) -> Lock:
    """`wait` ends only the wait for another client: a slow cluster does not make a free lock look held."""
    deadline = None if wait is None else asyncio.get_running_loop().time() + wait
    key = _key_of(name, lease.id)
    token = await client.put(key, value, lease=lease)
    while True:
        waiting, revision = await _waiting(client, name)
        if key not in waiting:
            raise LeaseLost(f"lease {lease.id} is over, and with it the place in the queue for the lock")
        before = [(entry.create_revision, other) for other, entry in waiting.items() if entry.create_revision < token]
        if not before:
            return Lock(key, token, lease)
        try:
            async with asyncio.timeout_at(deadline):
                await _until_gone(watch, max(before)[1], revision)
        except TimeoutError:
            raise LockHeld(f"another client held the lock for {wait} s") from None


def _key_of(name: bytes, lease: int) -> bytes:
    return b"%s/%x" % (name, lease)


async def holder(client: KeyValueClient, name: bytes) -> Entry | None:
    """The entry of the lock's holder."""
    waiting, _ = await _waiting(client, name)
    return min(waiting.values(), key=lambda entry: entry.create_revision, default=None)


async def _waiting(client: KeyValueClient, name: bytes) -> tuple[dict[bytes, Entry], int]:
    """The entries of the holder and all waiters, and a revision after which changes may be missing."""
    page = await client.range(prefix=name + b"/")
    found = dict(page.items)
    revision = page.revision
    while page.next is not None:
        page = await client.range(page.next, prefix=name + b"/")
        found |= dict(page.items)
    return {key: entry for key, entry in found.items() if entry.lease and key == _key_of(name, entry.lease)}, revision


async def _until_gone(watch: WatchKey, key: bytes, revision: int) -> None:
    async with aclosing(watch(key, revision + 1)) as changes:
        try:
            async for change in changes:
                if any(event.entry is None for event in change.events):
                    return
        except Compacted:
            return  # the caller looks again
