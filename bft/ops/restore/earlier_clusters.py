"""Replays across restores, deriving a restored cluster's initial state from the journal of the previous cluster.

No later batch contains the root of an old cluster's last state, so its replicas could have colluded to change that
state.  Only the inputs of the restore are therefore taken from the new cluster's initial state.  Everything else is
recomputed and compared.
"""

import tempfile
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from bft.errors import InvalidArgument, VerificationFailed
from bft.execution.governance.audit_trail import Restore
from bft.ops.journal.archive.opening import Progress, open_archive
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.release_choice import Code
from bft.ops.journal.replay import MissingBatches, Replay, Replayed, load_genesis, replaying, trying_early_starts
from bft.ops.journal.restored_state import OldState, first_difference, first_state, inputs_in
from bft.ops.progress import ignore
from bft.ops.restore.backup_replay import choose_batches
from bft.protocol.messages import Seq
from bft.replica.storage import backup as backups
from bft.replica.storage.block_file import scratch_blocks


class _Cluster(NamedTuple):
    archive: Archive
    backups: list[Path]  # with the batches after the archive's end
    genesis: Path | None


def replay_earlier(
    archive: Archive,
    earlier: Sequence[Path],
    genesis: Sequence[Path],
    *,
    backup: Path | None = None,
    code: Code = Code(),  # noqa: B008 (immutable)
    progress: Progress = ignore,
) -> list[Replayed]:
    """Replay the clusters from which the cluster of `archive` was restored, and check each restore.

    `earlier` lists their archives, oldest first.  An archive may be followed by backups that contain the batches
    between its end and the restore.  `genesis` lists the initial states of the restored clusters, in the same order.
    The oldest cluster starts from `backup`, if one is given.  Raises JournalDiffers or another BftError.

    An earlier archive is verified with its own cluster.toml, whose fingerprint is recorded in the next cluster's
    initial state.  That file must specify the same service as `archive`, because otherwise it could choose the code
    that is executed here.
    """
    clusters = _clusters(archive, earlier, genesis, has_backup=backup is not None)
    for each in clusters:
        if each.archive.epochs.current.service != archive.epochs.current.service:
            raise VerificationFailed(
                f"{each.archive.path} belongs to a different service, but a restore never changes the service"
            )

    def attempt(old: _Cluster, new: _Cluster, code: Code) -> Replayed:
        with (
            scratch_blocks(Path(tempfile.gettempdir())) as blocks,
            replaying(old.archive, backup if old is clusters[0] else None, old.genesis, code, progress) as replay,
        ):
            claimed = load_genesis(new.archive, new.genesis, blocks)
            try:
                inputs, source = inputs_in(claimed, new.archive.epochs.configs[0])
            except ValueError as error:
                raise VerificationFailed(f"{new.genesis} is not the result of a restore: {error}") from error
            _require_source(old.archive, new.archive, source)
            _require_same_options(old.archive, new.archive)
            _advance(replay, old, source.seq)
            state = replay.run.finish()
            if state is None:
                raise replay.differs_from(f"the initial state in {new.genesis}", None)
            derived = first_state(OldState(state, source.seq, replay.run.epochs), inputs)
            key = first_difference(derived, claimed)
            if key is not None:
                raise replay.differs_from(f"the initial state in {new.genesis}", key)
            return replay.result()

    return [trying_early_starts(partial(attempt, old, new), code) for old, new in pairwise(clusters)]


def _clusters(
    archive: Archive, earlier: Sequence[Path], genesis: Sequence[Path], *, has_backup: bool
) -> list[_Cluster]:
    clusters: list[_Cluster] = []
    for path in earlier:
        if not path.is_file():
            clusters.append(_Cluster(open_archive(path, None), [], None))
        elif clusters:
            clusters[-1].backups.append(path)
        else:
            raise InvalidArgument(
                f"--earlier {path} is a file; specify the cluster's archive first, followed by its backups"
            )
    clusters.append(_Cluster(archive, [], None))
    is_restored = clusters[0].archive.epochs.configs[0].genesis_root is not None
    needed = len(clusters) if is_restored and not has_backup else len(clusters) - 1
    if len(genesis) != needed:
        raise InvalidArgument(
            f"expected --genesis {needed} times (once for each restored cluster, oldest first), got {len(genesis)}; "
            "you can find a cluster's `genesis` file in any of its replicas' directories"
        )
    files = [*[None] * (len(clusters) - needed), *genesis]
    return [cluster._replace(genesis=file) for cluster, file in zip(clusters, files, strict=True)]


def _require_source(old: Archive, new: Archive, source: Restore) -> None:
    fingerprint = old.epochs.configs[0].fingerprint
    if fingerprint != source.fingerprint:
        raise InvalidArgument(
            f"the cluster of {new.path} was restored from the one with the fingerprint {source.fingerprint[:100]!r}, "
            f"but {old.path} has {fingerprint}; pass that cluster's archive with --earlier, oldest first"
        )


def _require_same_options(old: Archive, new: Archive) -> None:
    before = old.epochs.current.service_options
    after = new.epochs.current.service_options
    for name in sorted(before.keys() | after.keys()):
        was, now = [repr(options[name]) if name in options else "not set" for options in (before, after)]
        if was != now:
            raise VerificationFailed(
                f"the service's option {name} is {was} in {old.path} and {now} in {new.path}, but a restore never "
                "changes an option; if the members agreed on this change, replay each archive without --earlier"
            )


def _advance(replay: Replay, cluster: _Cluster, last: Seq) -> None:
    """Execute the batches up to `last`, first from the archive and then from the backups."""
    run = replay.run
    archive = cluster.archive
    if last < run.first:
        raise InvalidArgument(
            f"--backup is too recent: it contains checkpoint {run.first}, but the restore used the state after batch "
            f"{last}"
        )
    archived = max(run.first, min(last, archive.size))
    replay.require_batches(archived)
    stored = [batch for path in cluster.backups for batch in backups.verify(path, archive.epochs).batches]
    chosen = choose_batches(stored, archive.epochs, after=archived)
    missing = next((seq for seq in range(archived + 1, last + 1) if seq not in chosen), None)
    if missing is not None:
        raise MissingBatches(
            f"the restore used the state after batch {last}, but {archive.path} is missing batch {missing}; sync it "
            "with --from and an old replica's directory, and list the restored backups after it with --earlier"
        )
    replay.advance(archived, last)
    for seq in range(archived + 1, last + 1):
        replay.execute_stored(chosen[seq])
