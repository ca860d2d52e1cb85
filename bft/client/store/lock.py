"""A fair lock, built from keys with leases.

Each client that wants the lock writes the key NAME/LEASE. The key with the lowest `create_revision` holds the lock, and
every other client waits for the preceding key to be deleted. etcd's own clients use the same algorithm and the same
keys, so they can compete for the same locks through `bft etcd`. Unlike etcd's clients, the SDK ignores all other keys
under the name, such as those of the lock NAME/users.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from functools import partial

from bft.client._errors import LeaseLost, LockHeld
from bft.client._feeds import Change
from bft.client._held_leases import HeldLeases
from bft.client.store.keys import KeyValueClient
from bft.client.store.lease import Lease, held_with_lease
from bft.errors import Compacted
from bft.kv import Compare, Entry

type WatchKey = Callable[[bytes, int], AsyncGenerator[Change]]  # the changes of one key, since a revision


@dataclass(frozen=True, slots=True)
class Lock:
    """A lock held by this client, as returned by `Client.lock`.

    A process can be paused until another client has acquired the lock, and then resume without noticing. No lock can
    prevent this, so the protected resource has to reject stale holders. For transactions on this cluster, use `guard`.
    For any other resource, use the fencing `token`, which increases with each new holder.
    """

    key: bytes
    token: int
    lease: Lease

    @property
    def guard(self) -> Compare:
        """A transaction condition that is true only while this lock is still held."""
        return Compare.create_revision(self.key, "==", self.token)

    def check(self) -> None:
        """Raise LeaseLost if the lock may have been lost."""
        self.lease.check()


def held_lock(
    client: KeyValueClient,
    watch: WatchKey,
    name: bytes,
    *,
    value: bytes,
    ttl: float,
    wait: float | None,
    leases: HeldLeases,
) -> AbstractAsyncContextManager[Lock]:
    """Hold a lock for the duration of a block. If the lock is lost, cancel the block and raise LeaseLost."""
    acquire = partial(_acquire, client, watch, name=name, value=value, wait=wait)
    return held_with_lease(client, ttl, leases, acquire)


async def _acquire(
    client: KeyValueClient, watch: WatchKey, lease: Lease, name: bytes, *, value: bytes, wait: float | None
) -> Lock:
    """Acquire the lock. `wait` only limits waiting for other clients, so a slow cluster cannot make it look held."""
    deadline = None if wait is None else asyncio.get_running_loop().time() + wait
    key = _key_of(name, lease.id)
    token = await client.put(key, value, lease=lease)
    while True:
        waiting, revision = await _waiting(client, name)
        if key not in waiting:
            raise LeaseLost(f"lease {lease.id} ended while the client was waiting for the lock")
        before = [(entry.create_revision, other) for other, entry in waiting.items() if entry.create_revision < token]
        if not before:
            return Lock(key, token, lease)
        try:
            async with asyncio.timeout_at(deadline):
                await _until_gone(watch, max(before)[1], revision)
        except TimeoutError:
            raise LockHeld(f"the lock is still held by another client after waiting {wait} s") from None


def _key_of(name: bytes, lease: int) -> bytes:
    return b"%s/%x" % (name, lease)


async def holder(client: KeyValueClient, name: bytes) -> Entry | None:
    """Return the entry of the lock's holder, or None if the lock is free."""
    waiting, _ = await _waiting(client, name)
    return min(waiting.values(), key=lambda entry: entry.create_revision, default=None)


async def _waiting(client: KeyValueClient, name: bytes) -> tuple[dict[bytes, Entry], int]:
    """Return the entries of the holder and all waiters, and the revision at which they were read."""
    found = await client.range(prefix=name + b"/")
    waiting = {key: entry for key, entry in found.items if entry.lease and key == _key_of(name, entry.lease)}
    return waiting, found.revision


async def _until_gone(watch: WatchKey, key: bytes, revision: int) -> None:
    async with aclosing(watch(key, revision + 1)) as changes:
        try:
            async for change in changes:
                if any(event.entry is None for event in change.events):
                    return
        except Compacted:
            return  # the caller checks again
