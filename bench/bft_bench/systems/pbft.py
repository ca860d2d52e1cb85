"""A PBFT cluster as the system under test, observed through the SDK, its processes and its statuses."""

import asyncio
import contextlib
import shutil
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
from msgspec import structs

from bft import kv
from bft.client import Client, ClientSettings, connect
from bft.common.config import ClusterConfig, load_cluster
from bft.common.config.policy import policy_document, read_policy
from bft.common.config.settings import parameter_tables
from bft.errors import ApplicationError, BftError
from bft.ops.founding.certificates import add_identity
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.running.readiness import last_message
from bft.sim.behaviours.custom import FAILURE, BehaviourFailed
from bft_bench.documents import RecordedOptions
from bft_bench.emulation.network import proxied
from bft_bench.faults import CRASH, FREEZE, Fault
from bft_bench.helper import BFT, output_of, spawn
from bft_bench.options import BenchOptions
from bft_bench.systems.base import BUNDLE, POLL_S, WAIT_MAX_S, ManagedSystem, System
from bft_bench.systems.processes import ReplicaControl, ReplicaProcesses
from bft_bench.systems.statuses import Status, StatusReader
from bft_bench.user_code import environment_for
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Role

_VICTIM: Final = 2  # counted from the primary
_BATCHES_SHORT: Final = 10  # the margin before a checkpoint, to leave room for writes that are still in flight
_STORE_MIB_MIN: Final = 1024
_TRACEBACK_LINES: Final = 60


class _Printed(msgspec.Struct):
    """A line of a replica's log with text that was written to its standard error."""

    logger: Literal["stderr"]
    event: str


class SdkSession:
    """Adapts this project's SDK to the `BulkSession` interface."""

    def __init__(self, client: Client, *, ordered_reads: bool = False) -> None:
        self._get = partial(client.get, ordered=True) if ordered_reads else client.get
        self.client = client

    @property
    def fast_reads(self) -> int:
        """The number of reads so far that were answered without being ordered."""
        return self.client.status().fast_reads

    @property
    def is_before_checkpoint(self) -> bool:
        interval = self.client.cluster.parameters.checkpoint_interval
        return self.client.status().last_seq % interval >= interval - _BATCHES_SHORT

    def put(self, key: bytes, value: bytes) -> Coroutine[Any, Any, object]:
        return self.client.put(key, value)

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
            await self.client.query(kv.encode_range(key, key + b"\0", 1, revision=1), ordered=True)
        except ApplicationError as error:
            if error.code != "compacted":
                raise
            return True
        return False


class PbftSystem(ManagedSystem):
    """A cluster created for the run.  Status checks and fault injection are only available for such a cluster."""

    startup_operations = 0  # executed before any load, because `bft cluster up` publishes a custom service's release
    _reader: StatusReader  # while the cluster is running
    _victim = _VICTIM  # the replica that was killed last

    @classmethod
    def unsupported(cls, options: BenchOptions) -> list[str]:  # noqa: ARG003 (all are supported)
        return []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Create and start the cluster.  The replicas are stopped when `bft_bench.janitor.workplace` exits."""
        await self._init()
        async with contextlib.AsyncExitStack() as stack:
            if self.options.network is not None:
                self.links = await stack.enter_async_context(proxied(self.directory, self.options.network))
            await self._start()
            self._reader = await asyncio.to_thread(StatusReader, self.directory)
            stack.push_async_callback(self._reader.aclose)
            counts = [status.executed_operations for status in await self.statuses() if status is not None]
            self.startup_operations = max(counts, default=0)
            yield

    def session(self, client: int) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        """Connect a client, configured so that concurrent calls are combined into bundles of the requested size."""
        options = self.options
        settings = ClientSettings(timeout_s=options.timeout_s)
        if options.bundle is not None:
            settings = replace(
                settings,
                bundles_max=options.concurrency_of(client) // options.bundle,
                bundle_operations_max=options.bundle,
                bundle_bytes_max=max(settings.bundle_bytes_max, (options.value_size + 100) * options.bundle + 1024),
            )
        return self._connect(options.identity_of(client), settings, ordered_reads=options.ordered_reads)

    def unmeasured_session(self) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return self._connect("default", None)

    @property
    def replicas(self) -> range:
        return range(self.options.replicas)

    def pids(self) -> list[int | None]:
        """Return the process ID of each replica."""
        return [ReplicaProcesses(self.directory).pid(replica) for replica in self.replicas]

    async def statuses(self, *, needs_root: bool = False) -> list[Status]:
        return await self._reader.read(needs_root=needs_root)

    def actual_options(self, given: RecordedOptions, statuses: Sequence[Status]) -> RecordedOptions:
        return _actual_options(given, self._reader.config, statuses)

    async def begin(self, fault: Fault) -> None:
        """Start a fault by crashing or freezing the replica, or by activating its behaviour."""
        number = {CRASH: signal.SIGKILL, FREEZE: signal.SIGSTOP}.get(fault.behaviour) or self._signal_for(fault)
        if not await self._control_of(fault.replica).send_signal(fault.replica, number):
            raise BftError(f"could not inject the fault {fault.behaviour}: replica {fault.replica} has already exited")

    async def end(self, fault: Fault) -> None:
        """End a fault by restarting or thawing the replica, or by deactivating its behaviour.  Raises BftError."""
        control = self._control_of(fault.replica)
        if fault.behaviour == CRASH:
            await self._up(control, "--replica", fault.replica)
        else:
            number = signal.SIGCONT if fault.behaviour == FREEZE else self._signal_for(fault)
            await control.send_signal(fault.replica, number)

    def require_working_behaviour(self, replica: int) -> None:
        """If a custom behaviour has ended this local replica, print the traceback and raise BehaviourFailed."""
        lines = launcher.tail(self._replica_directory(replica) / launcher.LOG_FILE, _TRACEBACK_LINES)
        reason = last_message(lines)
        if reason.startswith(FAILURE):
            for line in lines:
                with contextlib.suppress(msgspec.DecodeError):  # not a line that the replica's code has printed
                    sys.stderr.write(f"{msgspec.json.decode(line, type=_Printed).event}\n")
            raise BehaviourFailed(reason)

    @contextlib.asynccontextmanager
    async def running_at_scale(self) -> AsyncIterator[SdkSession]:
        """Run the cluster with a client that sends bundles, and whose calls outlast a restart or a view change."""
        settings = ClientSettings(timeout_s=WAIT_MAX_S, bundles_max=16, bundle_operations_max=BUNDLE)
        async with self.running(), self._connect("default", settings) as session:
            yield session

    @property
    def victim_directory(self) -> Path:
        return self._replica_directory(self._victim) / "data"

    async def kill_victim(self, *, wipe: bool) -> None:
        self._victim = (await self.primary() + _VICTIM) % self.options.replicas
        await self._control_of(self._victim).send_signal(self._victim, signal.SIGKILL)
        if wipe:
            await asyncio.to_thread(shutil.rmtree, self.victim_directory)

    async def bring_back_victim(self) -> None:
        executed = max([status.last_executed for status in await self.statuses() if status is not None])
        await self._up(self._control_of(self._victim), "--replica", self._victim, "--timeout", WAIT_MAX_S)
        async with asyncio.timeout(WAIT_MAX_S):
            while True:
                status = (await self.statuses())[self._victim]
                if status is not None and status.last_executed >= executed and not status.transferring:
                    return
                await asyncio.sleep(POLL_S)

    async def primary(self) -> int:
        return await self.leader_changes() % self.options.replicas

    async def leader_changes(self) -> int:
        return max([status.view for status in await self.statuses() if status is not None], default=0)

    def get_command(self, key: str) -> list[str]:
        return [*BFT, "kv", "get", key, "--cluster", str(self.directory)]

    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        cluster = str(self.directory)
        file = str(scratch / "backup")
        restored = ["--out", str(scratch / "restored"), "--trust-edited"]  # by `_save`
        return {
            "backup": [*BFT, "backup", cluster, "--out", file],
            "verify": [*BFT, "backup", "verify", file, "--cluster", cluster],
            "restore": [*BFT, "restore", file, "--cluster", cluster, *restored],
        }

    async def _init(self) -> None:
        """Run `bft cluster init`, and issue certificates for the run's tenants."""
        options = self.options
        arguments: list[object] = ["--replicas", options.replicas, "--base-port", free_base_port(options.replicas)]
        if self.store_bytes is not None:
            arguments += ["--store-mib", max(_STORE_MIB_MIN, 1 + (self.store_bytes >> 20))]
        if options.service is not None:
            arguments += ["--service", options.service]
        if options.full_history_mib is not None:
            arguments += ["--service-option", f"history_bytes={options.full_history_mib << 20}"]
        environment = environment_for(options.service) | {"BFT_DURABILITY": "fsync"}
        await output_of(await spawn(*BFT, "cluster", "init", self.directory, *arguments, **environment))
        if options.protocol:  # no command writes the internal settings
            self._save(replace(load_cluster(self.directory), parameters=options.parameters))
        self._add_identities()

    def _save(self, config: ClusterConfig) -> None:
        """Replace every copy of the configuration."""
        text = config.dump()
        for home in (self.directory, *map(self._replica_directory, self.replicas)):
            (home / "cluster.toml").write_text(text)

    def _add_identities(self) -> None:
        """Create the tenants, with the roles of `default`."""
        config = load_cluster(self.directory)
        policy = policy_document(config.policy)
        policy["grants"]["*"] = policy["grants"]["default"]
        self._save(replace(config, policy=read_policy(policy, "the benchmark's policy")))
        authority = CertificateAuthority.load(self.directory / "ca")
        for name in map(self.options.identity_of, range(1, self.options.identities)):
            add_identity(self.directory / "clients" / name, authority, name, Role.CLIENT, days=1)

    def _control_of(self, replica: int) -> ReplicaControl:
        return ReplicaProcesses(self.directory)

    def _service_environment(self) -> dict[str, str]:
        return environment_for(self.options.service)

    async def _start(self) -> None:
        """Start all replicas, and wait until the cluster makes progress."""
        await self._up(ReplicaProcesses(self.directory), *self._behaviours_of(self.replicas))

    def _behaviours_of(self, replicas: Sequence[int]) -> list[str]:
        """Return the arguments that prepare these replicas for every lie, because any of them may lead by then."""
        prepared = " + ".join(f"on_signal({trigger}, {lie})" for lie, trigger in self._triggers.items())
        return [f"--behaviour={replica}={prepared}" for replica in replicas if prepared]

    @property
    def _triggers(self) -> dict[str, int]:
        """The number of the trigger for each behaviour of the run."""
        lies = dict.fromkeys(fault.behaviour for fault in self.options.faults if not fault.is_outage)
        return {lie: trigger for trigger, lie in enumerate(lies)}

    def _signal_for(self, fault: Fault) -> int:
        """Return the signal that begins a behaviour, and ends it again."""
        from bft.sim.run_byzantine import signal_of  # noqa: PLC0415 (the load's processes need no replica's code)

        return signal_of(self._triggers[fault.behaviour])

    async def _up(self, control: ReplicaControl, *arguments: object) -> None:
        """Run `bft cluster up` with the run's durability and disk, and with the journal's throttle disabled."""
        options = self.options
        journal = {"BFT_JOURNAL_RATE": "0B/s", "BFT_JOURNAL_SIZE": "4GiB"}  # a long run must not fill the disk
        environment = {"BFT_DURABILITY": options.durability} | journal | self._service_environment()
        await control.up(
            list(map(str, arguments)), environment, None if options.disk is None else options.disk.delay_ms
        )

    @contextlib.asynccontextmanager
    async def _connect(
        self, identity: str, settings: ClientSettings | None, *, ordered_reads: bool = False
    ) -> AsyncIterator[SdkSession]:
        async with connect(self.directory, identity=identity, settings=settings) as client:
            yield SdkSession(client, ordered_reads=ordered_reads)

    def _replica_directory(self, replica: int) -> Path:
        return self.directory / f"replica-{replica}"


class ExistingCluster(System):
    """The cluster passed with `--cluster`, which is already running and may have other users."""

    supported = ("--ordered-reads", "--service")

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        here = [launcher.find(home) for home in sorted(self.directory.glob("replica-*"))]
        self._pids = [replica.pid for replica in here if replica is not None]
        self._config = load_cluster(self.directory)
        self._reader = None
        async with contextlib.AsyncExitStack() as stack:
            with contextlib.suppress(BftError):  # the run notes that the replicas have not reported
                self._reader = await asyncio.to_thread(StatusReader, self.directory)
                self._config = self._reader.config
                stack.push_async_callback(self._reader.aclose)
            yield

    async def statuses(self, *, needs_root: bool = False) -> list[Status]:
        if self._reader is None:
            return [None] * len(self._config.replicas)
        return await self._reader.read(needs_root=needs_root)

    def wall_clock_lead_s(self, replica: int) -> float:
        return 0.0 if self._reader is None else self._reader.clock_leads_s.get(replica, 0.0)

    def actual_options(self, given: RecordedOptions, statuses: Sequence[Status]) -> RecordedOptions:
        return _actual_options(given, self._config, statuses)

    def session(self, client: int) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return PbftSystem(self.directory, self.options).session(client)

    def unmeasured_session(self) -> contextlib.AbstractAsyncContextManager[SdkSession]:
        return PbftSystem(self.directory).unmeasured_session()

    def pids(self) -> list[int]:
        """Return the process IDs of the replicas that run on this machine."""
        return self._pids


def _actual_options(given: RecordedOptions, config: ClusterConfig, statuses: Sequence[Status]) -> RecordedOptions:
    """Describe a cluster with the settings in force that most replicas report, and every durability among them."""
    answers = [status for status in statuses if status is not None]
    protocol = {key: value for table in parameter_tables(config.parameters).values() for key, value in table.items()}
    for settings, _ in Counter(tuple(status.settings.items()) for status in answers).most_common(1):
        protocol.update(settings)
    durability = ", ".join(sorted({status.durability for status in answers})) or "unknown"
    return structs.replace(
        given, replicas=len(config.replicas), service=config.service, durability=durability, protocol=protocol
    )
