"""Replays a journal, also across restores, deriving a restored cluster's initial state from the previous journal.

No later batch contains the root of an old cluster's last state, so its replicas could have colluded to change that
state.  Only the inputs of the restore are therefore taken from the new cluster's initial state.  Everything else is
recomputed and compared.
"""

import tempfile
from collections.abc import Sequence
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from bft.common.config import short_id
from bft.common.input_files import read_file
from bft.errors import InvalidArgument, ServiceError, VerificationFailed
from bft.governance.audit_trail import Restore
from bft.ops.directory import CLUSTER_FILE
from bft.ops.journal.archive.opening import Progress, open_archive
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.release_choice import Code, NamedCode, Standing
from bft.ops.journal.replay import MissingBatches, Replay, Replayed, load_genesis, replaying
from bft.ops.journal.restored_state import OldState, first_difference, first_state, inputs_in
from bft.ops.journal.selection import Moment, last_before, require_within
from bft.ops.progress import ignore
from bft.ops.releases import release_folders_near
from bft.ops.restore.backup_replay import choose_batches
from bft.protocol.messages import Seq
from bft.storage import backup as backups
from bft.storage.block_file import scratch_blocks
from bft_crypto import digests


class UnapprovedCode(ServiceError):
    """A replay has found no difference, but only with code that the members never approved."""

    def __init__(self, text: str, replays: list[Replayed]) -> None:
        super().__init__(text)
        self.replays = replays  #: the result that `replay_journal` would have returned


class _Cluster(NamedTuple):
    archive: Archive
    backups: list[Path]  # with the batches after the archive's end
    genesis: Path | None

    @property
    def name(self) -> str:
        return short_id(self.archive.epochs.current.cluster)


def replay_journal(
    archive: Archive,
    *,
    cluster: Path | None = None,
    backup: Path | None = None,
    genesis: Sequence[Path] = (),
    earlier: Sequence[Path] = (),
    service: str = "",
    releases: Path | None = None,
    named: Sequence[NamedCode] = (),
    until: Moment | None = None,
    compare: Path | None = None,
    progress: Progress = ignore,
) -> list[Replayed]:
    """Execute and check the archive, and return one result for each cluster, oldest first.

    `earlier` lists the archives of the clusters from which this one was restored, oldest first.  An archive may be
    followed by backups that contain the batches between its end and the restore.  `genesis` lists the initial states of
    the restored clusters, in the same order.  The oldest cluster starts from `backup`, if one is given.  If `compare`
    is given, the state must match that backup at its checkpoint.

    Each batch runs the release in force or the one in `named`, unless `service` replaces both.  A release must be
    installed, on BFT_RELEASE_PATH, in the folder `releases`, or kept in the directory of `cluster`.

    `progress` is called with the number of batches done and the total.  Raises JournalDiffers, UnapprovedCode or
    another BftError.
    """
    kept = release_folders_near(cluster, archive.path)
    code = Code(service, kept if releases is None else [releases, *kept], named)
    replays = []
    require_within(archive, None, until)
    if earlier:
        replays = _replay_earlier(archive, earlier, genesis, backup, code, progress)
    elif len(genesis) + (backup is not None) > 1:
        raise InvalidArgument("without --earlier, only one --backup or --genesis can be specified")
    else:
        code.require_clusters()
    last = last_before(archive, until) if isinstance(until, datetime) else until
    last = archive.size if last is None else last
    with replaying(archive, None if earlier else backup, genesis[-1] if genesis else None, code, progress) as replay:
        if last <= replay.run.first:
            raise InvalidArgument(
                f"nothing to replay: the replay would start after batch {replay.run.first}, but the archive or "
                f"--until ends with batch {last}"
            )
        replay.require_batches(last)
        if compare is not None:
            replay.compare_with(compare, last)
        replay.advance(last, last)
        replays.append(replay.result())
    if not service:
        _require_approved(replays)
    return replays


def _require_approved(replays: list[Replayed]) -> None:
    for replayed in replays:
        for period in replayed.periods:
            if period.standing in (Standing.UNAPPROVED, Standing.OVERRIDE):
                raise UnapprovedCode(
                    f"the members have not approved the code {period.code[:12]}, so matching results prove nothing "
                    "about the release in force: ask them to review and approve that code, and replay again",
                    replays,
                )


def _replay_earlier(
    archive: Archive,
    earlier: Sequence[Path],
    genesis: Sequence[Path],
    backup: Path | None,
    code: Code,
    progress: Progress,
) -> list[Replayed]:
    """Replay the clusters from which the cluster of `archive` was restored, and check each restore.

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

    code.require_clusters([each.name for each in clusters[:-1]])

    def check_restore(old: _Cluster, new: _Cluster) -> Replayed:
        start = backup if old is clusters[0] else None
        with (
            scratch_blocks(Path(tempfile.gettempdir())) as blocks,
            replaying(old.archive, start, old.genesis, code, progress, old.name) as replay,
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

    return [check_restore(old, new) for old, new in pairwise(clusters)]


def _clusters(
    archive: Archive, earlier: Sequence[Path], genesis: Sequence[Path], *, has_backup: bool
) -> list[_Cluster]:
    clusters: list[_Cluster] = []
    for path in earlier:
        if not path.is_file():
            clusters.append(_Cluster(open_archive(path, path), [], None))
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
    as_saved = digests.fingerprint(digests.sha256(read_file(old.path / CLUSTER_FILE)))  # which bft 0.5 recorded
    if source.fingerprint not in (fingerprint, as_saved):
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
