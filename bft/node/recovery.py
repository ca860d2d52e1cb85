"""Starts a replica with the state in the data directory, or with the genesis state of a restored cluster."""

import structlog

from bft.config import ReplicaConfig
from bft.core.replica import Replica
from bft.errors import DataDirectoryError, ForeignDataError
from bft.execution.replicated_state import ReplicatedState
from bft.node.snapshots import SnapshotWriter
from bft.protocol.messages import GENESIS, CheckpointCertificate
from bft.protocol.parameters import Beginning
from bft.storage.backup import read_genesis
from bft.storage.directory import DataDirectory, Recovered
from bft.storage.snapshot import Saved, SnapshotStore

_log = structlog.get_logger()


def recover(
    config: ReplicaConfig,
    data: DataDirectory,
    recovered: Recovered,
    *,
    core: Replica,
    state: ReplicatedState,
    snapshots: SnapshotWriter,
) -> bool:
    """Recover a new core and the replicated state from the data directory; False if the state lacks blocks.

    Raises DataDirectoryError if the snapshot's head is damaged, or if this version cannot read the snapshot.
    """
    store, saved, genesis_root = data.snapshots, recovered.saved, config.cluster.genesis_root
    certificate = GENESIS if saved is None else saved.certificate
    is_whole = True
    if store is not None:
        state.keep_blocks_in(store.blocks)
    if store is not None and saved is not None:
        is_whole = _open(store, saved, state)
        snapshots.recovered(certificate)
        if saved.is_salvaged and is_whole:
            snapshots.want(certificate.seq)  # the save ends the healing
    elif genesis_root is not None:
        _begin_restored(config, state, genesis_root)
    elif config.cluster.epoch > 0 and config.genesis.exists():
        _restore(config, state)  # a recent state, so that less is to be fetched
    if recovered.records or saved is not None or genesis_root is not None:
        core.recover(recovered.records, certificate, is_lost=not is_whole)
        _log.info(
            "recovered",
            snapshot=certificate.seq,
            records=len(recovered.records),
            last_executed=core.last_executed,
            view=core.view,
        )
    snapshots.certified(core.stable)  # a new replica also saves the initial state of its first epoch
    return is_whole


def advance_epoch(begins: Beginning, *, core: Replica, snapshots: SnapshotWriter) -> None:
    """Bring a new core to where an epoch begins, with the state of the process, which is on disk."""
    certificate = CheckpointCertificate((), begins)
    snapshots.recovered(certificate)
    core.recover((), certificate)


def _open(store: SnapshotStore, saved: Saved, state: ReplicatedState) -> bool:
    """Adopt the saved state; False if the state lacks blocks."""
    try:
        root = (state.open_salvaged if saved.is_salvaged else state.open)(saved.certificate.seq, saved.name)
    except ValueError as error:
        raise ForeignDataError(
            f"{store.path}: the saved state is what was written, but this version cannot read it ({error}): "
            "run the version that wrote it"
        ) from error
    return root is not None


def _begin_restored(config: ReplicaConfig, state: ReplicatedState, genesis_root: bytes) -> None:
    """Begin with the state that the cluster was restored with."""
    if _restore(config, state) != genesis_root:
        raise DataDirectoryError(
            f"{config.genesis}: not the state whose genesis_root cluster.toml names: copy it again"
        )


def _restore(config: ReplicaConfig, state: ReplicatedState) -> bytes:
    """Adopt the state in the genesis file, and return the root."""
    try:
        return state.restore(0, read_genesis(config.genesis))
    except ValueError as error:
        raise DataDirectoryError(f"{config.genesis}: the file is damaged: {error}: copy it again") from error
