"""Starting a replica from the state in its data directory, or from the genesis state of a restored cluster."""

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import ReplicaConfig
from bft.errors import DataDirectoryError, ForeignDataError, Outdated
from bft.execution.replicated_state import ReplicatedState
from bft.execution.running_release import Readiness
from bft.governance.versions import Versions
from bft.protocol.messages import GENESIS
from bft.protocol.rules.versions import OLDEST
from bft.replica import logs
from bft.replica.rounds.rounds import PausedRounds, Rounds
from bft.storage.backup import read_genesis
from bft.storage.directory import DataDirectory, Recovered
from bft.storage.snapshot import Saved, SnapshotStore

_log = logs.OWN


def require_executable(config: ReplicaConfig, versions: Versions, release: str) -> None:
    """Raise Outdated if the replica's data needs a retired version of execution, or names no release of its service."""
    subject = f"refusing to start (nothing was changed): {config.data}"
    remedy = "start the replica with it, and run `bft cluster upgrade DIR` and then `bft backup DIR --fresh --out FILE`"
    versions.require_not_retired(subject, remedy)
    if config.cluster.service != KEY_VALUE and not release:
        raise Outdated(f"{subject} names no release of {config.cluster.service}; use bft 0.5 first: {remedy}")


def set_initial_versions(cluster: ClusterConfig, state: ReplicatedState) -> None:
    """Give the empty state the versions and the release of the founding.  Raises UnknownVersion."""
    is_replaced_before_use = cluster.genesis_root is not None or cluster.epoch > 0
    if is_replaced_before_use and cluster.versions.is_retired:
        state.set_initial_versions(Versions(OLDEST, 1))
    else:
        state.set_initial_versions(cluster.versions, cluster.release)


def recover(
    config: ReplicaConfig,
    data: DataDirectory,
    recovered: Recovered,
    state: ReplicatedState,
    rounds: Rounds,
    paused: PausedRounds | None = None,
) -> bool:
    """Recover the replicated state and a new core from the data directory.  Returns False if there was nothing to do.

    Raises DataDirectoryError if the snapshot's head is damaged, or if this version cannot read the snapshot.
    Raises Outdated if the replica would have to continue under a retired version of execution, or without a release.
    """
    store = data.snapshots
    saved = recovered.saved
    genesis_root = config.cluster.genesis_root
    if store is not None:
        state.checkpoints.keep_blocks_in(store.blocks)
    if store is not None and saved is not None:
        is_lost = not _open(store, saved, state)
        if not is_lost:
            _require_usable_state(config, recovered, state)
        rounds.recover(
            recovered.records, saved.certificate, is_salvaged=saved.is_salvaged, is_lost=is_lost, paused=paused
        )
        return True
    is_first_start = not (recovered.amnesiac or recovered.record_count)
    if genesis_root is not None and not is_first_start and not config.genesis.exists():
        _log.warning("the initial state is missing, so the replica will fetch a later one", file=str(config.genesis))
        rounds.recover(recovered.records, GENESIS, is_lost=True, paused=paused)
        return True
    if genesis_root is not None:
        _begin_restored(config, state, genesis_root)
    elif config.cluster.epoch > 0 and config.genesis.exists():
        _restore(config, state)  # a recent state, so that less has to be fetched
    if config.cluster.epoch == 0:  # a later epoch begins with a state that the replica fetches
        _require_usable_state(config, recovered, state)
    if recovered.record_count or genesis_root is not None:
        rounds.recover(recovered.records, GENESIS, paused=paused)
        return True
    return False


def _require_usable_state(config: ReplicaConfig, recovered: Recovered, state: ReplicatedState) -> None:
    """After a lost disk the replica fetches a later state, so the one that it has says nothing about the cluster."""
    versions = state.in_force.versions
    if not (recovered.amnesiac or recovered.rejoining):
        require_executable(config, versions, state.release.code)
    elif state.release.readiness is Readiness.NEEDS_LATER_STATE:
        _log.info("the state is too old to execute from, so a later state is needed", version=versions.bft)


def _open(store: SnapshotStore, saved: Saved, state: ReplicatedState) -> bool:
    """Adopt the saved state.  Returns False if some of its blocks are missing."""
    try:
        if saved.is_salvaged:
            root = state.checkpoints.open_salvaged(saved.certificate.seq, saved.name)
        else:
            root = state.checkpoints.open(saved.certificate.seq, saved.name)
    except ValueError as error:
        raise ForeignDataError(
            f"{store.path}: the saved state is intact, but this version cannot read it ({error}); "
            "run the version that wrote it"
        ) from error
    return root is not None


def _begin_restored(config: ReplicaConfig, state: ReplicatedState, genesis_root: bytes) -> None:
    """Adopt the state that the cluster was restored from, and check its root."""
    if _restore(config, state) != genesis_root:
        raise DataDirectoryError(
            f"{config.genesis}: the state in this file does not match genesis_root in cluster.toml; copy it again"
        )


def _restore(config: ReplicaConfig, state: ReplicatedState) -> bytes:
    """Adopt the state in the genesis file and return its root."""
    try:
        return state.checkpoints.restore(0, read_genesis(config.genesis))
    except ValueError as error:
        raise DataDirectoryError(f"{config.genesis}: the file is damaged: {error}; copy it again") from error
