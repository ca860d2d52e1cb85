"""The systems of `bft bench scale`: what an operator does to a member, and a client that writes in bundles."""

import asyncio
import contextlib
import shutil
import sys
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final, Protocol

from bft.client import Client, ClientSettings, connect
from bft_bench.cluster import BenchCluster, made
from bft_bench.options import BenchOptions

BUNDLE: Final = 64  # writes in a signed request, or in a transaction of etcd
PATIENCE_S: Final = 600.0
POLL_S: Final = 0.1
_MEMBER: Final = 2  # the replica that is killed: no primary, unless the view changes twice
_STORE_MIB_MIN: Final = 1024


class ScaledSystem(Protocol):
    """A running system, of which one member is killed and brought back.  Methods raise BftError or OSError."""

    @property
    def data_directory(self) -> Path:
        """The files of that member."""
        ...

    def pids(self) -> Sequence[int | None]: ...

    async def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None: ...

    async def get(self, key: bytes) -> bytes | None: ...

    async def leader_changes(self) -> int:
        """A number that grows with each view change or election."""
        ...

    async def kill(self, *, wipe: bool) -> None: ...

    async def bring_back(self) -> None:
        """Start the member, and return when the member has the present state."""
        ...

    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        """The command lines for `backup`, `verify` and `restore`, in this order."""
        ...


def store_mib_for(store_bytes: int) -> int:
    """The `--store-mib` of a cluster with space for the store."""
    return max(_STORE_MIB_MIN, 1 + (store_bytes >> 20))


@contextlib.asynccontextmanager
async def started_replicas(directory: Path, *, store_bytes: int) -> AsyncIterator[ScaledSystem]:
    """Start four replicas, with space for the store.  Raises BftError or OSError."""
    settings = ClientSettings(timeout_s=PATIENCE_S, bundles_max=16, bundle_operations_max=BUNDLE)
    async with (
        made(BenchOptions(), directory, store_mib=store_mib_for(store_bytes)) as cluster,
        connect(directory, settings=settings) as client,
    ):
        yield _Replicas(cluster, client)


class _Replicas:
    """Four replicas as a `ScaledSystem`."""

    def __init__(self, cluster: BenchCluster, client: Client) -> None:
        self._cluster = cluster
        self._client = client
        self.data_directory = cluster.directory / f"replica-{_MEMBER}" / "data"
        self.pids = cluster.pids

    async def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None:
        await asyncio.gather(*(self._client.put(key, value) for key, value in items))

    async def get(self, key: bytes) -> bytes | None:
        entry = await self._client.get(key)
        return None if entry is None else entry.value

    async def leader_changes(self) -> int:
        return max([status["view"] for status in await self._cluster.statuses() if status is not None], default=0)

    async def kill(self, *, wipe: bool) -> None:
        await self._cluster.kill(_MEMBER)
        if wipe:
            await asyncio.to_thread(shutil.rmtree, self.data_directory)

    async def bring_back(self) -> None:
        executed = max([status["last_executed"] for status in await self._cluster.statuses() if status is not None])
        await self._cluster.start(_MEMBER, "--timeout", PATIENCE_S)
        async with asyncio.timeout(PATIENCE_S):
            while True:
                status = (await self._cluster.statuses())[_MEMBER]
                if status is not None and status["last_executed"] >= executed and not status["transferring"]:
                    return
                await asyncio.sleep(POLL_S)

    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        bft, cluster, file = [sys.executable, "-P", "-m", "bft.cli.main"], self._cluster.directory, scratch / "backup"
        return {
            "backup": [*bft, "backup", str(cluster), "--out", str(file), "--fresh"],
            "verify": [*bft, "backup", "verify", str(file), "--cluster", str(cluster)],
            "restore": [*bft, "restore", str(file), "--cluster", str(cluster), "--out", str(scratch / "restored")],
        }
