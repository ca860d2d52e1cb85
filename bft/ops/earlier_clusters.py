"""Replays through restores: derives a restored cluster's first state from the journal of the cluster before it.

No later batch has the root of an old cluster's last state, so its replicas could have changed that state together.  The
first state of the new cluster supplies only the inputs of the restore; all the rest is computed again, and compared.
"""

import tempfile
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from bft.errors import InvalidArgument, VerificationFailed
from bft.governance.audit_trail import Restore
from bft.ops.backup_replay import choose_batches
from bft.ops.journal.archive import Progress, open_archive
from bft.ops.journal.replay import Code, MissingBatches, Replay, Replayed, load_genesis, replaying
from bft.ops.progress import ignore
from bft.ops.restored_state import OldState, first_difference, first_state, inputs_in
from bft.protocol.messages import Seq
from bft.storage import backup as backups
from bft.storage.archive import Archive
from bft.storage.block_file import scratch_blocks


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

    `earlier` has their archives, oldest first.  An archive may be followed by backups that have the batches between its
    end and the restore.  `genesis` has the first states of the restored clusters, in the same order.  The oldest
    cluster begins with `backup`, if that is given.  Raises JournalDiffers, or another BftError.

    An earlier archive is verified with its own cluster.toml, whose fingerprint the next cluster's first state names.
    That file has to name the service of `archive`, because otherwise it could choose the code that is executed here.
    """
    clusters = _clusters(archive, earlier, genesis, has_backup=backup is not None)
    for each in clusters:
        if each.archive.epochs.current.service != archive.epochs.current.service:
            raise VerificationFailed(f"{each.archive.path} is of another service, and a restore keeps the service")
    results = []
    for old, new in pairwise(clusters):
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
            _advance(replay, old, source.seq)
            state = replay.run.finish()
            if state is None:
                raise replay.differs_from(f"the first state in {new.genesis}", None)
            derived = first_state(OldState(state, source.seq, replay.run.epochs), inputs)
            key = first_difference(derived, claimed)
            if key is not None:
                raise replay.differs_from(f"the first state in {new.genesis}", key)
            results.append(replay.result())
    return results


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
            raise InvalidArgument(f"--earlier {path} is a file: name the cluster's archive first, and then its backups")
    clusters.append(_Cluster(archive, [], None))
    is_restored = clusters[0].archive.epochs.configs[0].genesis_root is not None
    needed = len(clusters) if is_restored and not has_backup else len(clusters) - 1
    if len(genesis) != needed:
        raise InvalidArgument(
            f"expected --genesis {needed} times, for each restored cluster and oldest first, but got {len(genesis)}: "
            "each replica's directory has its cluster's file `genesis`"
        )
    files = [*[None] * (len(clusters) - needed), *genesis]
    return [cluster._replace(genesis=file) for cluster, file in zip(clusters, files, strict=True)]


def _require_source(old: Archive, new: Archive, source: Restore) -> None:
    fingerprint = old.epochs.configs[0].fingerprint
    if fingerprint != source.fingerprint:
        raise InvalidArgument(
            f"the cluster of {new.path} was restored from the one with the fingerprint {source.fingerprint[:100]!r}, "
            f"and {old.path} has {fingerprint}: name that cluster's archive with --earlier, oldest first"
        )


def _advance(replay: Replay, cluster: _Cluster, last: Seq) -> None:
    """Through the archive, and then through the backups."""
    run = replay.run
    archive = cluster.archive
    if last < run.first:
        raise InvalidArgument(f"--backup has checkpoint {run.first}, and the restore took the state after batch {last}")
    archived = max(run.first, min(last, archive.size))
    replay.require_batches(archived)
    stored = [batch for path in cluster.backups for batch in backups.verify(path, archive.epochs).batches]
    chosen = choose_batches(stored, archive.epochs, after=archived)
    missing = next((seq for seq in range(archived + 1, last + 1) if seq not in chosen), None)
    if missing is not None:
        raise MissingBatches(
            f"the restore took the state after batch {last}, and {archive.path} lacks batch {missing}: sync it with "
            "--from an old replica's directory, and name the backups that were restored with --earlier after it"
        )
    replay.advance(archived, last)
    for seq in range(archived + 1, last + 1):
        replay.execute_stored(chosen[seq])
