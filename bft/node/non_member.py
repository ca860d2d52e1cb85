"""A replica that is not a member of the current epoch: the replica will join, or was replaced or removed.

A non-member never votes, and dials the members until epoch-change proofs show an epoch that includes the replica.  A
former member serves epoch-change proofs for a while, because some clients may know no other replica.
"""

import asyncio
import os
import time
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final, NoReturn

import structlog

from bft import __version__
from bft.codec import Limits
from bft.config import ReplicaConfig
from bft.errors import Removed
from bft.net.connection import Connection, ConnectionRefused, ConnectionSettings
from bft.net.dialer import Dialer
from bft.net.listener import Listener
from bft.net.warning_log import WarningLog
from bft.node.identity import OwnIdentity
from bft.node.monitoring_port import MonitoringServer
from bft.proofs.epochs import Epochs

REMOVED_GRACE_S: Final = 600.0
WAITING_TO_JOIN: Final = "waiting to be added to the cluster"  # the `recovery_state` in the status of a joining replica
_log = structlog.get_logger()


def is_member(epochs: Epochs, replica: int, key: bytes) -> bool:
    """Whether the replica with this key is a member of the current epoch."""
    replicas = epochs.current.replicas
    return replica < len(replicas) and replicas[replica].public_key == key


class _RefusingHandler:
    """The handler of inbound connections: admits no connection, so that only epoch-change proofs are sent."""

    def admit(self, connection: Connection) -> None:
        raise ConnectionRefused("this replica is not a member of the current epoch")

    def opened(self, connection: Connection) -> None:
        pass

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        pass

    def closed(self, connection: Connection, reason: str) -> None:
        pass


class _ProofHandler(_RefusingHandler):
    """The handler of connections to a member, from which only epoch-change proofs are expected."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def admit(self, connection: Connection) -> None:
        if connection.certificate.public_key.raw != self._key:
            raise ConnectionRefused("its key is not the pinned one")


class NonMember:
    """Serves until another epoch is known."""

    def __init__(self, config: ReplicaConfig, identity: OwnIdentity, epochs: Epochs) -> None:
        self._config = config
        self._identity = identity
        self._epochs = epochs
        self._was_member = any(
            config.id < len(earlier.replicas) and earlier.replicas[config.id].public_key == identity.key.public.raw
            for earlier in epochs.configs
        )
        self._began = time.monotonic()
        self._found: asyncio.Future[Epochs] = asyncio.get_running_loop().create_future()

    async def run(self) -> Epochs:
        """Return a later epoch, as soon as one is known.  Raises Removed, or EnvironmentFailure."""
        if self._was_member:
            _log.warning("replaced or removed: serving only epoch-change proofs", seconds=REMOVED_GRACE_S)
        else:
            _log.info(WAITING_TO_JOIN, epoch=self._epochs.current.epoch)
        async with AsyncExitStack() as stack:
            admin = MonitoringServer(self._config.listen_admin, self._status)
            await admin.start()
            stack.push_async_callback(admin.stop)
            serving = asyncio.ensure_future(self._serve())
            stack.callback(serving.cancel)
            timeout_s = REMOVED_GRACE_S if self._was_member else None
            done, _ = await asyncio.wait((self._found, serving), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if serving in done:
                await serving
            if self._found in done:
                return self._found.result()
            raise Removed(
                f"replica {self._config.id} is no part of cluster {self._config.cluster.cluster} any more: epoch "
                f"{self._epochs.current.epoch} has other replicas; its files can be deleted"
            )

    async def _serve(self) -> NoReturn:
        cluster, identity, warning_log = self._config.cluster, self._identity, WarningLog()
        limits = Limits.of(cluster.parameters)
        settings = ConnectionSettings(
            cluster.domain,
            identity.subject,
            limits,
            limits.peer,
            waiting_bytes_max=0,
            epoch_proofs_since=self._epochs.since,
        )
        async with asyncio.TaskGroup() as tasks:
            for name, address in (("peer", self._config.listen_peer), ("client", self._config.listen_client)):
                accept = partial(Connection, _RefusingHandler(), settings)
                tasks.create_task(Listener(name, address, identity.server_context, accept, warning_log).serve())
            for entry in cluster.replicas:
                if entry.id != self._config.id:
                    connect = partial(Connection, _ProofHandler(entry.public_key), settings, follow=self._follow)
                    tasks.create_task(Dialer(entry.id, entry.peer, identity.client_context, connect, warning_log).run())
        raise AssertionError("these tasks run until they are cancelled")

    def _follow(self, proofs: bytes) -> None:
        """Raises InvalidMessage."""
        epochs = self._epochs.follow(proofs)
        if not self._found.done():
            self._found.set_result(epochs)

    def _status(self) -> dict[str, Any]:
        return {
            "id": self._config.id,
            "cluster": self._config.cluster.cluster,
            "epoch": self._config.cluster.epoch,
            "version": __version__,
            "pid": os.getpid(),
            "uptime_s": round(time.monotonic() - self._began, 3),
            "recovery_state": "was replaced or removed" if self._was_member else WAITING_TO_JOIN,
        }
