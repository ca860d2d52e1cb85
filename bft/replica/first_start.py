"""A replica's side of `bft cluster begin`.  See "The first start" in docs/consensus.md."""

import hashlib
import os
from collections.abc import Callable
from typing import Any

from bft.common.codec import Begin
from bft.common.config import ClusterConfig, Member
from bft.common.config.replica import ReplicaConfig
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs, load_epochs, store_beside
from bft.common.proofs.first_start import FirstStartOrder
from bft.protocol.messages import Seq
from bft.replica import logs
from bft.storage.directory import DirectoryLock
from bft.storage.files import rename, stopping_on_error, sync_directory
from bft.storage.first_start import Marker, Volume
from bft.storage.wal import FileWal
from bft_crypto.verifier import verify

_log = logs.OWN


def prepare_volume(config: ReplicaConfig) -> None:
    """Initialise an empty data directory with an id and with the epoch-change proofs stored next to cluster.toml.

    A replica that already has a WAL must not adopt those proofs, because it has to carry any amnesia from one epoch to
    the next.  Raises BftError.
    """
    with stopping_on_error(config.data):
        Volume(config.data).label_if_empty(Marker(config.first_start))
        is_empty = not (FileWal.exists(config.data) or (config.data / KNOWN_EPOCHS).exists())
        if is_empty and store_beside(config.cluster_file).exists():
            load_epochs(config.cluster_file).save(config.data / KNOWN_EPOCHS)


def begin_volume(config: ReplicaConfig) -> None:
    """Carry out an accepted order for a first start, unless the replica has signed something since then.

    Raises BftError.
    """
    with DirectoryLock.acquire(config.data), stopping_on_error(config.data):
        Volume(config.data).begin()


def is_too_late(epochs: Epochs, key: bytes, *, stable: Seq) -> bool:
    """Return whether a replica of the current epoch may have voted on another volume.  This is a pure function."""
    return epochs.had_earlier(key) or stable > epochs.current.parameters.begins.seq


def refusal_of(
    message: Begin,
    *,
    cluster: ClusterConfig,
    member: str,
    administrator: bytes,
    key: bytes,
    blank_id: str,
    may_have_voted: bool,
) -> str:
    """Return why the replica with this key refuses the order, or "" if it accepts.  This is a pure function."""
    if not blank_id:
        return "its volume is already in use"
    order = FirstStartOrder(key, blank_id, message.state_bytes, message.state_digest)
    if not verify(administrator, order.signing_input(cluster), message.signature):
        return f"the order for this volume is not signed by the administrator's key of {member}"
    if may_have_voted:
        return "the cluster has been running too long for a first start"
    if cluster.genesis_root is not None and key in cluster.replica_keys and not message.state_bytes:
        return "the order does not include the state that the cluster was restored from"
    return ""


class _Refused(Exception):
    """Raised when an order is refused.  The message is shown to the administrator."""


class FirstStart:
    """Handles BEGIN orders for a blank volume.

    Raises StorageFailure if the volume's files cannot be read or changed.
    """

    def __init__(self, config: ReplicaConfig, key: bytes, on_begun: Callable[[], None]) -> None:
        """`key` is the replica's public key.  `on_begun` must close the data directory and then call `begin_volume`."""
        self._config = config
        self._key = key
        self._on_begun = on_begun
        self._volume = Volume(config.data)
        self._incomplete = config.genesis.with_name(f"{config.genesis.name}.part")
        self._received_bytes = 0
        self._received_hash = hashlib.sha256()
        with stopping_on_error(config.data):
            self.blank_id = self._volume.blank_id  # empty unless the volume is blank

    def mark_used(self) -> None:
        """Mark the volume as no longer blank.  Call this before the replica signs anything."""
        self.blank_id = ""
        with stopping_on_error(self._config.data):
            self._volume.mark_used()

    def on_begin(self, message: Begin, member: Member, *, may_have_voted: bool) -> dict[str, Any]:
        """Handle one piece of an order and return the answer.

        `member` is the member that runs this replica.  `may_have_voted` means that the cluster has progressed far
        enough that the replica may already have rejoined using another volume.
        """
        reason = refusal_of(
            message,
            cluster=self._config.cluster,
            member=member.name,
            administrator=member.administrator,
            key=self._key,
            blank_id=self.blank_id,
            may_have_voted=may_have_voted,
        )
        if reason:
            return {"refusal": reason}
        try:
            self._store(message)
            if self._received_bytes == message.state_bytes:
                self._begin(message)
        except _Refused as refusal:
            return {"refusal": str(refusal)}
        except OSError as error:
            return {"refusal": f"it could not write to its volume: {error.strerror}"}
        return {"refusal": ""}

    def _store(self, message: Begin) -> None:
        """Write a piece of the state.  Each piece is synced separately, so that no call blocks the replica for long."""
        if message.offset == 0:
            self._received_bytes = 0
            self._received_hash = hashlib.sha256()
        if message.offset != self._received_bytes or message.offset + len(message.piece) > message.state_bytes:
            raise _Refused("a piece of the state arrived out of order")
        if not message.piece:
            return
        with self._incomplete.open("r+b" if message.offset else "wb") as file:
            file.seek(message.offset)
            file.write(message.piece)
            file.flush()
            os.fsync(file.fileno())
        self._received_bytes += len(message.piece)
        self._received_hash.update(message.piece)

    def _begin(self, message: Begin) -> None:
        if self._received_hash.digest() != message.state_digest:
            raise _Refused("the received state does not match the digest in the order")
        if message.state_bytes:
            rename(self._incomplete, self._config.genesis)
            sync_directory(self._config.genesis.parent)
        _log.info("the administrator has ordered the first start", volume=self.blank_id)
        self._on_begun()
