"""Discovers the current epoch without a session, by asking the replicas of each known epoch for later ones."""

import asyncio
from contextlib import suppress
from typing import Final

from bft.client.identity import ClientIdentity
from bft.common.codec import Limits
from bft.common.config import ReplicaEntry
from bft.common.net.connection import ConnectionSettings, TlsConnection
from bft.common.net.resolver import timeout_after_lookup
from bft.common.proofs.epochs import Epochs
from bft.protocol.quorum import Quorums

_WAIT_S: Final = 2.0  # for each step


async def discover(epochs: Epochs, identity: ClientIdentity) -> Epochs:
    """Return `epochs`, extended by any later epochs that a replica can prove.

    The result is unchanged if a quorum is still in the last known epoch, or if no replica answers.
    """
    while later := await _Inquiry(epochs, identity).run():
        epochs = later
    return epochs


class _Inquiry:
    """A query to all replicas of one epoch. Also the event handler for its connections."""

    def __init__(self, epochs: Epochs, identity: ClientIdentity) -> None:
        self._epochs = epochs
        self._cluster = cluster = epochs.current
        self._context = identity.context
        limits = Limits.of(cluster.parameters)
        self._settings = ConnectionSettings(cluster, identity.subject, limits, limits.sdk, follow=self._follow)
        self._in_same_epoch: set[int | None] = set()
        self._later: Epochs | None = None

    async def run(self) -> Epochs | None:
        quorum = Quorums.of(len(self._cluster.replicas)).quorum
        asking = [asyncio.ensure_future(self._ask(entry)) for entry in self._cluster.located]
        try:
            for asked in asyncio.as_completed(asking):
                await asked
                if self._later is not None or len(self._in_same_epoch) >= quorum:
                    break
        finally:
            for task in asking:
                task.cancel()
            await asyncio.wait(asking)
        return self._later

    async def _ask(self, entry: ReplicaEntry) -> None:
        with suppress(OSError, ValueError):  # the resolver raises UnicodeError for some hosts
            async with timeout_after_lookup(entry.client, _WAIT_S):
                connection = await TlsConnection.dial(entry.client, entry.id, self._context, self._settings, self)
                try:
                    await asyncio.shield(connection.begun)
                finally:
                    connection.close()

    def _follow(self, proofs: bytes) -> None:
        self._later = self._epochs.follow(proofs)

    def on_open(self, connection: TlsConnection) -> None:
        self._in_same_epoch.add(connection.dialled)

    def on_readable(self, connection: TlsConnection) -> None:
        pass

    on_written = on_closed = on_readable
