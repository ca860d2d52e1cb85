"""A PBFT cluster as the system under test, observed through the SDK, its processes, its status and its logs."""

import asyncio
import contextlib
import http.client
import json
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator, Collection, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeAlias

from bft import kv
from bft.client import Client, ClientSettings, connect
from bft.client.identity import CERTIFICATE_FILE, KEY_FILE
from bft.config import Address, load_cluster
from bft.errors import ApplicationError, BftError, EnvironmentFailure
from bft.ops import launcher
from bft.ops.free_addresses import free_base_port
from bft_bench.emulation.disk import prefix_for
from bft_bench.emulation.network import proxied
from bft_bench.faults import CRASH, Fault
from bft_bench.helper import BFT, output_of, spawn
from bft_bench.systems.base import BUNDLE, POLL_S, WAIT_MAX_S, ManagedSystem, System
from bft_bench.typed_store import TypedStore
from bft_crypto.ca import CertificateAuthority
from bft_crypto.keys import PrivateKey

_VICTIM: Final = 2  # not the primary, unless the view changes twice
_BATCHES_SHORT: Final = 10  # the margin before a checkpoint, to leave room for writes that are still in flight
_STORE_MIB_MIN: Final = 1024
_OPEN_S: Final = 30.0
_STATUS_TIMEOUT_S: Final = 5.0
_GONE_S: Final = 0.01
_VIEW_EVENTS: Final = {"view change started": False, "view entered": True}


ViewEvent: TypeAlias = tuple[float, int, int, bool]  # time, replica, view, whether the view was entered


@dataclass(frozen=True, slots=True)
class ViewChangeSpan:
    """The span of a view change, from the first replica leaving a view to the last correct one entering the next."""

    view: int  # the new view
    begin_s: float  # Unix time, like `end_s`
    end_s: float


def view_changes(events: Iterable[ViewEvent], correct: Collection[int]) -> list[ViewChangeSpan]:
    """Return a span for every view that all correct replicas entered after one of them left the previous view."""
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


class SdkSession:
    """Adapts this project's SDK to the `BulkSession` interface."""

    def __init__(self, client: Client, *, ordered_reads: bool = False) -> None:
        self._get = partial(client.get, ordered=True) if ordered_reads else client.get
        self._client = client

    @property
    def fast_reads(self) -> int:
        """The number of reads so far that were answered without being ordered."""
        return self._client.status().fast_reads

    @property
    def is_before_checkpoint(self) -> bool:
        interval = self._client.cluster.parameters.checkpoint_interval
        return self._client.status().last_seq % interval >= interval - _BATCHES_SHORT

    def put(self, key: bytes, value: bytes) -> Coroutine[Any, Any, object]:
        return self._client.put(key, value)

    async def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None:
        await asyncio.gather(*(self.put(key, value) for key, value in items))

    async def get(self, key: bytes) -> bytes | None:
        entry = await self._get(key)
        return None if entry is None else entry.value

    async def has_lost_history(self, key: bytes) -> bool:
        """Return whether the history of `key` no longer reaches back to the first revision.

        This orders exactly one operation, which the verdict counts.  `Client.range` would issue additional reads.
        """
        try:
            await self._client.query(kv.encode_range(key, key + b"\0", 1, revision=1), ordered=True)
        except ApplicationError as error:
            if error.code != "compacted":
                raise
            return True
        return False


class TypedSession(SdkSession):
    """A session whose puts and gets are calls of `TypedStore`."""

    def __init__(self, client: Client) -> None:
        super().__init__(client)
        self._store = client.service(TypedStore)

    async def put(self, key: bytes, value: bytes) -> None:
        await self._store.put(key.decode(), value)

    async def get(self, key: bytes) -> bytes | None:
        return await self._store.get(key.decode())


class PbftSystem(ManagedSystem):
    """A cluster created for the run.  Status checks and fault injection are only available for such a cluster."""

    can_be_slowed = True
    start_operations = 0  # executed before any load, to publish the release of a typed service
    _addresses: Sequence[Address] = ()  # each replica's status endpoint, while the cluster is running

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Create and start the cluster.  The replicas are stopped when `bft_bench.janitor.workplace` exits."""
        await self._init()
        async with contextlib.AsyncExitStack() as stack:
            if self.options.network is not None:
                self.links = await stack.enter_async_context(proxied(self.directory, self.options.network))
            behaviours: list[str] = []
            for fault in self.options.faults:
                if fault.behaviour != CRASH:
                    # The first signal begins a delayed behaviour, and the second signal ends it.
                    timed = "" if fault.at_s is None else "@signal"
                    behaviours += ["--behaviour", f"{fault.replica}={fault.behaviour}{timed}"]
            await self._up(*behaviours)
            if self.options.is_typed:
                self.start_operations = await self._operations_once_published()
            yield

    def session(self, client: int) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        """Connect a client, configured so that concurrent calls are combined into bundles of the requested size."""
        options = self.options
        settings = None
        if options.bundle is not None:
            settings = ClientSettings(
                bundles_max=options.concurrency_of(client) // options.bundle,
                bundle_operations_max=options.bundle,
                bundle_bytes_max=(options.value_size + 100) * options.bundle + 1024,
            )
        return self._connect(options.identity_of(client), settings, ordered_reads=options.ordered_reads)

    def unmeasured_session(self) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return self._connect("default", None)

    @property
    def replicas(self) -> range:
        return range(self.options.replicas)

    def pid(self, replica: int) -> int | None:
        """Return the process ID of a replica, or None if it is not running."""
        process = launcher.find(self._replica_directory(replica))
        return None if process is None else process.pid

    def pids(self) -> list[int | None]:
        """Return the process ID of each replica."""
        return [self.pid(replica) for replica in self.replicas]

    async def statuses(self) -> list[dict[str, Any] | None]:
        """Fetch the status of each replica, with None for any replica that does not respond."""
        return await asyncio.gather(*(asyncio.to_thread(_status, address) for address in self._addresses))

    async def begin(self, fault: Fault) -> None:
        """Start a fault by crashing the replica or activating its behaviour."""
        pid = self.pid(fault.replica)
        if pid is None:
            raise BftError(f"could not inject the fault {fault.behaviour}: replica {fault.replica} has already exited")
        if fault.behaviour == CRASH:
            await self.kill(fault.replica)
        else:
            os.kill(pid, signal.SIGUSR1)

    async def end(self, fault: Fault) -> None:
        """End a fault by restarting the crashed replica or deactivating its behaviour.  Raises ProcessFailed."""
        if fault.behaviour == CRASH:
            await self._up("--replica", fault.replica)
            return
        pid = self.pid(fault.replica)
        if pid is not None:
            os.kill(pid, signal.SIGUSR1)

    async def kill(self, replica: int) -> None:
        """Kill a replica with SIGKILL, and wait until its process is gone."""
        pid = self.pid(replica)
        if pid is not None:
            os.kill(pid, signal.SIGKILL)
        while self.pid(replica) is not None:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(_GONE_S)

    def view_changes(self, correct: Collection[int]) -> list[ViewChangeSpan]:
        """Read the view changes of the given replicas from their diagnostic logs."""
        return view_changes((event for replica in correct for event in self._view_events(replica)), correct)

    @contextlib.asynccontextmanager
    async def running_at_scale(self) -> AsyncIterator[SdkSession]:
        async with self.running(), self.patient_session() as session:
            yield session

    def patient_session(self) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        """Connect a client that sends bundles, and whose calls outlast a restart or a view change."""
        return self._connect(
            "default", ClientSettings(timeout_s=WAIT_MAX_S, bundles_max=16, bundle_operations_max=BUNDLE)
        )

    @property
    def victim_directory(self) -> Path:
        return self._replica_directory(_VICTIM) / "data"

    async def kill_victim(self, *, wipe: bool) -> None:
        await self.kill(_VICTIM)
        if wipe:
            await asyncio.to_thread(shutil.rmtree, self.victim_directory)

    async def bring_back_victim(self) -> None:
        executed = max([status["last_executed"] for status in await self.statuses() if status is not None])
        await self._up("--replica", _VICTIM, "--timeout", WAIT_MAX_S)
        async with asyncio.timeout(WAIT_MAX_S):
            while True:
                status = (await self.statuses())[_VICTIM]
                if status is not None and status["last_executed"] >= executed and not status["transferring"]:
                    return
                await asyncio.sleep(POLL_S)

    async def leader_changes(self) -> int:
        return max([status["view"] for status in await self.statuses() if status is not None], default=0)

    def get_command(self, key: str) -> list[str]:
        return [*BFT, "kv", "get", key, "--cluster", str(self.directory)]

    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        cluster = str(self.directory)
        file = str(scratch / "backup")
        return {
            "backup": [*BFT, "backup", cluster, "--out", file, "--fresh"],
            "verify": [*BFT, "backup", "verify", file, "--cluster", cluster],
            "restore": [*BFT, "restore", file, "--cluster", cluster, "--out", str(scratch / "restored")],
        }

    async def _init(self) -> None:
        """Run `bft cluster init`, and issue certificates for the run's tenants."""
        options = self.options
        arguments: list[object] = ["--replicas", options.replicas, "--base-port", free_base_port(options.replicas)]
        if self.store_bytes is not None:
            arguments += ["--store-mib", max(_STORE_MIB_MIN, 1 + (self.store_bytes >> 20))]
        if options.is_typed:
            arguments += ["--service", f"{TypedStore.__module__}:{TypedStore.__name__}"]
        if options.timeout_ms is not None:
            for name in ("request_timeout_ms", "view_change_timeout_ms"):
                arguments += ["--protocol", f"{name}={options.timeout_ms}"]
        if options.full_history_mib is not None:
            arguments += ["--service-option", f"history_bytes={options.full_history_mib << 20}"]
        await output_of(await spawn(*BFT, "cluster", "init", self.directory, *arguments, BFT_DURABILITY="fsync"))
        self._addresses = [replica.admin for replica in load_cluster(self.directory).replicas]
        self._add_identities()

    def _add_identities(self) -> None:
        """Use only what release 0.3.0 has as well, because `bench/tools.py compare` runs this with either build."""
        authority = CertificateAuthority.load(self.directory / "ca")
        for name in map(self.options.identity_of, range(1, self.options.identities)):
            home = self.directory / "clients" / name
            home.mkdir(mode=0o700)
            key = PrivateKey.generate()
            key.save(home / KEY_FILE)
            (home / CERTIFICATE_FILE).write_bytes(authority.issue_client(name, key.public, days=1))

    async def _up(self, *arguments: object) -> None:
        """Run `bft cluster up` with the run's durability and disk, and with the journal's throttle disabled."""
        command = (*prefix_for(self.options.disk), *BFT, "cluster", "up", self.directory, *arguments)
        await output_of(await spawn(*command, BFT_DURABILITY=self.options.durability, BFT_JOURNAL_MINUTES="0"))

    async def _operations_once_published(self) -> int:
        """Wait until a replica has executed the release's publication, and return its count of operations."""
        deadline = time.monotonic() + _OPEN_S
        while time.monotonic() < deadline:
            for status in await self.statuses():
                if status is not None and status["release"]["is_published"]:
                    return int(status["executed_operations"])
            await asyncio.sleep(POLL_S)
        raise EnvironmentFailure("`bft cluster up` did not publish the typed service; try again on a quieter machine")

    @contextlib.asynccontextmanager
    async def _connect(
        self, identity: str, settings: ClientSettings | None, *, ordered_reads: bool = False
    ) -> AsyncIterator[SdkSession]:
        async with connect(self.directory, identity=identity, timeout=_OPEN_S, settings=settings) as client:
            if self.options.is_typed:
                yield TypedSession(client)
            else:
                yield SdkSession(client, ordered_reads=ordered_reads)

    def _view_events(self, replica: int) -> list[ViewEvent]:
        found = []
        for line in (self._replica_directory(replica) / launcher.LOG_FILE).read_bytes().splitlines():
            if b"view" in line:
                with contextlib.suppress(ValueError, KeyError, TypeError):
                    entry = json.loads(line)
                    at_s = datetime.fromisoformat(entry["timestamp"]).timestamp()
                    found.append((at_s, replica, entry["view"], _VIEW_EVENTS[entry["event"]]))
        return found

    def _replica_directory(self, replica: int) -> Path:
        return self.directory / f"replica-{replica}"


class ExistingCluster(System):
    """The cluster passed with `--cluster`, which is already running and may have other users."""

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        here = [launcher.find(home) for home in self.directory.glob("replica-*")]
        self._pids = [replica.pid for replica in here if replica is not None]
        yield

    def session(self, client: int) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return PbftSystem(self.directory, self.options).session(client)

    def unmeasured_session(self) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return PbftSystem(self.directory).unmeasured_session()

    def pids(self) -> list[int]:
        """Return the process IDs of the replicas that run on this machine."""
        return self._pids


def _status(address: Address) -> dict[str, Any] | None:
    connection = http.client.HTTPConnection(address.host, address.port, timeout=_STATUS_TIMEOUT_S)
    try:
        connection.request("GET", "/status?root")
        document: dict[str, Any] = json.loads(connection.getresponse().read())
    except (OSError, http.client.HTTPException, ValueError):
        return None
    finally:
        connection.close()
    return document
