"""A long-running cluster with permanent and short-lived clients, leases and a watch, while faults are injected.

The long run also freezes connections, changes replicas and members, restores backups and renews certificates.
"""

import asyncio
import contextlib
import os
import random
import shutil
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import pytest

from bft.client import Client, connect
from bft.common.config import Address
from bft.common.net.connection import SILENT_TICKS_MAX, TICK_S
from bft.kv import Event, EventKind
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.provisioning import PORTS_APART
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.nodes.proxy import Proxy, proxy
from tests.helpers.processes.cluster import ProcessCluster, kill, stop, wait_until

pytestmark = pytest.mark.e2e

MINUTES: Final = float(os.environ.get("SOAK_MINUTES", "30"))
WRITERS: Final = 4
KEYS: Final = 100  # per writer
PACE_S: Final = 0.03
TTL_S: Final = 1.0
TIMEOUT_S: Final = 100.0
PATIENT: Final = ("--timeout", str(TIMEOUT_S))
ADVERTISED, LISTEN = "127.0.0.2", "127.0.0.1"  # the proxies, and the replicas behind them on the same ports
DESCRIPTORS_MAX: Final = 100  # per replica; about 30 is normal

Written = tuple[int, bytes, bytes | None]  # revision, key, value; None: deleted
Disturbance = Callable[["Soak"], Awaitable[None]]


def size_of(pid: int) -> tuple[int, int]:
    """Megabytes in memory, and descriptors."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") >> 20, len(list(Path(f"/proc/{pid}/fd").iterdir()))


def some_replicas() -> Sequence[int]:
    """Choose one replica, or occasionally all of them."""
    return random.choice(([random.randrange(4)], [random.randrange(4)], range(4)))


class Proxies:
    """Proxies in front of the peer and client ports of four replicas and one replacement."""

    def __init__(self) -> None:
        base = free_base_port(5)
        self.peer_ports: Final = range(base, base + 5)
        self._running: dict[Address, Proxy] = {}
        self._stack = contextlib.AsyncExitStack()

    async def restart(self) -> None:
        """Restart to drop the frozen connections, which a proxy never closes."""
        await self.close()
        for port in [port + above for port in self.peer_ports for above in (0, PORTS_APART)]:
            at = Address(ADVERTISED, port)
            self._running[at] = await self._stack.enter_async_context(proxy(at, Address(LISTEN, port)))

    async def freeze(self, addresses: Sequence[Address], directions: Sequence[str]) -> None:
        """Freeze the connections, and return once both ends have had time to abandon them."""
        for address in addresses:
            self._running[address].hang(*directions)
        await asyncio.sleep(2 * SILENT_TICKS_MAX * TICK_S)  # paces the fault

    async def close(self) -> None:
        await self._stack.aclose()


class Soak:
    """The acknowledged writes, the events of a watch, and the growth of the processes."""

    def __init__(
        self, cluster: ProcessCluster, client: Client, proxies: Proxies, disturbances: Sequence[Disturbance]
    ) -> None:
        self._proxies = proxies
        self._disturbances = disturbances
        self._cluster = cluster
        self._client = client
        self._ends = asyncio.Event()
        self._held: dict[bytes, bytes] = {}
        self._written: list[Written] = []
        self._leases = 0
        self._told: list[Written] = []
        self._expired: Counter[bytes] = Counter()
        self._sizes: dict[str, list[tuple[int, int]]] = {}  # MB and descriptors of each process
        self._guests = 0
        self._disturbed: Counter[str] = Counter()
        self._restored: list[tuple[int, dict[bytes, bytes]]] = []  # a revision before the backup, and the restored keys

    async def run(self, seconds: float) -> None:
        first = (await self._client.store_status()).revision + 1
        watching = asyncio.create_task(self._watch(first))
        async with asyncio.TaskGroup() as tasks:
            for writer in range(WRITERS):
                tasks.create_task(self._again_and_again(self._writer(writer)))
            for task in (self._lease, self._guest, self._disturb, self._measure):
                tasks.create_task(self._again_and_again(task))
            await asyncio.sleep(seconds)  # paces the whole run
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
        """Write, delete and read keys that no other writer uses."""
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
            await asyncio.sleep(PACE_S)  # paces the load

        return act

    async def _lease(self) -> None:
        self._leases += 1
        await self._client.put(b"lease/%d" % self._leases, b"", ttl=TTL_S)
        await asyncio.sleep(TTL_S / 4)  # paces the load

    async def _guest(self) -> None:
        """Connects under the same name as the other clients, and leaves."""
        async with connect(self._cluster.directory, timeout=TIMEOUT_S) as client:
            await client.put(b"guest", b"%d" % self._guests)
        self._guests += 1

    async def _disturb(self) -> None:
        """Apply every kind of disturbance, in a new order each round.  The cluster recovers fully after each one."""
        for disturbance in random.sample(self._disturbances, len(self._disturbances)):
            if self._ends.is_set():
                return
            await disturbance(self)
            await self._until_whole()
            self._disturbed[disturbance.__name__] += 1

    async def _until_whole(self) -> None:
        await self._client.put(b"time passes", b"")
        await asyncio.to_thread(wait_until, lambda: not self._cluster.status()["findings"])

    async def _bft(self, *arguments: str | Path | int) -> None:
        await asyncio.to_thread(self._cluster.bft, *map(str, arguments))

    # --- disturbances

    async def kill_replicas(self) -> None:
        victims = some_replicas()
        for victim in victims:
            await asyncio.to_thread(kill, self._cluster, victim)
        for victim in victims:
            launcher.start(self._cluster.replica(victim))

    async def pause_replicas(self) -> None:
        pids = [self._cluster.pid(victim) for victim in some_replicas()]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            await asyncio.sleep(2)  # paces the fault
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    async def freeze_connections(self) -> None:
        """The connections to some replicas stay open and carry nothing, in one direction or in both."""
        replicas = ClusterDirectory.open(self._cluster.directory).config.replicas
        directions = random.choice((["to"], ["from"], ["to", "from"]))
        addresses = [at for victim in some_replicas() for at in (replicas[victim].peer, replicas[victim].client)]
        await self._proxies.freeze(addresses, directions)
        await self._until_whole()
        await self._proxies.restart()

    async def replace_replica(self) -> None:
        directory = self._cluster.directory
        taken = {replica.peer.port for replica in ClusterDirectory.open(directory).config.replicas}
        (spare,) = set(self._proxies.peer_ports) - taken
        place = ("--base-port", spare, "--listen", LISTEN)
        await self._bft("cluster", "reconfigure", directory, "--replace", random.randrange(4), *place)

    async def admit_and_remove_member(self) -> None:
        directory = self._cluster.directory
        name = f"m{self._disturbed.total()}"
        member = directory.parent / name
        await self._bft("member", "init", member, "--base-port", free_base_port(1))
        await self._bft("member", "join", member, directory / "cluster.toml")
        try:
            await self._bft("cluster", "up", member)
            admit = ("member", "admit", member / f"{name}.card", "--threshold", 1)
            await self._bft(*admit, "--cluster", directory, "--anyway", *PATIENT)
            await self._until_whole()
            await self._bft("member", "remove", name, "--cluster", directory, "--anyway", *PATIENT)
        finally:
            await asyncio.to_thread(stop, ProcessCluster(member))

    async def back_up_and_restore(self) -> None:
        """A second cluster begins with a fresh backup, and is read once."""
        directory, revision = self._cluster.directory, (await self._client.store_status()).revision
        file, restored = directory.parent / "backup", ProcessCluster(directory.parent / "restored")
        await self._bft("backup", directory, "--fresh", "--out", file)
        place = ("--out", restored.directory, "--base-port", free_base_port(4))
        await self._bft("restore", file, "--cluster", directory, *place)
        try:
            await self._bft("cluster", "up", restored.directory, *PATIENT)
            async with connect(restored.directory, timeout=TIMEOUT_S) as client:
                keys = [b"%d/%d" % (writer, key) for writer in range(WRITERS) for key in range(KEYS)]
                entries = await asyncio.gather(*map(client.get, keys))
        finally:
            await asyncio.to_thread(stop, restored)
        self._restored.append((revision, {key: entry.value for key, entry in zip(keys, entries, strict=True) if entry}))
        shutil.rmtree(restored.directory)
        file.unlink()

    async def renew_certificates(self) -> None:
        """The old CA is invalid afterwards, so every process that still works has loaded its new certificate."""
        directory = self._cluster.directory
        await self._bft("ca", "renew", directory, "default", "admin")
        await self._bft("member", "rotate", "ca", "--cluster", directory, *PATIENT)
        await self._until_whole()
        await self._bft("member", "rotate", "ca", "--finish", "--cluster", directory, *PATIENT)

    # --- observations

    async def _measure(self) -> None:
        processes = {f"replica {replica}": launcher.find(self._cluster.replica(replica)) for replica in range(4)}
        pids = {name: process.pid for name, process in processes.items() if process} | {"clients": os.getpid()}
        for name, pid in pids.items():
            with contextlib.suppress(OSError):  # the replica was just killed
                self._sizes.setdefault(name, []).append(size_of(pid))
        await asyncio.sleep(5)  # paces the samples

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
        for revision, restored in self._restored:
            assert restored in self._states_since(revision)
        status = self._cluster.status()
        assert not any(replica["evidence"] for replica in status["replicas"])
        for name, sizes in self._sizes.items():
            (first, _), (last, _) = sizes[0], sizes[-1]
            most = max(descriptors for _, descriptors in sizes)
            sys.stderr.write(f"{name}: {first} MB at first, {last} MB at last, {most} descriptors at most\n")
            assert most < DESCRIPTORS_MAX or name == "clients"
        sys.stderr.write(
            f"{len(self._written)} writes, {self._leases} leases, {self._guests} guests, {dict(self._disturbed)}\n"
        )

    def _states_since(self, first: int) -> Iterator[dict[bytes, bytes]]:
        """The writers' keys at revision `first`, and after each later write."""
        state: dict[bytes, bytes] = {}
        for revision, key, value in self._told:
            if revision > first:
                yield state
            if value is None:
                del state[key]
            else:
                state[key] = value
        yield state


FAULTS: Final = (Soak.kill_replicas, Soak.pause_replicas)
OPERATIONS: Final = (
    Soak.replace_replica,
    Soak.admit_and_remove_member,
    Soak.back_up_and_restore,
    Soak.renew_certificates,
)


async def soak(directory: Path, seconds: float, disturbances: Sequence[Disturbance]) -> None:
    cluster, proxies = ProcessCluster(directory / "c"), Proxies()
    place = ("--base-port", str(proxies.peer_ports[0]), "--host", ADVERTISED, "--listen", LISTEN)
    cluster.bft("cluster", "init", cluster.directory, *place)
    try:
        await proxies.restart()
        await asyncio.to_thread(cluster.up, *PATIENT)
        async with connect(cluster.directory, timeout=TIMEOUT_S) as client:
            work = Soak(cluster, client, proxies, disturbances)
            began = time.monotonic()
            await work.run(seconds)
            work.check()
            sys.stderr.write(f"{(time.monotonic() - began) / 60:.1f} minutes\n")
    finally:
        await proxies.close()
        stop(cluster)


async def test_a_short_soak_with_faults_loses_no_writes_or_events(tmp_path):
    await soak(tmp_path, 10, FAULTS)


@pytest.mark.slow
@pytest.mark.timeout(60 * MINUTES + 900)
async def test_a_long_soak_with_faults_loses_no_writes_or_events(tmp_path):
    """`make soak MINUTES=30`."""
    await soak(tmp_path, 60 * MINUTES, (*FAULTS, *FAULTS, Soak.freeze_connections, *OPERATIONS))
