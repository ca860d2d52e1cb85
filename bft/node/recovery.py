"""Starts a replica with the state in the data directory, or with the genesis state of a restored cluster."""

import structlog

from bft.config import ReplicaConfig
from bft.core.replica import Replica
from bft.errors import DataDirectoryError, ForeignDataError
from bft.execution.replicated_state import ReplicatedState
from bft.node.snapshots import SnapshotWriter
from bft.protocol.messages import CheckpointCertificate
from bft.protocol.parameters import Beginning
from bft.state.trie import MerkleTrie
from bft.storage.backup import read_genesis
from bft.storage.directory import DataDirectory, Recovered

_log = structlog.get_logger()


def recover(
    config: ReplicaConfig,
    data: DataDirectory,
    recovered: Recovered,
    *,
    core: Replica,
    state: ReplicatedState,
    snapshots: SnapshotWriter,
) -> None:
    """Recover a new core and the replicated state from the data directory.

    Raises DataDirectoryError if the snapshot is damaged, or if this version cannot read the snapshot.
    """
    genesis_root = config.cluster.genesis_root
    if recovered.items is None and genesis_root is not None:
        _begin_restored(config, state, genesis_root)
    elif recovered.items is None and config.cluster.epoch > 0 and config.genesis.exists():
        state.restore(0, read_genesis(config.genesis).items())  # a recent state, so that less is to be fetched
    if recovered.items is not None:
        certificate = recovered.certificate
        items = dict(recovered.items)
        try:
            recovered.check_root(state.restore(certificate.seq, items.items()))
        except ValueError as error:
            recovered.check_root(MerkleTrie().update(items).root)
            raise ForeignDataError(
                f"{recovered.path}: the saved state is what was written, but this version cannot read it ({error}): "
                "run the version that wrote it"
            ) from error
        if (saved := state.trie_at(certificate.seq)) is not None:
            snapshots.recovered(saved, certificate)
    if recovered.records or recovered.items is not None or genesis_root is not None:
        core.recover(recovered.records, recovered.certificate)
        _log.info(
            "recovered",
            snapshot=recovered.certificate.seq,
            records=len(recovered.records),
            last_executed=core.last_executed,
            view=core.view,
        )
    snapshots.certified(core.stable)  # a new replica also saves the initial state of its first epoch
    if data.fetched is not None and (nodes := state.keep_fetched(data.fetched)):
        _log.info("state transfer resumed after the restart", nodes_received=nodes)


def advance_epoch(begins: Beginning, *, core: Replica, state: ReplicatedState, snapshots: SnapshotWriter) -> None:
    """Bring a new core to where an epoch begins, with the state of the process, which is on disk."""
    certificate = CheckpointCertificate((), begins)
    if (held := state.trie_at(begins.seq)) is not None:
        snapshots.recovered(held, certificate)
    core.recover((), certificate)


def _begin_restored(config: ReplicaConfig, state: ReplicatedState, genesis_root: bytes) -> None:
    """Begin with the state that the cluster was restored with."""
    if state.restore(0, read_genesis(config.genesis).items()) != genesis_root:
        raise DataDirectoryError(
            f"{config.genesis}: not the state whose genesis_root cluster.toml names: copy it again"
        )
