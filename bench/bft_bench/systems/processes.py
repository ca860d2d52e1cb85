"""Start and signal the replicas of a run.  This code runs on the replicas' machine, whether local or remote."""

import asyncio
import os
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from bft.ops.directory import replica_directory
from bft.ops.machines import launcher
from bft_bench.emulation.disk import SlowDisk, prefix_for
from bft_bench.helper import BFT, output_of, spawn

_GONE_S: Final = 0.01


class ReplicaControl(Protocol):
    """Controls the replicas on one machine.  The methods raise BftError or OSError."""

    async def up(self, arguments: Sequence[str], environment: Mapping[str, str], sync_delay_ms: float | None) -> None:
        """Run `bft cluster up` with these further arguments and variables."""

    async def send_signal(self, replica: int, number: int) -> bool:
        """Signal a replica, and return whether it was running.  After SIGKILL, wait until its process is gone."""


class ReplicaProcesses:
    """The `ReplicaControl` of the replicas in a cluster's directory on this machine."""

    def __init__(self, directory: Path) -> None:
        self._directory: Final = directory

    def pid(self, replica: int) -> int | None:
        """Return the process ID of a replica, or None if it is not running."""
        process = launcher.find(replica_directory(self._directory, replica))
        return None if process is None else process.pid

    async def up(self, arguments: Sequence[str], environment: Mapping[str, str], sync_delay_ms: float | None) -> None:
        prefix = prefix_for(None if sync_delay_ms is None else SlowDisk(sync_delay_ms))
        await output_of(await spawn(*prefix, *BFT, "cluster", "up", self._directory, *arguments, **environment))

    async def send_signal(self, replica: int, number: int) -> bool:
        pid = self.pid(replica)
        if pid is None:
            return False
        os.kill(pid, number)
        if number == signal.SIGKILL:
            while self.pid(replica) is not None:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(_GONE_S)
        return True
