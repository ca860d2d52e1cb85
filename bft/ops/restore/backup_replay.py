"""Computes the latest state that a set of backups proves, by executing later batches on the highest checkpoint.

For each sequence number the batch is chosen as in a view change (OSDI'99 §4.4): the committed batch, or otherwise the
one prepared in the highest view.  Prepared batches are included because early replies acknowledge them.  Every
candidate has a verified certificate, so the creator of a backup can omit batches but cannot invent one.

A later view may have replaced a batch that was only prepared, and the backup's creator could keep the old batch while
omitting its replacement.  For this reason, a batch that has committed or belongs to a higher view is never executed on
top of a prepared batch: its clients may have received results that depend on the replacement.  Prepared batches from
the same view are executed in sequence, because after a power cut they are all that the replicas' disks contain of the
last acknowledged writes.

Deviation (§4.4): the replay ends at a gap, whereas a view change fills it with the null batch.  A view change hears
from a quorum and therefore knows that nothing committed there.  Here a batch may have committed, and the later batches
would then produce results that they never had.  If nothing committed at the gap, no later batch was acknowledged.

An archive contributes its batches too, and each of them must reproduce the results recorded in the archive.

The result depends only on the set of backups, not on their order.
"""

import heapq
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from operator import itemgetter
from typing import Final

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import JournalBatch
from bft.errors import ConfigurationError, VerificationFailed
from bft.ops.journal.archive.files import without
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code, ReleaseChoice
from bft.ops.journal.releases import ReleaseHistory, StatedReleases
from bft.ops.journal.replay import JournalDiffers, MissingBatches, execute_checked, load_signed, require_same_journal
from bft.ops.journal.restored_state import OldState
from bft.ops.progress import ignore
from bft.protocol.messages import Batch, ReplicaId, Seq
from bft.releases.release import Release
from bft.state.snapshot import Snapshot
from bft.storage.backup import Backup, StoredBatch
from bft.storage.block_file import ScratchBlocks

_TOO_MANY: Final = "more than f replicas have lied, or their keys were stolen; omit the backup that you distrust"


@dataclass(frozen=True, slots=True)
class BackedUpState:
    """The state after the last batch that a set of backups proves."""

    snapshot: Snapshot  #: readable only inside the `open_backups` block
    seq: Seq  #: the sequence number of the last batch
    time_ns: int  #: when the primary proposed that batch, in nanoseconds since 1970
    root: bytes  #: the state's root
    items: int  #: the number of keys in the state
    stated: StatedReleases  #: what the state says about the service's code
    config: ClusterConfig  #: the configuration of that batch's epoch
    epochs: Epochs  #: all epochs that the verifier knew or that the backups prove
    checkpoint: Seq  #: the checkpoint on which the later batches were executed, or 0 for the beginning of the cluster
    signers: tuple[ReplicaId, ...]  #: the replicas that signed the checkpoint
    retired: tuple[ReplicaId, ...]  #: signers of the checkpoint or of an executed batch whose keys were retired later
    prepared: int  #: the number of executed batches that are not known to have committed
    archived: int  #: the number of executed batches that came from an archive
    left_out: int  #: the number of batches that were skipped because they follow a gap or `until`
    choice: ReleaseChoice  #: finds releases; its `periods` say which code executed the batches
    base: Snapshot | None  #: the state at `checkpoint`, or None if it is empty
    blocks: ScratchBlocks  #: the blocks of both states
    #: True if the last batch is only prepared, and later ones were skipped because a later view may have replaced it.
    ends_in_doubt: bool = False
    backups: Sequence[Backup] = ()
    archive: Archive | None = None

    @property
    def old(self) -> OldState:
        return OldState(self.snapshot, self.seq, self.epochs)

    @property
    def doubt(self) -> str:
        """The reason for `ends_in_doubt`, in words."""
        return f"batch {self.seq} is only prepared, and a later view may have replaced it"

    def releases_to_keep(self) -> list[Release]:
        """Return the release in force, its successors and any named code, as far as they are on this machine."""
        stated = self.stated
        digests = [stated.in_force, *stated.pending, self.choice.digest_for(self.seq + 1, stated)]
        found = [self.choice.find(digest) for digest in digests if digest]
        return [release for release in found if release is not None]


def replay(
    backups: Sequence[Backup],
    epochs: Epochs,
    blocks: ScratchBlocks,
    code: Code,
    *,
    until: Seq | None = None,
    archive: Archive | None = None,
    trust_prepared: bool = False,
    is_wary: bool = False,
    progress: Callable[[int, int], None] = ignore,
    on_batch: Callable[[Reexecution], None] = ignore,
    timeout_s: float | None = None,
) -> BackedUpState:
    """Merge verified backups and an archive into a state in `blocks`, stopping after batch `until`.

    Raises BftError.
    """
    base = _highest_checkpoint(backups, epochs, until)
    checkpoint = 0 if base is None else base.certificate.seq
    chosen = choose_batches((each for backup in backups for each in backup.batches), epochs, after=checkpoint)
    kept = [] if archive is None else archive.ranges
    last = checkpoint
    while (following := _run_from(last + 1, kept, chosen)) and (until is None or last < until):
        last = following.stop - 1 if until is None else min(until, following.stop - 1)
    if archive is not None:
        wanted = archive.size if until is None else until
        if last < wanted:
            remedy = f"add a later backup, or pass --until {last}" if last else "or add a backup"
            raise MissingBatches(
                f"cannot reach batch {wanted}: neither the archive nor a backup contains batch {last + 1}; sync the "
                f"archive, {remedy}"
            )
    elif until is not None and last < until:
        raise MissingBatches(
            f"cannot reach batch {until}: no backup contains batch {last + 1}; add --archive or a later backup"
        )
    doubted = None if trust_prepared else _first_in_doubt(range(checkpoint + 1, last + 1), kept, chosen)
    last = doubted or last
    snapshot = None if base is None else base.load(blocks)
    seq = checkpoint
    is_over = False
    if archive is not None and snapshot is not None:
        require_same_journal(archive, checkpoint, snapshot)
    initial = snapshot
    config = epochs.config_at(checkpoint + 1)
    history = _statements_after(checkpoint, epochs, archive, chosen)
    choice = ReleaseChoice(config, code, history, checkpoint, StatedReleases.read(initial, config), is_wary=is_wary)
    if last > checkpoint:
        with closing(Reexecution(epochs, blocks, snapshot, checkpoint, choice, timeout_s=timeout_s)) as run:
            for batch in _batches(range(checkpoint + 1, last + 1), archive, chosen):
                if not _execute(run, batch):
                    break
                if archive is not None and isinstance(batch, StoredBatch):
                    _require_archived_root(run, archive, batch)
                on_batch(run)
                progress(run.seq - checkpoint, last - checkpoint)
            snapshot = run.finish()
        seq = run.seq
        is_over = run.reached.is_at_end_of_epoch
    if snapshot is None:
        raise VerificationFailed(
            "none of the backups contains a state or the cluster's first batch; add another replica's backup"
        )
    stated = StatedReleases.read(snapshot, epochs.current)
    choice.note_approvals(stated)
    stored = [each for each in chosen.values() if each.seq <= seq and not any(each.seq in part for part in kept)]
    signers = () if base is None else tuple([vote.message.replica for vote in base.certificate.checkpoints])
    retired = {each for batch in stored for each in epochs.retired(batch.config, batch.signers)}
    retired.update(() if base is None else epochs.retired(base.config, signers))
    if archive is not None and len(stored) < seq - checkpoint:
        retired.update(archive.retired)
    later = sum([len(range(max(part.start, seq + 1), part.stop)) for part in kept])
    later += sum([each > seq and not any(each in part for part in kept) for each in chosen])
    return BackedUpState(
        snapshot=snapshot,
        seq=seq,
        time_ns=OldState(snapshot, seq, epochs).time_ns,
        root=snapshot.root,
        items=snapshot.usage().keys,
        stated=stated,
        config=epochs.config_at(seq),
        epochs=epochs,
        checkpoint=checkpoint,
        signers=signers,
        retired=tuple(sorted(retired)),
        prepared=sum([not batch.is_committed for batch in stored]),
        archived=seq - checkpoint - len(stored),
        left_out=0 if is_over and not kept else later,
        choice=choice,
        base=initial,
        blocks=blocks,
        ends_in_doubt=seq == doubted,
        backups=backups,
        archive=archive,
    )


def _statements_after(
    checkpoint: Seq, epochs: Epochs, archive: Archive | None, chosen: Mapping[Seq, StoredBatch]
) -> ReleaseHistory:
    """Read the replicas' statements.  Batches that are not executed may declare an override that began earlier."""
    history = ReleaseHistory()
    if epochs.current.service == KEY_VALUE:
        return history
    stored = ((seq, chosen[seq].load()) for seq in sorted(chosen))
    archived = () if archive is None else _archived_from(checkpoint + 1, archive)
    for seq, batch in heapq.merge(stored, archived, key=itemgetter(0)):
        history.note_statements(seq, batch, epochs.config_at(seq))
    return history


def _archived_from(first: Seq, archive: Archive) -> Iterator[tuple[Seq, Batch]]:
    for part in without(archive.ranges, [range(first)]):
        for found in archive.read(part.start, part.stop - 1):
            if not isinstance(found, range):
                yield found.entry.seq, found.batch


def _highest_checkpoint(backups: Sequence[Backup], epochs: Epochs, until: Seq | None) -> Backup | None:
    """Return the backup with the highest usable checkpoint, or None to start from a new cluster's empty state."""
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
        raise ConfigurationError(
            f"cannot stop at --until {until}: the earliest state in the backups is checkpoint {min(by_seq)}"
        )
    if epochs.configs[0].genesis_root is not None:
        raise VerificationFailed("none of the backups contains a state; add another replica's backup")
    return None


def choose_batches(batches: Iterable[StoredBatch], epochs: Epochs, *, after: Seq) -> dict[Seq, StoredBatch]:
    """Choose the batch to execute for each sequence number after `after`.

    Batches that were in flight when their epoch ended are skipped, because the next epoch reuses their numbers.
    """
    chosen: dict[Seq, StoredBatch] = {}
    for batch in sorted(batches, key=lambda batch: (batch.is_committed, batch.view), reverse=True):
        if batch.seq <= after or batch.config.epoch != epochs.config_at(batch.seq).epoch:
            continue
        best = chosen.setdefault(batch.seq, batch)
        if batch.digest != best.digest and (batch.is_committed or batch.view >= best.view):
            raise VerificationFailed(f"{best.path} and {batch.path} differ in batch {batch.seq}: {_TOO_MANY}")
    return chosen


def _first_in_doubt(wanted: range, kept: Sequence[range], chosen: Mapping[Seq, StoredBatch]) -> Seq | None:
    """Return the first prepared batch that is followed by a committed batch or by one from a higher view.

    Batches up to the archive's last one are not in doubt, because the archive's root determines them.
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
    """Check that the batches that filled a gap in the archive lead to the journal root from which it continues."""
    if any(batch.seq + 1 in part for part in archive.ranges) and archive.root_at(batch.seq) != run.journal_root:
        raise VerificationFailed(
            f"the batches up to {batch.seq} from {batch.path} do not produce the journal that the archive continues; "
            "install the service code that the replicas ran, or use another replica's backup"
        )


def _run_from(seq: Seq, kept: Sequence[range], chosen: Mapping[Seq, StoredBatch]) -> range:
    """Return the consecutive batches starting at `seq` that a single source provides.  The range is empty at a gap."""
    stop_without_archive = seq + 1 if seq in chosen else seq
    return range(seq, next((part.stop for part in kept if seq in part), stop_without_archive))


def _batches(
    wanted: range, archive: Archive | None, chosen: Mapping[Seq, StoredBatch]
) -> Iterator[JournalBatch | StoredBatch]:
    """Yield the wanted batches, preferring the archive's because they are known to have been executed."""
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
    """Execute a batch.  Return False instead if it was still in flight when its epoch ended."""
    if isinstance(batch, JournalBatch):
        try:
            execute_checked(run, batch)
        except JournalDiffers as error:
            error.args = (
                f"{error}; run `bft journal replay` for details, or pass --until {error.seq - 1} to stop before it",
            )
            raise
        return True
    if not run.can_go_on:
        return False
    run.execute(load_signed(batch))
    if run.misses_certified_state:
        raise VerificationFailed(
            f"the batches up to {run.seq} do not lead to the state that the replicas certified; install the "
            f"service code that the replicas ran, add another backup, or pass --until {run.first}"
        )
    return True
