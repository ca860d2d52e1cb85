"""Creates backups from a cluster or a replica's directory, and opens them."""

import asyncio
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.client import Client, NotAuthorised
from bft.client.admin import NoRight, StateReader, discover
from bft.client.identity import ClientIdentity, identity_directory, load_identity
from bft.common.codec import Limits, encode_body
from bft.common.config.replica import ReplicaConfig, load_replica
from bft.common.output_files import check_output, publish_output
from bft.common.proofs.epochs import Epochs, certificate_in, known_epochs
from bft.common.quantities import duration_text
from bft.errors import (
    BftError,
    ConfigurationError,
    DataDirectoryError,
    EnvironmentFailure,
    ForeignDataError,
    InvalidArgument,
    NoQuorum,
    Timeout,
    VerificationFailed,
)
from bft.ops.checkpoints import fresh_checkpoint
from bft.ops.directory import ClusterDirectory, local_epochs
from bft.ops.free_space import require_space, state_bytes
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code
from bft.ops.journal.replay import MissingBatches
from bft.ops.journal.selection import Moment, last_before
from bft.ops.machines.hosts import units_of
from bft.ops.progress import Report, TransferProgress, ignore
from bft.ops.restore.backup_replay import BackedUpState, replay
from bft.ops.restore.from_hosts import download_backup, keep_releases
from bft.ops.status.observation import administrator_of, observe, open_present
from bft.protocol.contract.canonical import DECLARATIONS
from bft.protocol.messages import GENESIS, CertifiedBatch, CheckpointCertificate, Seq, StableCheckpoint
from bft.protocol.quorum import Quorums
from bft.state.blocks import Blocks
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.storage import backup as files
from bft.storage.block_file import scratch_blocks
from bft.storage.data_copy import copy_state, copy_wal, later_batches
from bft.storage.scratch import scratch_directory
from bft.storage.snapshot import STATE, decode_head, seq_in
from bft.storage.wal_format import Identity
from bft_crypto.certificates import Role

_SAVE_S: Final = 60.0  # how long a fresh backup waits for the member's own replica to save the checkpoint
_CATCH_UP_S: Final = 10.0  # how long it waits for the files of a replica that is behind
_POLL_S: Final = 0.5
_AS_THEY_ARE: Final = "--no-fresh backs up the files as they are, although they may be missing acknowledged writes"
_COPIES: Final = 2  # of the state: a temporary one, and the backup


class SavedBackup(NamedTuple):
    """A summary of a newly written backup."""

    cluster: str
    seq: int  #: the checkpoint's sequence number, or 0 for the beginning of the cluster
    root: bytes  #: the state root, or empty if the backup contains no state
    size: int  #: the file size in bytes
    batches: int = 0  #: the number of batches after the checkpoint


# --- creating a backup


def take_backup(
    directory: Path,
    out: Path,
    *,
    identity: str | Path = "admin",
    fresh: bool = True,
    overwrite: bool = False,
    progress: TransferProgress = ignore,
    report: Report = ignore,
) -> SavedBackup:
    """Write a state that includes everything acknowledged before this call to a file.

    An existing file is refused, unless `overwrite` is true.
    If `fresh` is false, the state is that of the latest stable checkpoint, and no quorum is required.

    If the policy does not allow the member to read all keys, the backup is taken from the disk of the member's own
    replica, which contains them anyway.  Raises BftError.
    """
    epochs = local_epochs(directory)
    who = load_identity(identity_directory(directory, identity))
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"a backup requires an admin certificate, but {identity} is not an administrator; create one with "
            "`bft ca issue DIR NAME --admin`"
        )
    _check_file(out, overwrite=overwrite)
    cluster = open_present(directory, identity)
    require_space(out.absolute().parent, _COPIES * state_bytes(observe(cluster)))
    due = 0
    try:
        if fresh:
            due = asyncio.run(fresh_checkpoint(directory, identity))
        epochs = asyncio.run(discover(epochs, who))
        while True:
            try:
                return _copy_state(epochs, who, out, at_least=due, overwrite=overwrite, progress=progress)
            except NoQuorum:
                earlier, epochs = epochs, asyncio.run(discover(epochs, who))
                if epochs is earlier:  # otherwise the members changed during the backup
                    raise
    except (NoQuorum, Timeout, NotAuthorised) as error:
        own = own_replicas(cluster)
        if own and isinstance(error, NoRight):
            source = _replica_that_saved(cluster, due, own)
            note = f"{error}; backing up from the files of replica {source} instead"
            if not fresh:
                note += ", so the backup is only as recent as that replica"
            report(note)
            return back_up_own(cluster, source, out, at_least=due, overwrite=overwrite)
        command = f"{quote(str(directory))} --from-disks --out FOLDER" if own else "REPLICA_DIRECTORY --out FILE"
        advice = f"a replica's operator can run `bft backup {command} --no-fresh` without permission or a quorum"
        error.args = (f"{error}; {advice}",)
        raise


def back_up_from_disks(
    cluster: ClusterDirectory, folder: Path, report: Report = ignore, *, fresh: bool = True
) -> dict[Path, SavedBackup]:
    """Back up the files of each of the member's replicas, here or on its host, into a new folder.

    A replica that fails is reported.  Raises BftError if all of them do or, unless `fresh` is false, if the other
    backups may be missing an acknowledged write.  Those stay in the folder.
    """
    if folder.exists():
        raise EnvironmentFailure(f"{folder} already exists: specify a new folder")
    own = own_replicas(cluster)
    if not own:
        raise EnvironmentFailure(
            f"no replica runs from {cluster.directory} or was installed from it; run `bft backup REPLICA_DIRECTORY "
            "--out FILE` on a replica's machine or in its pod"
        )
    quorums = Quorums.of(len(cluster.config.replicas))
    enough = quorums.n - quorums.quorum + 1  # so many disks include one from the quorum that prepared any given write
    due = _saved_fresh_checkpoint(cluster, own) if fresh and len(own) < enough else None
    folder.mkdir(mode=0o700)
    saved = {}
    for replica in own:
        out = folder / f"replica-{replica}.backup"
        try:
            saved[out] = back_up_own(cluster, replica, out)
        except BftError as error:
            report(f"warning: replica {replica}: {error}")
    if not any(folder.iterdir()):
        folder.rmdir()
        raise EnvironmentFailure("no replica has provided a backup; the reasons are above")
    is_current = due is not None and any(each.seq >= due for each in saved.values())
    if fresh and len(saved) < enough and not is_current:
        raise NoQuorum(
            f"the backups in {folder} may be missing acknowledged writes: {enough} undamaged disks are required, but "
            f"{len(saved)} could be read; if no other disk is left, restore them anyway (--no-fresh accepts this)"
        )
    return saved


def _saved_fresh_checkpoint(cluster: ClusterDirectory, own: Sequence[int]) -> Seq:
    """Return a checkpoint that covers everything acknowledged, once an own replica has saved it.  Raises BftError."""
    try:
        due = asyncio.run(fresh_checkpoint(cluster.directory, administrator_of(cluster).directory))
        _replica_that_saved(cluster, due, own)
    except BftError as error:
        error.args = (f"{error}; {_AS_THEY_ARE}",)
        raise
    return due


def own_replicas(cluster: ClusterDirectory) -> list[int]:
    """Return the replicas whose files the member can read, here or on their hosts."""
    return cluster.local or list(units_of(cluster.directory, cluster.config))


def back_up_own(
    cluster: ClusterDirectory, replica: int, out: Path, *, at_least: Seq = 0, overwrite: bool = False
) -> SavedBackup:
    """Back up the files of one of `own_replicas`.  Raises BftError, like `back_up_replica`.

    Local files must reach the batch `at_least`.  They may have stayed here when the replica moved to another machine.
    """
    if replica in cluster.local:
        return _copy_when_reached(load_replica(cluster.replica(replica)), out, at_least=at_least, overwrite=overwrite)
    unit = units_of(cluster.directory, cluster.config)[replica]
    unit.require_key(cluster.config.replica_keys[replica])
    with scratch_directory(out.absolute().parent) as scratch:
        (file, *releases), is_damaged = download_backup(unit, scratch)
        try:
            found = files.verify(file, local_epochs(cluster.directory))
        except VerificationFailed as error:
            raise VerificationFailed(f"{unit.host} has sent an invalid backup: {error}") from error
        if is_damaged:
            _keep_existing(out, f"the data on {unit.host} is damaged")
        publish_output(file, out, overwrite=overwrite)
        keep_releases(cluster, releases)
    if is_damaged:
        raise DataDirectoryError(f"the data on {unit.host} is damaged, so {out} contains only the undamaged part")
    return SavedBackup(
        found.config.cluster, found.certificate.seq, found.root or b"", out.stat().st_size, len(found.batches)
    )


def _replica_that_saved(cluster: ClusterDirectory, checkpoint: Seq, replicas: Sequence[int]) -> int:
    """Wait until one of the replicas has saved the checkpoint or a later one, and return it.  Raises BftError."""
    until = time.monotonic() + _SAVE_S
    while True:
        latest = max(observe(cluster, replicas), key=lambda o: (o.reachable, o.status.snapshot_seq))
        if latest.status.snapshot_seq >= checkpoint:
            return latest.id
        if time.monotonic() > until:
            raise NoQuorum(
                f"without the right to read all keys, a fresh backup is taken from replica {latest.id}, which did not "
                f"save checkpoint {checkpoint} within {duration_text(_SAVE_S)}: start that replica, let it catch up, "
                "and try again"
            )
        time.sleep(_POLL_S)


def _check_file(out: Path, *, overwrite: bool) -> None:
    try:
        check_output(out, overwrite=overwrite)
    except OSError as error:
        raise EnvironmentFailure.of_file(out, error) from error


def _keep_existing(out: Path, trouble: str) -> None:
    """Raise DataDirectoryError rather than let the undamaged part of a replica's data replace a whole backup."""
    if out.exists():
        raise DataDirectoryError(f"{trouble}, so {out} was kept; to save the undamaged part, specify a new file")


def _copy_state(
    epochs: Epochs, identity: ClientIdentity, out: Path, *, at_least: int, overwrite: bool, progress: TransferProgress
) -> SavedBackup:
    config = epochs.current
    with scratch_blocks(out.absolute().parent) as blocks:
        reader = StateReader(config, identity, files.open_certificate, progress, Remnants(blocks))
        body, state = asyncio.run(reader.read(at_least=at_least))
        certificate = files.open_certificate(body, config)
        if not certificate.checkpoints:  # the epoch began with this state, which the previous epoch certified
            config = epochs.configs[-2]
            certificate = certificate_in(epochs.proofs[-1], config)
            body = encode_body(StableCheckpoint(certificate))[1]
        size = files.write(out, epochs.provenance(config.epoch), body, state.export(), overwrite=overwrite)
    return SavedBackup(config.cluster, certificate.seq, certificate.root, size)


def back_up_replica(
    directory: Path, out: Path, *, identity: str | Path = "admin", fresh: bool = True, overwrite: bool = False
) -> SavedBackup:
    """Write a replica's saved state and later batches to a file, like `take_backup`.  The replica is not affected.

    Unless `fresh` is false, the files must reach the cluster's latest batch.  The client `identity`, which needs no
    rights, asks a quorum for its number.  A name is looked up in the directory that contains the replica's.

    Raises BftError.  If the error is a DataDirectoryError, the file contains the undamaged part of the data, if any.
    """
    config = load_replica(directory)
    _check_file(out, overwrite=overwrite)
    due = _latest_batch(config, identity_directory(directory.resolve().parent, identity)) if fresh else 0
    return _copy_when_reached(config, out, at_least=due, overwrite=overwrite)


def _copy_when_reached(config: ReplicaConfig, out: Path, *, at_least: Seq, overwrite: bool) -> SavedBackup:
    deadline = time.monotonic() + _CATCH_UP_S
    while True:
        is_last = time.monotonic() > deadline  # a large state may take longer to copy than the replica to catch up
        try:
            return _copy_files(config, out, at_least=at_least, overwrite=overwrite)
        except _Behind:
            if is_last:
                raise
        time.sleep(_POLL_S)


def _latest_batch(config: ReplicaConfig, identity: Path) -> Seq:
    """Return a batch at or after every acknowledged write.  Raises BftError.

    Only a linearizable read can tell.  A replica that is ready may still be some batches behind without knowing it.
    """

    async def read() -> Seq:
        async with Client(known_epochs(config), load_identity(identity), session=False) as client:
            return (await client.query(DECLARATIONS)).seq

    if not identity.exists():
        raise ConfigurationError(
            f"a fresh backup asks the cluster for its latest batch, but {identity} does not exist; specify the "
            f"directory of any client with --as; {_AS_THEY_ARE}"
        )
    try:
        return asyncio.run(read())
    except BftError as error:
        error.args = (f"{error}; {_AS_THEY_ARE}",)
        raise


class _Behind(NoQuorum):
    """A replica's files end before the batch that the backup must contain."""


def _last_committed(checkpoint: Seq, batches: Iterable[files.LaterBatch]) -> Seq:
    """Return where the committed batches after a checkpoint end.  A prepared batch may have been replaced."""
    last = checkpoint
    for batch in batches:
        if isinstance(batch.proven, CertifiedBatch) and batch.proven.seq == last + 1:
            last += 1
    return last


def _copy_files(config: ReplicaConfig, out: Path, *, at_least: Seq, overwrite: bool) -> SavedBackup:
    identity = Identity(config.cluster.cluster, config.first_id)
    place = out.absolute().parent
    with scratch_directory(place) as scratch, scratch_blocks(place) as blocks:
        # The order matters: the WAL relies on a state that was saved before it, and refers only to epochs on file.
        wal = copy_wal(config.data, identity, scratch / "wal") if config.data.exists() else (0, [])
        truncated, entries = wal or (0, [])
        damaged = ["WAL"] if wal is None else []
        try:
            certificate, state = _saved_state(config, identity, blocks)
            if certificate.seq < truncated:
                damaged.append("state")
        except ForeignDataError:
            raise
        except DataDirectoryError:
            certificate = GENESIS
            state = None
            damaged = [*damaged, "state"]
        epochs = known_epochs(config)
        count = sum(1 for _ in later_batches(entries, epochs.configs, certificate.seq))
        trouble = f"{config.data} has a damaged {' and '.join(damaged)}"
        if state is None and not count:
            trouble = trouble if damaged else f"{config.data} contains no state and no batches"
            raise DataDirectoryError(f"{trouble}; take the backup from another replica")
        if damaged:
            _keep_existing(out, trouble)
        elif at_least > certificate.seq:
            last = _last_committed(certificate.seq, later_batches(entries, epochs.configs, certificate.seq))
            if last < at_least:
                raise _Behind(
                    f"the files of replica {config.id} end with batch {last}, but the cluster has reached {at_least}: "
                    f"start the replica, let it catch up, and try again; {_AS_THEY_ARE}"
                )
        provenance = epochs.provenance(epochs.config_at(certificate.seq).epoch)
        size = files.write(
            out,
            provenance,
            encode_body(StableCheckpoint(certificate))[1],
            () if state is None else state.export(),
            later_batches(entries, epochs.configs, certificate.seq),
            epochs.proofs[len(provenance.proofs) :],
            overwrite=overwrite,
        )
    if damaged:
        raise DataDirectoryError(
            f"{trouble}, so {out} contains only the undamaged part; restore it together with another replica's backup"
        )
    return SavedBackup(identity.cluster, certificate.seq, b"" if state is None else state.root, size, count)


def _saved_state(
    config: ReplicaConfig, identity: Identity, blocks: Blocks
) -> tuple[CheckpointCertificate, Snapshot | None]:
    """Return the certificate and state that the replica would start with.  An empty or uncertified state is None."""
    found = copy_state(config.data, blocks)
    if found is None:
        if config.cluster.genesis_root is None or config.joins:
            return GENESIS, None
        with suppress(ValueError):
            state = Snapshot.from_export(blocks, files.read_genesis(config.genesis))
            if state.root == config.cluster.genesis_root:
                return GENESIS, state
        raise DataDirectoryError(f"{config.genesis} is damaged")
    head, state = found
    path = config.data / STATE
    epochs = known_epochs(config)
    seq = seq_in(head, path)
    signing = epochs.config_at(seq)
    following = epochs.config_at(seq + 1)
    certificate = decode_head(head, path, identity, Limits.of(following.parameters)).certificate
    if not certificate.checkpoints:  # the epoch began with this state, which the previous epoch certified
        certificate = certificate_in(epochs.provenance(following.epoch).proofs[-1], signing)
    return certificate, state


# --- opening backups


@contextmanager
def open_backups(
    paths: Sequence[Path],
    epochs: Epochs,
    *,
    until: Moment | None = None,
    archive: Path | None = None,
    trust_prepared: bool = False,
    is_wary: bool = False,
    near: Path | None = None,
    code: Code = Code(),  # noqa: B008 (immutable)
    progress: Callable[[int, int], None] = ignore,
    on_batch: Callable[[Reexecution], None] = ignore,
    timeout_s: float | None = None,
) -> Iterator[BackedUpState]:
    """Verify backups of one cluster, and execute their batches and those of `archive` up to `until`.

    The state is kept in temporary files in `near` or the nearest existing directory above, by default in TMPDIR.
    `code` says where the service's releases are, and which of them ran in place of the release in force.  With
    `is_wary`, a single replica's statement about other code is enough to raise CodeInDoubt.
    `on_batch` is called after each batch, which may take `timeout_s`.
    `progress` is called with the number of batches executed so far and the total.  Raises BftError.
    """
    code.require_clusters()
    backups = []
    for path in paths:
        backups.append(files.verify(path, epochs))
        epochs = backups[-1].epochs
    opened = None if archive is None else Archive.open(archive, epochs)
    last = _last_before(until, opened) if isinstance(until, datetime) else until
    places = [_temporary_directory([*paths, archive])] if near is None else [near, *near.resolve().parents]
    place = next(filter(Path.is_dir, places))
    known = opened.epochs if opened else epochs
    with scratch_blocks(place) as blocks:
        yield replay(
            backups,
            known,
            blocks,
            code,
            until=last,
            archive=opened,
            trust_prepared=trust_prepared,
            is_wary=is_wary,
            progress=progress,
            on_batch=on_batch,
            timeout_s=timeout_s,
        )


def _temporary_directory(inputs: Sequence[Path | None]) -> Path:
    """Return TMPDIR or, if there is none (as in a read-only container), the directory of the first input."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        return next(path for path in inputs if path is not None).absolute().parent


def _last_before(time: datetime, archive: Archive | None) -> Seq:
    """Return the last batch before `time`.

    The archive must extend beyond that time, because otherwise members with archives of different lengths would get
    different results.
    """
    if archive is None:
        raise InvalidArgument("--until accepts a time only together with --archive; pass a batch number instead")
    last = last_before(archive, time)
    if last is None:
        raise MissingBatches(
            f"the archive ends before the time given with --until; sync the archive, or pass --until {archive.size}"
        )
    return last
