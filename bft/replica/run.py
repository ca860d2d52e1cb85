"""The lifecycle of a replica's process, from reading its directory to returning an exit code."""

import asyncio
import faulthandler
import gc
import os
import signal
import socket
import sys
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Any, Final

import uvloop

import bft.storage.log  # noqa: F401 (imported first, because it controls what structlog loads)
from bft.common import loaded_modules
from bft.common.config.replica import ReplicaConfig, load_replica
from bft.common.net.log_output import protect_output
from bft.common.net.tcp import allow_open_files
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs, known_epochs
from bft.consensus.replica import Replica
from bft.errors import BftError, ExitCode, Outdated, ServiceError, StorageFailure
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import UnknownVersion
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.release import top_level_of
from bft.releases.search_path import RELEASE_PATH, imported_neighbours
from bft.replica import logs
from bft.replica.allocator import keep_large_blocks, return_free_pages
from bft.replica.first_start import begin_volume, prepare_volume
from bft.replica.identity import OwnIdentity
from bft.replica.inheritance import Ending, Inheritance, Next, StateFactory
from bft.replica.local_releases import LocalReleases
from bft.replica.monitoring.server import MonitoringServer
from bft.replica.next_process import Handover, Invocation
from bft.replica.node import Node, ReplicaFactory
from bft.replica.non_member import NonMember, removed
from bft.replica.service_watch import STACK_SIGNAL
from bft.state.blocks import StateDamage
from bft.storage.directory import note_lost
from bft.storage.repair import ASIDE
from bft.storage.snapshot import DAMAGE_REPORT, report_damage
from bft.storage.wal import FileWal
from bft_crypto.keys import destroy_key

# The WAL's writer thread needs the interpreter after each system call.  With the default of 5 ms the thread would wait
# that long twice for each commit while the protocol is busy.
_SWITCH_INTERVAL_S: Final = 0.0005
# Messages are trees, which reference counting frees, so a full collection is hardly ever needed.  A collection pauses
# the replica, and since replicas allocate alike they all pause together.  Each collection must therefore be small.
_COLLECTOR_THRESHOLDS: Final = (2_000, 5, 5_000)
# The pauses before the full collections that free the previous epoch's node.
_COLLECTION_PAUSES_S: Final = (0, 1, 10, 60)
_OPEN_FILES: Final = 4096  # enough for 2,048 clients, unlike the 1,024 that many systems grant; see `file_shares`
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_SIGNAL_DELIVERY_S: Final = 0.005  # any timer lets the event loop poll first
_log = logs.OWN


def run(
    directory: Path, *, make_replica: ReplicaFactory = Replica, make_state: StateFactory = ReplicatedState
) -> ExitCode:
    """Run the replica configured in `directory` until SIGTERM or SIGINT, and return the exit code."""
    invocation = Invocation()
    protect_output()
    logs.start_rotating(directory)
    # SIGHUP is sent when a terminal closes or logs are rotated, and by default it silently kills the process.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        config = invocation.handover.config if invocation.handover else load_replica(directory)
        if make_replica is Replica and make_state is ReplicatedState:  # a behaviour may be defined next to the service
            _require_no_imported_neighbour(config.cluster.service)
    except BftError as error:
        return _fail(error, directory)
    logs.COMMON_FIELDS["replica"] = config.id
    allow_open_files(_OPEN_FILES)
    keep_large_blocks()
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    collect_in_small_steps()
    _report_crashes(config.data)
    faulthandler.register(STACK_SIGNAL, file=2, all_threads=False)  # `sys.stderr` may not be a real file
    try:
        with logs.to_stderr(config.log_level), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            handover = runner.run(serve(config, invocation.handover, make_replica=make_replica, make_state=make_state))
        if handover is not None:
            # A blocked signal waits for the next process.  Otherwise pid 1 of a container would never receive it.
            signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
            invocation.repeat(handover)
    except BftError as error:
        return _fail(error, directory)
    except StateDamage as damage:
        return _fail(_start_anew(invocation, config.data, damage), directory)
    except UnknownVersion as error:
        return _fail(_outdated(error), directory)
    except Exception:  # noqa: BLE001 (the top level: our own bug stops the replica, and is logged in full)
        _log.critical("stopped by a bug", exc_info=True)
        return ExitCode.FAILED
    return ExitCode.OK


def _require_no_imported_neighbour(service: str) -> None:
    with suppress(ServiceNotFound):  # loading the service reports an invalid name
        if imported := imported_neighbours(top_level_of(service)):
            raise ServiceError(
                f"refusing to start: Python has imported {imported[0]}, which is next to the release but not covered "
                f"by its digest; remove that file, or put the release on {RELEASE_PATH} instead of PYTHONPATH"
            )


def _report_crashes(data: Path) -> None:
    """Record crashes, so that the next start checks the whole state.  A damaged page or sector can crash LMDB."""
    with suppress(OSError):  # opening the data directory will hit the same error and report it
        data.mkdir(mode=0o700, exist_ok=True)
        create = 0 if FileWal.exists(data) else os.O_CREAT  # data of another format stays untouched
        report = os.open(data / DAMAGE_REPORT, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC | create, 0o600)
        faulthandler.enable(report)


def _start_anew(invocation: Invocation, data: Path, damage: StateDamage) -> BftError:
    """Replace this process with a new replica that heals the state.  Returns only if the replica has to stop.

    The damage interrupted the core at an unknown point, so the replica continues as it would after a crash.
    """
    _log.error("the state on disk is damaged", damage=str(damage))
    try:
        if report_damage(data, damage):
            invocation.repeat()
    except BftError as error:
        return error
    except OSError as error:
        return StorageFailure.of_file(data, error)
    return StorageFailure(f"{data}: the state was damaged again while it was being healed ({damage}); replace the disk")


def collect_in_small_steps() -> None:
    """Configure the garbage collector to examine about 10,000 objects at a time, which takes roughly 10 ms."""
    gc.set_threshold(*_COLLECTOR_THRESHOLDS)


async def serve(
    config: ReplicaConfig,
    handover: Handover | None = None,
    *,
    make_replica: ReplicaFactory = Replica,
    make_state: StateFactory = ReplicatedState,
) -> Handover | None:
    """Serve one epoch after another.  Return None after SIGTERM or SIGINT, or the handover for the next process.

    Raises the BftError, the StateDamage or the bug that stopped the replica.
    """
    with closing(LocalReleases(config, handover.installed if handover else None)) as code:
        stop = asyncio.Event()
        for number in _STOP_SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
        _check_retired_keys(config)
        identity = OwnIdentity(config, handover.identity if handover else None)
        prepare_volume(config)
        inherited = Inheritance(identity, code, known_epochs(config))
        if handover is not None:
            inherited = replace(inherited, ports=handover.ports, lock=handover.lock, paused=handover.paused)
        make_node = partial(Node, make_replica=make_replica, make_state=make_state)
        handover = await _serve_epochs(config, inherited, make_node, stop)
    if handover is not None:
        # A stop must not get lost.  From here on a signal ends the process, and an earlier one reaches `stop` now.
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        await asyncio.sleep(_SIGNAL_DELIVERY_S)
    return None if stop.is_set() else handover


def _check_retired_keys(config: ReplicaConfig) -> None:
    """Raise Removed if this replica's key was destroyed.  Delete the keys that a restore with release 0.5 set aside."""
    with suppress(OSError):  # loading the key or opening the data reports it
        if not config.key.exists():
            epochs = known_epochs(config)
            if config.read_public_key() in epochs.current.retired_keys:
                raise removed(config, epochs)
        for path in config.data.glob(f"{ASIDE}*/replica.key"):
            destroy_key(path, lambda key: key != config.read_public_key())


async def _serve_epochs(
    config: ReplicaConfig,
    inherited: Inheritance,
    make_node: Callable[[ReplicaConfig, Inheritance], Node],
    stop: asyncio.Event,
) -> Handover | None:
    key = inherited.identity.key.public.raw
    if not gc.get_freeze_count():
        loaded_modules.settle()  # the modules are permanent; a node is not
    while not stop.is_set():
        epochs = inherited.epochs
        if epochs.proofs:
            config = config.in_epoch(epochs.current, key)
            logs.COMMON_FIELDS["replica"] = config.id
        if epochs.current.unused_edit:
            _log.warning("an edited address is not used", reason=epochs.current.unused_edit)
        if key in epochs.current.replica_keys or not (config.joins or epochs.proofs):
            ending = await _serve_epoch(make_node(config, inherited), inherited.ports.get("admin"), stop)
            if not isinstance(ending, Ending):
                return ending
            inherited = ending.inheritance
            if ending.next is Next.EPOCH:
                note_lost(config.data, lost=ending.is_amnesiac)
            else:
                begin_volume(config)
        else:
            await inherited.close()
            found = await _unless(stop, NonMember(config, inherited.identity, epochs, inherited.code).run())
            inherited = inherited.afresh(found or epochs)
        inherited.epochs.save(config.data / KNOWN_EPOCHS)  # from here on this replica signs nothing in an earlier epoch
    await inherited.close()
    return None


async def _unless(stop: asyncio.Event, finding: Coroutine[Any, Any, Epochs]) -> Epochs | None:
    """Wait for `finding` and return its epochs, or return None if `stop` is set first."""
    found = asyncio.ensure_future(finding)
    stopped = asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait((found, stopped), return_when=asyncio.FIRST_COMPLETED)
        return found.result() if found.done() else None
    finally:
        found.cancel()
        stopped.cancel()
        await asyncio.gather(found, stopped, return_exceptions=True)


async def _serve_epoch(node: Node, admin_port: socket.socket | None, stop: asyncio.Event) -> Ending | Handover | None:
    """Run and close a node.  Return what the next node or the next process needs, or None after a stop."""
    config = node.config
    admin = MonitoringServer(
        config.listen_admin,
        node,
        node.network.strangers,
        lambda: node.data.wal.waiting_ns,
        lambda: node.watch.hang,
    )
    collecting = asyncio.ensure_future(_collect_earlier_node(config))
    try:
        node.bind()
        admin_port = await admin.start(admin_port)
        return_free_pages()  # recovery has read whole segments of the WAL
        _log.info(
            "serving",
            peer=str(config.listen_peer),
            client=str(config.listen_client),
            admin=str(config.listen_admin),
            durability=str(config.durability),
            epoch=config.cluster.epoch,
        )
        ending = await _until(stop, node)
        if ending is not None and ending.next is Next.PROCESS:
            return await node.hand_over({**ending.inheritance.ports, "admin": admin_port.dup()})
    finally:
        collecting.cancel()
        await admin.stop()
        await node.close()
    if ending is None:
        _log.info("stopped", last_executed=node.core.last_executed)
    return ending


async def _collect_earlier_node(config: ReplicaConfig) -> None:
    """Free the requests, batches and results of the previous epoch.

    The old node contains reference cycles, so only a full collection frees it, and only after its last timer or thread
    has released it.
    """
    if not config.cluster.epoch:
        return
    for pause_s in _COLLECTION_PAUSES_S:
        await asyncio.sleep(pause_s)
        gc.collect()


async def _until(stop: asyncio.Event, node: Node) -> Ending | None:
    async def leadership_transferred() -> None:
        await stop.wait()
        await node.transfer_leadership()

    running = asyncio.ensure_future(node.run())
    stopping = asyncio.ensure_future(leadership_transferred())
    try:
        await asyncio.wait((running, stopping), return_when=asyncio.FIRST_COMPLETED)
    finally:
        stopping.cancel()
        running.cancel()
        result, _ = await asyncio.gather(running, stopping, return_exceptions=True)
    if isinstance(result, asyncio.CancelledError):
        return None
    if isinstance(result, BaseException):
        raise _cause(result)
    return result


def _cause(error: BaseException) -> BaseException:
    """Return the error that stopped a task group, preferring one that is meant for the user."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    causes = [_cause(inner) for inner in error.exceptions]
    return next((cause for cause in causes if isinstance(cause, BftError | StateDamage)), causes[0])


def _outdated(error: UnknownVersion) -> Outdated:
    agreed = error.agreed
    known = error.known
    missing = "bft" if agreed.bft > known.bft else "service"
    return Outdated(
        f"the cluster uses execution version {agreed}, but this replica only supports up to {known}; install a newer "
        f"{missing} and restart the replica, which will resume where it stopped"
    )


def _fail(error: BftError, directory: Path) -> ExitCode:
    text = f"error: {error}\n"
    # The code that suggests these commands only knows the data directory, so the replica's directory is added here.
    for command in ("`bft replica repair", "`bft replica accept-results"):
        text = text.replace(command, f"{command} {quote(str(directory))}")
    sys.stderr.write(text)
    return error.exit_code
