"""One cluster for a long time: clients that stay, clients that come and go, leases, a watch, and faults meanwhile."""

import asyncio
import contextlib
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import pytest

from bft.client import Client, connect
from bft.kv import Event, EventKind
from bft.ops import launcher
from tests.e2e.harness import Cluster, kill, wait_until

pytestmark = pytest.mark.e2e

MINUTES: Final = float(os.environ.get("SOAK_MINUTES", "30"))
WRITERS: Final = 4
KEYS: Final = 100  # of each writer
PACE_S: Final = 0.03
TTL_S: Final = 1.0
DESCRIPTORS_MAX: Final = 100  # of a replica, which has about 30

Written = tuple[int, bytes, bytes | None]  # revision, key, value; None: deleted


def size_of(pid: int) -> tuple[int, int]:
    """Megabytes in memory, and descriptors."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") >> 20, len(list(Path(f"/proc/{pid}/fd").iterdir()))


class Soak:
    """The acknowledged writes, the events of a watch, and the growth of the processes."""

    def __init__(self, cluster: Cluster, client: Client) -> None:
        self._cluster = cluster
        self._client = client
        self._ends = asyncio.Event()
        self._held: dict[bytes, bytes] = {}
        self._written: list[Written] = []
        self._leases = 0
        self._told: list[Written] = []
        self._expired: Counter[bytes] = Counter()
        self._sizes: dict[str, list[tuple[int, int]]] = {}  # MB and descriptors of each process
        self._guests = self._faults = 0

    async def run(self, seconds: float) -> None:
        first = (await self._client.store_status()).revision + 1
        watching = asyncio.create_task(self._watch(first))
        async with asyncio.TaskGroup() as tasks:
            for writer in range(WRITERS):
                tasks.create_task(self._again_and_again(self._writer(writer)))
            for task in (self._lease, self._guest, self._fault, self._measure):
                tasks.create_task(self._again_and_again(task))
            await asyncio.sleep(seconds)
            self._ends.set()
        while self._expired.total() < self._leases or len(self._told) < len(self._written):
            await self._client.put(b"time passes", b"")  # leases end with ordered operations
            await asyncio.sleep(0.1)
        watching.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watching

    async def _again_and_again(self, act: Callable[[], Awaitable[None]]) -> None:
        while not self._ends.is_set():
            await act()

    def _writer(self, writer: int) -> Callable[[], Awaitable[None]]:
        """Writes, deletes and reads keys that no other writes."""
        chance = random.Random(writer)

        async def act() -> None:
            key = b"%d/%d" % (writer, chance.randrange(KEYS))
            entry = await self._client.get(key)
            assert (entry.value if entry else None) == self._held.get(key)
            if entry and chance.random() < 0.2:
                self._written.append(((await self._client.delete(key)).revision, key, None))
                del self._held[key]
            else:
                value = chance.randbytes(chance.randrange(1000))
                self._written.append((await self._client.put(key, value), key, value))
                self._held[key] = value
            await asyncio.sleep(PACE_S)

        return act

    async def _lease(self) -> None:
        self._leases += 1
        await self._client.put(b"lease/%d" % self._leases, b"", ttl=TTL_S)
        await asyncio.sleep(TTL_S / 4)

    async def _guest(self) -> None:
        """Connects under the same name as the other clients, and leaves."""
        async with connect(self._cluster.directory, timeout=100.0) as client:
            await client.put(b"guest", b"%d" % self._guests)
        self._guests += 1

    async def _fault(self) -> None:
        victims = random.choice(([random.randrange(4)], [random.randrange(4)], range(4)))
        if len(victims) == 1 and random.random() < 0.5:
            pid = self._cluster.pid(victims[0])
            os.kill(pid, signal.SIGSTOP)
            await asyncio.sleep(2)
            os.kill(pid, signal.SIGCONT)
        else:
            for victim in victims:
                await asyncio.to_thread(kill, self._cluster, victim)
            for victim in victims:
                launcher.start(self._cluster.replica(victim))
        await asyncio.to_thread(wait_until, lambda: not self._cluster.status()["findings"])
        self._faults += 1

    async def _measure(self) -> None:
        processes = {f"replica {replica}": launcher.find(self._cluster.replica(replica)) for replica in range(4)}
        pids = {name: process.pid for name, process in processes.items() if process} | {"clients": os.getpid()}
        for name, pid in pids.items():
            with contextlib.suppress(OSError):  # the replica was just killed
                self._sizes.setdefault(name, []).append(size_of(pid))
        await asyncio.sleep(5)

    async def _watch(self, first: int) -> None:
        async for change in self._client.watch(since=first):
            for event in change.events:
                self._note(event)

    def _note(self, event: Event) -> None:
        if event.kind is EventKind.EXPIRE:
            self._expired[event.key] += 1
        elif event.key[:1].isdigit():
            self._told.append((event.revision, event.key, event.entry.value if event.entry else None))

    def check(self) -> None:
        assert self._told == sorted(self._written)
        assert set(self._expired.values()) == {1}
        status = self._cluster.status()
        assert not any(replica["evidence"] for replica in status["replicas"])
        for name, sizes in self._sizes.items():
            (first, _), (last, _) = sizes[0], sizes[-1]
            most = max(descriptors for _, descriptors in sizes)
            sys.stderr.write(f"{name}: {first} MB at first, {last} MB at last, {most} descriptors at most\n")
            assert most < DESCRIPTORS_MAX or name == "clients"
        sys.stderr.write(
            f"{len(self._written)} writes, {self._leases} leases, {self._guests} guests, {self._faults} faults\n"
        )


async def soak(cluster: Cluster, seconds: float) -> None:
    cluster.up()
    async with connect(cluster.directory, timeout=100.0) as client:
        work = Soak(cluster, client)
        began = time.monotonic()
        await work.run(seconds)
        work.check()
        sys.stderr.write(f"{(time.monotonic() - began) / 60:.1f} minutes\n")


async def test_a_cluster_that_works_through_faults_loses_no_write_and_no_event(cluster):
    await soak(cluster, seconds=10)


@pytest.mark.slow
@pytest.mark.timeout(60 * MINUTES + 300)
async def test_a_cluster_that_works_for_long_loses_no_write_and_no_event(cluster):
    """`make soak MINUTES=30`."""
    await soak(cluster, seconds=60 * MINUTES)
