"""The latest state that some backups prove: the highest checkpoint, and the later batches executed on it.

For each sequence number the batch is chosen as in a view change (OSDI'99 §4.4): the committed batch, or otherwise the
one prepared in the highest view.  Prepared batches count because early replies acknowledge them.  Every candidate has a
verified certificate, so the maker of a backup can leave batches out, but cannot invent one.

A later view may have replaced a batch that was only prepared.  The maker could keep that batch, and leave out the one
that replaced it.  So nothing of a higher view, and nothing that has committed, is executed on top of a prepared batch:
its clients may have been told results that followed from another one.  Prepared batches of one view do follow each
other, because after a power cut that is all that the replicas' disks have of the last acknowledged writes.

Deviation (§4.4): the replay ends at a gap, which a view change fills with the null batch.  A view change hears a
quorum, and so knows that nothing committed there.  Here a batch may have, and the later batches would get results that
they never had.  If nothing committed at the gap, then no later batch was acknowledged either.

An archive adds the batches that it has, and each of them has to give the results that the archive records.

The result depends on the set of backups alone, and not on their order.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from bft.config import ClusterConfig
from bft.errors import ConfigurationError, VerificationFailed
from bft.ops.journal.replay import JournalDiffers, MissingBatches, execute_checked, load_signed, require_same_journal
from bft.ops.progress import ignore
from bft.ops.reexecution import Reexecution
from bft.ops.restored_state import OldState
from bft.proofs.epochs import Epochs
from bft.proofs.journal import JournalBatch
from bft.protocol.messages import ReplicaId, Seq
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.storage.archive import Archive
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
    archived: int  #: how many of them came from an archive
    left_out: int  #: batches behind a gap, or after `until`
    #: The release in force, if batches without recorded results were executed with code that was not approved.
    missed_release: str = ""
    #: The last batch is only prepared, and later ones were left out because a later view may have replaced it.
    ends_in_doubt: bool = False
    backups: Sequence[Backup] = ()
    archive: Archive | None = None

    @property
    def old(self) -> OldState:
        return OldState(self.snapshot, self.seq, self.epochs)

    @property
    def time_ns(self) -> int:
        """When the primary proposed the last batch, since 1970."""
        return self.old.time_ns


def replay(
    backups: Sequence[Backup],
    epochs: Epochs,
    blocks: Blocks,
    *,
    until: Seq | None = None,
    archive: Archive | None = None,
    trust_prepared: bool = False,
    progress: Callable[[int, int], None] = ignore,
) -> BackedUpState:
    """Merge verified backups and an archive in `blocks`, and execute no batch after `until`.  Raises BftError."""
    base = _highest_checkpoint(backups, epochs, until)
    checkpoint = 0 if base is None else base.certificate.seq
    chosen = choose_batches((each for backup in backups for each in backup.batches), epochs, after=checkpoint)
    kept = [] if archive is None else archive.ranges
    last = checkpoint
    while (following := _run_from(last + 1, kept, chosen)) and (until is None or last < until):
        last = following.stop - 1 if until is None else min(until, following.stop - 1)
    if archive is not None and last < (wanted := archive.size if until is None else until):
        remedy = f"add a later backup, or give --until {last}" if last else "or add a backup"
        raise MissingBatches(
            f"neither the archive nor a backup has batch {last + 1}, so they do not reach batch {wanted}: sync the "
            f"archive, {remedy}"
        )
    doubted = None if trust_prepared else _first_in_doubt(range(checkpoint + 1, last + 1), kept, chosen)
    last = doubted or last
    snapshot = None if base is None else base.load(blocks)
    seq = checkpoint
    is_over = False
    if archive is not None and snapshot is not None:
        require_same_journal(archive, checkpoint, snapshot)
    missed_release = ""
    if last > checkpoint:
        with closing(Reexecution(epochs, blocks, snapshot, checkpoint)) as run:
            approved = set(run.state.in_force.approved_codes)
            for batch in _batches(range(checkpoint + 1, last + 1), archive, chosen):
                if not _execute(run, batch):
                    break
                if archive is not None and isinstance(batch, StoredBatch):
                    _require_archived_root(run, archive, batch)
                approved.update(run.state.in_force.approved_codes)
                progress(run.seq - checkpoint, last - checkpoint)
            in_force = run.state.in_force
            release = None if run.code is None else run.code.release
            if in_force.rules.binds_release and release is not None and release.digest not in approved - {""}:
                missed_release = in_force.approved_code
        snapshot = run.finish()
        seq = run.seq
        is_over = run.is_at_end_of_epoch
    if snapshot is None:
        raise VerificationFailed("no backup has a state, or the cluster's first batch: add another replica's backup")
    stored = [each for each in chosen.values() if each.seq <= seq and not any(each.seq in part for part in kept)]
    signers = () if base is None else tuple([vote.message.replica for vote in base.certificate.checkpoints])
    retired = {each for batch in stored for each in epochs.retired(batch.config, batch.signers)}
    retired.update(() if base is None else epochs.retired(base.config, signers))
    if archive is not None and len(stored) < seq - checkpoint:
        retired.update(archive.retired)
    later = sum([len(range(max(part.start, seq + 1), part.stop)) for part in kept])
    later += sum([each > seq and not any(each in part for part in kept) for each in chosen])
    return BackedUpState(
        snapshot,
        seq,
        epochs.config_at(seq),
        epochs,
        checkpoint,
        signers,
        tuple(sorted(retired)),
        prepared=sum([not batch.is_committed for batch in stored]),
        archived=seq - checkpoint - len(stored),
        left_out=0 if is_over and not kept else later,
        missed_release=missed_release if stored else "",
        ends_in_doubt=seq == doubted,
        backups=backups,
        archive=archive,
    )


def _highest_checkpoint(backups: Sequence[Backup], epochs: Epochs, until: Seq | None) -> Backup | None:
    """None: the empty state that a new cluster begins with."""
    with_state = [backup for backup in backups if backup.root is not None]
    by_seq: dict[Seq, Backup] = {}
    for backup in with_state:
        seq = backup.certificate.seq
        epochs.validate_seq(backup.config, seq, is_checkpoint=True)  # a later backup may prove the epoch's end
        other = by_seq.setdefault(seq, backup)
        if other.root != backup.root:
            raise VerificationFailed(f"{other.path} and {backup.path} differ in checkpoint {seq}: {_TOO_MANY}")
    if usable := [seq for seq in by_seq if until is None or seq <= until]:
        return by_seq[max(usable)]
    if by_seq:
        raise ConfigurationError(f"--until {until}: the earliest state in the backups is checkpoint {min(by_seq)}")
    if epochs.configs[0].genesis_root is not None:
        raise VerificationFailed("no backup has a state: add another replica's backup")
    return None


def choose_batches(batches: Iterable[StoredBatch], epochs: Epochs, *, after: Seq) -> dict[Seq, StoredBatch]:
    """Without the batches that were in flight when their epoch ended, because the next epoch has those numbers."""
    chosen: dict[Seq, StoredBatch] = {}
    for batch in sorted(batches, key=lambda batch: (batch.is_committed, batch.view), reverse=True):
        if batch.seq <= after or batch.config.epoch != epochs.config_at(batch.seq).epoch:
            continue
        best = chosen.setdefault(batch.seq, batch)
        if batch.digest != best.digest and (batch.is_committed or batch.view >= best.view):
            raise VerificationFailed(f"{best.path} and {batch.path} differ in batch {batch.seq}: {_TOO_MANY}")
    return chosen


def _first_in_doubt(wanted: range, kept: Sequence[range], chosen: Mapping[Seq, StoredBatch]) -> Seq | None:
    """The first prepared batch under one that has committed or is of a higher view.

    The archive's root decides about all batches up to the last one that it has.
    """
    archived = max([min(part.stop, wanted.stop) for part in kept if part.start < wanted.stop], default=0)
    doubted = None
    later_view: float = -math.inf
    for seq in reversed(range(max(archived, wanted.start), wanted.stop)):
        batch = chosen[seq]
        if not batch.is_committed and later_view > batch.view:
            doubted = seq
        later_view = max(later_view, math.inf if batch.is_committed else batch.view)
    return doubted


def _require_archived_root(run: Reexecution, archive: Archive, batch: StoredBatch) -> None:
    """Before the archive's batches go on after a gap that backups have filled."""
    if any(batch.seq + 1 in part for part in archive.ranges) and archive.root_at(batch.seq) != run.journal_root:
        raise VerificationFailed(
            f"the batches up to {batch.seq} from {batch.path} do not give the journal that the archive continues: "
            "install the service's code that the replicas ran, or take another replica's backup"
        )


def _run_from(seq: Seq, kept: Sequence[range], chosen: Mapping[Seq, StoredBatch]) -> range:
    """The batches from `seq` on that one source has; empty at a gap."""
    return range(seq, next((part.stop for part in kept if seq in part), seq + (seq in chosen)))


def _batches(
    wanted: range, archive: Archive | None, chosen: Mapping[Seq, StoredBatch]
) -> Iterator[JournalBatch | StoredBatch]:
    """The archive's batch if it has one, because that batch was executed."""
    seq = wanted.start
    while seq in wanted:
        if archive is None or not any(seq in part for part in archive.ranges):
            yield chosen[seq]
            seq += 1
            continue
        stop = min(wanted.stop, _run_from(seq, archive.ranges, chosen).stop)
        for batch in archive.batches(seq, stop - 1):
            other = chosen.get(batch.entry.seq)
            if other is not None and other.is_committed and other.digest != batch.entry.batch:
                raise VerificationFailed(f"the archive and {other.path} differ in batch {other.seq}: {_TOO_MANY}")
            yield batch
        seq = stop


def _execute(run: Reexecution, batch: JournalBatch | StoredBatch) -> bool:
    """False if the batch was in flight when its epoch ended."""
    if isinstance(batch, JournalBatch):
        try:
            execute_checked(run, batch)
        except JournalDiffers as error:
            error.args = (f"{error}: `bft journal replay` says how; --until {error.seq - 1} ends before that",)
            raise
        return True
    if not run.can_go_on:
        return False
    run.execute(load_signed(batch))
    if run.misses_certified_state:
        raise VerificationFailed(
            f"the batches up to {run.seq} do not lead to the state that the replicas certified there: install the "
            f"service's code that the replicas ran, add another backup, or give --until {run.first}"
        )
    return True
