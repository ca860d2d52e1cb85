"""A replica that is not a member of the current epoch: the replica will join, or was replaced or removed.

A non-member never votes, and dials the members until epoch-change proofs show an epoch that includes the replica.  A
former member serves epoch-change proofs for a while, because some clients may know no other replica.  A joining
replica tells an administrator which versions of execution the replica knows, so that older code is never added.
"""

import asyncio
import json
import os
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final, NoReturn

import structlog

from bft import __version__
from bft.codec import Inspection, Limits, MessageType, decode_body, encode_frame
from bft.config import ReplicaConfig
from bft.errors import ConfigurationError, Removed
from bft.governance.versions import NEWEST, Versions
from bft.net.connection import HELLO_TIMEOUT_S, Connection, ConnectionRefused, ConnectionSettings
from bft.net.dialer import Dialer
from bft.net.listener import Listener
from bft.net.warning_log import WarningLog
from bft.node.identity import OwnIdentity
from bft.node.monitoring_port import MonitoringServer
from bft.proofs.epochs import Epochs
from bft.service.loader import ServiceNotFound, load_service
from bft_crypto.certificates import Role

REMOVED_GRACE_S: Final = 600.0
WAITING_TO_JOIN: Final = "waiting to be added to the cluster"  # the `recovery_state` in the status of a joining replica
_log = structlog.get_logger()


class _RefusingHandler:
    """Admits no connection, so that only epoch-change proofs pass."""

    def admit(self, connection: Connection) -> None:
        raise ConnectionRefused("this replica is no part of the current epoch")

    def opened(self, connection: Connection) -> None:
        pass

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        pass

    def closed(self, connection: Connection, reason: str) -> None:
        pass


class _StatusHandler(_RefusingHandler):
    """Admits administrators, each for a few seconds and a single question about the status."""

    def __init__(self, limits: Limits, status: Callable[[], dict[str, Any]]) -> None:
        self._limits = limits
        self._status = status

    def admit(self, connection: Connection) -> None:
        if connection.certificate.subject_identity.role is not Role.ADMIN:
            super().admit(connection)

    def opened(self, connection: Connection) -> None:
        asyncio.get_running_loop().call_later(HELLO_TIMEOUT_S, connection.abort, "")

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        kind, body = frames[0]
        if kind == MessageType.INSPECT:
            nonce = decode_body(kind, body, self._limits).unverified.nonce
            connection.send(encode_frame(Inspection(nonce, json.dumps(self._status()).encode())))
            connection.flush()
        connection.close()


class NonMember:
    """Serves until another epoch is known."""

    def __init__(self, config: ReplicaConfig, identity: OwnIdentity, epochs: Epochs) -> None:
        """Raises ConfigurationError if the service is not installed."""
        try:
            self._known = Versions(NEWEST, load_service(config.cluster.service, config.cluster.service_options).version)
        except ServiceNotFound as error:
            raise ConfigurationError(f"cluster.toml: {error}") from error
        self._config = config
        self._identity = identity
        identity.enter_epoch(config)
        self._epochs = epochs
        self._was_member = any(identity.key.public.raw in earlier.replica_keys for earlier in epochs.configs)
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
        settings_for = partial(
            ConnectionSettings,
            cluster,
            identity.subject,
            limits,
            waiting_bytes_max=0,
            epoch_proofs_since=self._epochs.since,
        )
        settings = settings_for(limits.peer)
        of_clients = _RefusingHandler() if self._was_member else _StatusHandler(limits, self._status)
        ports = (
            ("peer", self._config.listen_peer, partial(Connection, _RefusingHandler(), settings)),
            ("client", self._config.listen_client, partial(Connection, of_clients, settings_for(limits.client))),
        )
        listeners = [Listener(name, at, identity.server_context, accept, warning_log) for name, at, accept in ports]
        for listener in listeners:  # outside of the tasks, so that a port in use is the error of the process
            listener.bind()
        async with asyncio.TaskGroup() as tasks:
            for listener in listeners:
                tasks.create_task(listener.serve())
            for entry in cluster.replicas:
                connect = partial(Connection, _RefusingHandler(), settings, follow=self._follow)
                tasks.create_task(Dialer(entry.id, entry.peer, identity.client_contexts, connect, warning_log).run())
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
            "known_execution": str(self._known),
            "pid": os.getpid(),
            "uptime_s": round(time.monotonic() - self._began, 3),
            "recovery_state": "was replaced or removed" if self._was_member else WAITING_TO_JOIN,
        }
