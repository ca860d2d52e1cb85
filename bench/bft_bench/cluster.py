"""The cluster that is made for a run, seen from outside: processes, status, diagnostic logs."""

import asyncio
import contextlib
import http.client
import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Collection, Iterable
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypeAlias

from bft.config import load_cluster
from bft.errors import BftError
from bft.ops import launcher
from bft.ops.certificates import CertificateRegistry, add_identity
from bft.ops.ports import free_base_port
from bft_bench.disk import SlowDisk, prefix_for
from bft_bench.faults import CRASH, Fault
from bft_bench.helper import ProcessFailed
from bft_bench.network import Links, proxied
from bft_bench.options import BenchOptions
from bft_crypto.certificates import Role

_STATUS_TIMEOUT_S: Final = 5.0
_GONE_S: Final = 0.01
_VIEW_EVENTS: Final = {"view change started": False, "view entered": True}


ViewEvent: TypeAlias = tuple[float, int, int, bool]  # time, replica, view, whether the view was entered


@dataclass(frozen=True, slots=True)
class ViewChangeSpan:
    """A view change, from the first replica that left a view to the last correct replica that entered the next."""

    view: int  # the new view
    begin_s: float  # since 1970, as for the end
    end_s: float


def view_changes(events: Iterable[ViewEvent], correct: Collection[int]) -> list[ViewChangeSpan]:
    """Every view that all correct replicas entered after a correct replica had left the previous view."""
    changes: list[ViewChangeSpan] = []
    left_s: float | None = None
    entered: dict[int, set[int]] = {}
    for at_s, replica, view, is_entered in sorted(events):
        if not is_entered:
            left_s = at_s if left_s is None else left_s
        elif left_s is not None:
            entered.setdefault(view, set()).add(replica)
            if entered[view] >= set(correct):
                changes.append(ViewChangeSpan(view, left_s, at_s))
                left_s = None
    return changes


class BenchCluster:
    """The running replicas."""

    def __init__(self, directory: Path, options: BenchOptions, links: Links | None) -> None:
        self.directory = directory
        self.links = links
        self._options = options
        self._addresses = [replica.admin for replica in load_cluster(directory).replicas]
        self.replicas: Final = range(len(self._addresses))

    def pid(self, replica: int) -> int | None:
        """The process of a replica; None when the replica does not run."""
        process = launcher.find(self._replica_directory(replica))
        return None if process is None else process.pid

    def pids(self) -> list[int | None]:
        """The process of each replica."""
        return [self.pid(replica) for replica in self.replicas]

    async def statuses(self) -> list[dict[str, Any] | None]:
        """The status of each replica; None for one that does not answer."""
        return await asyncio.gather(*(asyncio.to_thread(self._status, replica) for replica in self.replicas))

    async def begin(self, fault: Fault) -> None:
        """Let a replica crash or misbehave from now on."""
        pid = self.pid(fault.replica)
        if pid is None:
            raise BftError(f"replica {fault.replica} ended before it was to {fault.behaviour}")
        if fault.behaviour == CRASH:
            await self.kill(fault.replica)
        else:
            os.kill(pid, signal.SIGUSR1)

    async def end(self, fault: Fault) -> None:
        """Start a crashed replica again, or let one behave again.  Raises ProcessFailed."""
        if fault.behaviour == CRASH:
            await self.start(fault.replica)
        elif (pid := self.pid(fault.replica)) is not None:
            os.kill(pid, signal.SIGUSR1)

    async def kill(self, replica: int) -> None:
        """`kill -9`; returns when the process is gone."""
        if (pid := self.pid(replica)) is not None:
            os.kill(pid, signal.SIGKILL)
        while self.pid(replica) is not None:  # noqa: ASYNC110 - nothing tells of it
            await asyncio.sleep(_GONE_S)

    async def start(self, replica: int, *options: object) -> None:
        """Start a replica again, with options of `bft cluster up`.  Raises ProcessFailed."""
        await _up(self.directory, self._options, "--replica", replica, *options)

    def view_changes(self, correct: Collection[int]) -> list[ViewChangeSpan]:
        """The view changes of the given replicas, read from the diagnostic logs."""
        return view_changes((event for replica in correct for event in self._view_events(replica)), correct)

    def _view_events(self, replica: int) -> list[ViewEvent]:
        found = []
        for line in (self._replica_directory(replica) / launcher.LOG_FILE).read_bytes().splitlines():
            if b"view" in line:
                with contextlib.suppress(ValueError, KeyError, TypeError):
                    entry = json.loads(line)
                    at_s = datetime.fromisoformat(entry["timestamp"]).timestamp()
                    found.append((at_s, replica, entry["view"], _VIEW_EVENTS[entry["event"]]))
        return found

    def _status(self, replica: int) -> dict[str, Any] | None:
        address = self._addresses[replica]
        connection = http.client.HTTPConnection(address.host, address.port, timeout=_STATUS_TIMEOUT_S)
        try:
            connection.request("GET", "/status")
            document: dict[str, Any] = json.loads(connection.getresponse().read())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()
        return document

    def _replica_directory(self, replica: int) -> Path:
        return self.directory / f"replica-{replica}"


@contextlib.asynccontextmanager
async def made(options: BenchOptions, directory: Path, *, store_mib: int | None = None) -> AsyncIterator[BenchCluster]:
    """Make and start a cluster. The replicas end with `bft_bench.janitor.workplace`. Raises BftError or OSError."""
    base_port = free_base_port(options.replicas)
    limit = () if store_mib is None else ("--store-mib", store_mib)
    mib = options.full_history_mib
    history = () if mib is None else ("--service-option", f"history_bytes={mib << 20}")
    await _bft("cluster", "init", directory, "--replicas", options.replicas, "--base-port", base_port, *limit, *history)
    await asyncio.to_thread(_prepare, directory, options)
    async with contextlib.AsyncExitStack() as stack:
        links = None
        if options.network is not None:
            links = await stack.enter_async_context(proxied(directory, options.network))
        behaviours: list[str] = []
        for fault in options.faults:
            if fault.behaviour != CRASH:
                # The first signal begins a delayed behaviour, and the second signal ends the behaviour.
                timed = "" if fault.at_s is None else "@signal"
                behaviours += ["--behaviour", f"{fault.replica}={fault.behaviour}{timed}"]
        await _up(directory, options, *behaviours)
        yield BenchCluster(directory, options, links)


def _prepare(directory: Path, options: BenchOptions) -> None:
    """Give a new cluster the run's certificates."""
    with CertificateRegistry.open(directory) as registry:
        for name in map(options.identity_of, range(1, options.identities)):
            add_identity(directory / "clients" / name, registry.authority, name, Role.CLIENT, days=1)


async def _up(directory: Path, options: BenchOptions, *arguments: object) -> None:
    """`bft cluster up`, whose replicas inherit the run's durability and disk. Raises ProcessFailed."""
    await _bft("cluster", "up", directory, *arguments, durability=options.durability, disk=options.disk)


async def _bft(*arguments: object, durability: str = "fsync", disk: SlowDisk | None = None) -> None:
    """Run a `bft` command in a separate process. Raises ProcessFailed."""
    process = await asyncio.create_subprocess_exec(
        *prefix_for(disk),
        *(sys.executable, "-P", "-m", "bft.cli.main", *map(str, arguments)),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env=launcher.replica_environment() | {"BFT_DURABILITY": durability},
        start_new_session=True,  # Ctrl-C reaches only the run; the janitor then ends the command
    )
    _, err = await process.communicate()
    if process.returncode:
        raise ProcessFailed(err, process.returncode)
