"""The latest state that some backups prove: the highest checkpoint, and the later batches executed on it.

For each sequence number the batch is chosen as in a view change (OSDI'99 §4.4): the committed batch, or else the batch
prepared in the highest view.  Prepared batches count because early replies acknowledge them.  Every candidate has a
verified certificate, so the maker of a backup can leave batches out, but can neither add nor change one.

Deviation (§4.4): the replay ends at a gap, which a view change fills with the null batch.  A view change hears a
quorum, and so knows that nothing committed there.  Here a batch may have, and the later batches would get results that
they never had.  If nothing committed at the gap, then no later batch was acknowledged either.

The result depends on the set of backups alone, and not on their order.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from bft.config import ClusterConfig
from bft.errors import ConfigurationError, Outdated, VerificationFailed
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import UnknownVersion
from bft.node.admission import CertificateAdmission
from bft.proofs.epochs import Epochs
from bft.protocol.messages import ReplicaId, Seq
from bft.service.loader import ServiceNotFound, load_service
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft.storage.backup import Backup, StoredBatch

_TOO_MANY: Final = "more than f replicas have lied, or their keys were stolen: leave out the backup that you distrust"


@dataclass(frozen=True, slots=True)
class BackedUpState:
    """The state after the last batch that backups prove."""

    snapshot: Snapshot  #: readable within `open_backups`
    seq: Seq  #: of that batch
    config: ClusterConfig  #: of that batch's epoch
    epochs: Epochs  #: all that the verifier knew or the backups prove
    checkpoint: Seq  #: on which the later batches were executed; 0: the beginning of the cluster
    signers: tuple[ReplicaId, ...]  #: of the checkpoint
    retired: tuple[ReplicaId, ...]  #: signers of the checkpoint or of an executed batch whose keys have left since
    prepared: int  #: how many of the executed batches are not known to have committed
    left_out: int  #: batches behind a gap, or after `until`

    @property
    def time_ns(self) -> int:
        """When the primary proposed the last batch, since 1970."""
        return int.from_bytes(self.snapshot.get(SystemRecord.WALL_CLOCK.tree_key()) or b"")


def replay(backups: Sequence[Backup], epochs: Epochs, blocks: Blocks, *, until: Seq | None = None) -> BackedUpState:
    """Merge verified backups in `blocks`, and execute no batch after `until`.  Raises BftError."""
    base = _highest_checkpoint(backups, epochs, until)
    checkpoint = 0 if base is None else base.certificate.seq
    chosen = _chosen((each for backup in backups for each in backup.batches), epochs, after=checkpoint)
    run: list[StoredBatch] = []
    while (following := chosen.get(checkpoint + len(run) + 1)) and (until is None or following.seq <= until):
        run.append(following)
    snapshot, seq, is_over = None if base is None else base.load(blocks), checkpoint, False
    if run:
        snapshot, seq, is_over = _execute(run, snapshot, blocks, epochs)
    if snapshot is None:
        raise VerificationFailed("no backup has a state, or the cluster's first batch: add another replica's backup")
    del run[seq - checkpoint :]
    signers = () if base is None else tuple([vote.message.replica for vote in base.certificate.checkpoints])
    retired = {each for batch in run for each in epochs.retired(batch.config, batch.signers)}
    retired.update(() if base is None else epochs.retired(base.config, signers))
    return BackedUpState(
        snapshot,
        seq,
        epochs.config_at(seq),
        epochs,
        checkpoint,
        signers,
        tuple(sorted(retired)),
        prepared=sum([not batch.is_committed for batch in run]),
        left_out=0 if is_over else len(chosen) - len(run),
    )


def _highest_checkpoint(backups: Sequence[Backup], epochs: Epochs, until: Seq | None) -> Backup | None:
    """None: the empty state that a new cluster begins with."""
    with_state = [backup for backup in backups if backup.root is not None]
    by_seq: dict[Seq, Backup] = {}
    for backup in with_state:
        seq = backup.certificate.seq
        epochs.validate_seq(backup.config, seq, is_checkpoint=True)  # a later backup may prove the epoch's end
        if (other := by_seq.setdefault(seq, backup)).root != backup.root:
            raise VerificationFailed(f"{other.path} and {backup.path} differ in checkpoint {seq}: {_TOO_MANY}")
    if usable := [seq for seq in by_seq if until is None or seq <= until]:
        return by_seq[max(usable)]
    if by_seq:
        raise ConfigurationError(f"--until {until}: the earliest state in the backups is checkpoint {min(by_seq)}")
    if epochs.configs[0].genesis_root is not None:
        raise VerificationFailed("no backup has a state: add another replica's backup")
    return None


def _chosen(batches: Iterable[StoredBatch], epochs: Epochs, *, after: Seq) -> dict[Seq, StoredBatch]:
    """Without the batches that were in flight when their epoch ended, because the next epoch has those numbers."""
    chosen: dict[Seq, StoredBatch] = {}
    for batch in sorted(batches, key=lambda batch: (batch.is_committed, batch.view), reverse=True):
        if batch.seq <= after or batch.config.epoch != epochs.config_at(batch.seq).epoch:
            continue
        best = chosen.setdefault(batch.seq, batch)
        if batch.digest != best.digest and (batch.is_committed or batch.view >= best.view):
            raise VerificationFailed(f"{best.path} and {batch.path} differ in batch {batch.seq}: {_TOO_MANY}")
    return chosen


def _execute(
    run: Sequence[StoredBatch], base: Snapshot | None, blocks: Blocks, epochs: Epochs
) -> tuple[Snapshot | None, Seq, bool]:
    """As a replica does.  Returns the state, its sequence number, and whether an epoch ends there before `run` does."""
    first = seq = run[0].seq - 1
    config = run[0].config
    state = _new_state(config, blocks, checkpoint=first)
    begins = {each.parameters.begins.seq: each.parameters.begins.root for each in epochs.configs}
    try:
        if base is None:
            state.set_initial_versions(config.versions)
        else:
            state.open(seq, base.name)
        executor = _executor(config, state, seq)
        for batch in run:
            if batch.config.epoch != config.epoch:
                config, executor = batch.config, _executor(batch.config, state, seq)
            if executor.epoch_end is not None and seq >= executor.epoch_end:
                break
            executor.execute(batch.load())
            seq += 1
            if seq % config.parameters.checkpoint_interval == 0:
                root = executor.checkpoint()
                state.release_below(seq)
                if begins.get(seq, root) != root:
                    raise VerificationFailed(
                        f"the batches up to {seq} do not lead to the state that the replicas certified there: install "
                        f"the service's code that the replicas ran, add another backup, or give --until {first}"
                    )
    except UnknownVersion as error:
        raise Outdated(
            f"the backups need version {error.agreed}, this machine knows {error.known}: install a newer bft or service"
        ) from error
    except ValueError as error:
        raise Outdated(f"{error}: use the bft that made the backups") from error
    if seq > first and state.snapshot_at(seq) is None:
        executor.checkpoint()
    return state.snapshot_at(seq), seq, seq == executor.epoch_end


def _new_state(config: ClusterConfig, blocks: Blocks, *, checkpoint: Seq) -> ReplicatedState:
    try:
        state = ReplicatedState(load_service(config.service, config.service_options))
    except ServiceNotFound as error:
        raise ConfigurationError(f"the batches after {checkpoint} have to be executed, but {error}") from error
    state.interrupts = (KeyboardInterrupt,)
    state.set_policy(config.policy)
    state.keep_blocks_in(blocks.store)
    return state


def _executor(config: ClusterConfig, state: ReplicatedState, seq: Seq) -> BatchExecutor:
    executor = BatchExecutor(config.parameters, CertificateAdmission(config), state)
    executor.adopt(seq)
    return executor
