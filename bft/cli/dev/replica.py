"""The process in which `bft dev` runs one version of the source, with the replica and the gateway.

It stops at a saved checkpoint.  The next process therefore has the clients' sessions, and no batch to execute again.
"""

import asyncio
import sys
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from bft.cli.dev.members import OpenConsortium
from bft.cli.dev.source import Source
from bft.cli.dev.state import DevState
from bft.cli.dev.terminal import exit_at_signals, silenced
from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import Durability, ReplicaConfig, load_replica
from bft.consensus.effects import CheckpointTaken, Record, Stable
from bft.consensus.replica import Replica
from bft.governance.policy import Policy
from bft.ops.directory import replica_directory
from bft.ops.progress import Report
from bft.protocol.messages import CheckpointCertificate
from bft.releases.child import Parent
from bft.replica.node import Node
from bft.storage.recent_results import forget_results

CHECKPOINT_INTERVAL: Final = 2  # so that the next checkpoint is never far
_POLL_S: Final = 0.005


class _LoneReplica(Replica):
    """Forgets the checkpoints that an abrupt stop has left unsaved.

    It executes their batches again at another time and perhaps with other code, so it reaches other roots.  A replica
    with peers would take that for a wrong state, and fetch the certified one.
    """

    def recover(self, records: Iterable[Record], snapshot: CheckpointCertificate, *, is_lost: bool = False) -> None:
        kept = (record for record in records if not isinstance(record, CheckpointTaken | Stable))
        super().recover(kept, snapshot, is_lost=is_lost)


def run_version(
    source: Source,
    directory: Path,
    policy: Policy,
    page: Callable[[], AbstractAsyncContextManager[None]],
    report: Report,
    parent: Parent,
) -> None:
    """Load the source and say so.  Start at the parent's first message, and stop at its second."""
    exit_at_signals()
    sys.stdin = open(0, closefd=False)  # noqa: SIM115 (multiprocessing has closed it, but a breakpoint needs it)
    service = source.load()
    source.check_roles(policy, report)
    parent.send("loaded")
    parent.receive()
    try:
        config = _config_in(directory)
        state = DevState(service, directory, config.cluster.cluster, report)
        asyncio.run(_serve(config, state, partial(state.rebuild, policy), page(), report, parent))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def _serve(
    config: ReplicaConfig,
    state: DevState,
    rebuild: Callable[[], str],
    page: AbstractAsyncContextManager[None],
    report: Report,
    parent: Parent,
) -> None:
    forget_results(config.data)  # after an abrupt stop, other code may repeat the last batches
    with silenced():
        node = Node(config, make_replica=_LoneReplica, make_state=lambda _: state)
    node.bind()
    summary = rebuild()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(node.run())
        async with page:
            report(summary)
            parent.send("serving")
            await _next_message(parent)
        await _reach_saved_checkpoint(node)
        parent.send("stopped")
        parent.receive()  # blocks the event loop, so that no batch follows until the parent ends this process


async def _next_message(parent: Parent) -> None:
    loop = asyncio.get_running_loop()
    has_arrived = asyncio.Event()
    loop.add_reader(parent.connection, has_arrived.set)
    await has_arrived.wait()
    loop.remove_reader(parent.connection)
    parent.receive()


async def _reach_saved_checkpoint(node: Node) -> None:
    """Disconnect the clients, which send their open calls again, and wait until every proposed batch is saved."""
    node.network.close()
    node.rounds.connections.close_all()
    while node.rounds.saves.durable < node.core.last_prepared:  # a single replica prepares as it proposes
        if node.core.last_executed % CHECKPOINT_INTERVAL:
            node.executor.journal.hasten_checkpoint()
            node.wake()
        await asyncio.sleep(_POLL_S)


def _config_in(directory: Path) -> ReplicaConfig:
    """Configure the replica as one of the built-in service, so that it leaves the choice of the code to its state."""
    config = load_replica(replica_directory(directory, 0), {})  # the environment could make it listen elsewhere
    cluster = replace(config.cluster, service=KEY_VALUE, release="", service_options={})
    return replace(config, cluster=OpenConsortium.of(cluster, directory), durability=Durability.OS)
