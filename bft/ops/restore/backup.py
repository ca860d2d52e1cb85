"""Creates backups from a cluster or a replica's directory, verifies them, and restores them as a new cluster."""

import asyncio
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.client import NotAuthorised
from bft.client.admin import NoRight, StateReader, discover
from bft.client.identity import ClientIdentity, identity_directory, load_identity
from bft.common.codec import Limits, encode_body
from bft.common.config import ClusterConfig, ReplicaConfig, load_replica, read_file
from bft.common.config.cards import Card
from bft.common.proofs.epochs import Epochs, certificate_in, known_epochs
from bft.common.proofs.member_keys import CertifiedMemberKeys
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
from bft.execution.governance.ports import RevokedCertificates
from bft.execution.governance.revocations import Revocations
from bft.execution.state.blocks import Blocks
from bft.execution.state.remnants import Remnants
from bft.execution.state.snapshot import Snapshot
from bft.ops.checkpoints import reach_checkpoint
from bft.ops.directory import CA_DIRECTORY, ClusterDirectory, local_epochs
from bft.ops.founding import new_cluster
from bft.ops.founding.certificates import unusable_is_misconfigured
from bft.ops.founding.new_cluster import Genesis, Terms
from bft.ops.founding.provisioning import REVOCATIONS_SUFFIX, MemberPlan
from bft.ops.free_space import require_space, state_bytes
from bft.ops.journal.archive.files import without
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code
from bft.ops.journal.replay import MissingBatches, trying_early_starts
from bft.ops.journal.restored_state import Inputs, first_state, lists_in, revocations_after
from bft.ops.journal.selection import Moment, last_before
from bft.ops.machines.hosts import units_of
from bft.ops.progress import Report, TransferProgress, ignore
from bft.ops.restore.backup_replay import BackedUpState, replay
from bft.ops.restore.from_hosts import download_backup, keep_releases
from bft.ops.status.observation import observe, open_present
from bft.protocol.messages import GENESIS, Batch, CheckpointCertificate, RequestKind, Seq, StableCheckpoint
from bft.replica.storage import backup as files
from bft.replica.storage.block_file import scratch_blocks
from bft.replica.storage.data_copy import copy_state, copy_wal, later_batches
from bft.replica.storage.scratch import scratch_directory
from bft.replica.storage.snapshot import STATE, decode_head, seq_in
from bft.replica.storage.wal_format import Identity
from bft_crypto.ca import read_public, read_revocations
from bft_crypto.certificates import Role
from bft_crypto.files import replace as replace_file

_CLOCKS_APART_NS: Final = 3600 * 10**9
_SAVE_S: Final = 60.0  # how long a fresh backup waits for the member's own replica to save the checkpoint
_POLL_S: Final = 0.5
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
    fresh: bool = False,
    progress: TransferProgress = ignore,
    report: Report = ignore,
) -> SavedBackup:
    """Write the state at the latest stable checkpoint, or with `fresh` at the next checkpoint, to a new file.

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
    _require_new(out)
    cluster = open_present(directory, identity)
    require_space(out.absolute().parent, _COPIES * state_bytes(observe(cluster)))
    due = 0
    try:
        if fresh:
            due = asyncio.run(reach_checkpoint(directory, identity))
        epochs = asyncio.run(discover(epochs, who))
        while True:
            try:
                return _copy_state(epochs, who, out, at_least=due, progress=progress)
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
            return back_up_own(cluster, source, out, report)
        command = f"{quote(str(directory))} --from-disks --out FOLDER" if own else "REPLICA_DIRECTORY --out FILE"
        error.args = (f"{error}; a replica's operator can run `bft backup {command}` without permission or a quorum",)
        raise


def back_up_from_disks(cluster: ClusterDirectory, folder: Path, report: Report = ignore) -> dict[Path, SavedBackup]:
    """Back up the files of each of the member's replicas, here or on its host, into a new folder.

    A replica that fails is only reported.  Raises BftError if all of them do.
    """
    _require_new(folder)
    own = own_replicas(cluster)
    if not own:
        raise EnvironmentFailure(
            f"no replica runs from {cluster.directory} or was installed from it; run `bft backup REPLICA_DIRECTORY "
            "--out FILE` on a replica's machine or in its pod"
        )
    folder.mkdir(mode=0o700)
    saved = {}
    for replica in own:
        out = folder / f"replica-{replica}.backup"
        try:
            saved[out] = back_up_own(cluster, replica, out, report)
        except BftError as error:
            report(f"warning: replica {replica}: {error}")
    if not any(folder.iterdir()):
        folder.rmdir()
        raise EnvironmentFailure("no replica has provided a backup; the reasons are above")
    return saved


def own_replicas(cluster: ClusterDirectory) -> list[int]:
    """Return the replicas whose files the member can read, here or on their hosts."""
    return cluster.local or list(units_of(cluster.directory, cluster.config))


def back_up_own(cluster: ClusterDirectory, replica: int, out: Path, report: Report) -> SavedBackup:
    """Back up the files of one of `own_replicas`.  Raises BftError."""
    if replica in cluster.local:
        return back_up_replica(cluster.replica(replica), out)
    unit = units_of(cluster.directory, cluster.config)[replica]
    unit.require_key(cluster.config.replica_keys[replica])
    with scratch_directory(out.absolute().parent) as scratch:
        file, *releases = download_backup(unit, scratch, report)
        try:
            found = files.verify(file, local_epochs(cluster.directory))
        except VerificationFailed as error:
            raise VerificationFailed(f"{unit.host} has sent an invalid backup: {error}") from error
        files.publish(file, out)
        keep_releases(cluster, releases)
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
                f"save checkpoint {checkpoint} within {_SAVE_S:g} s: start that replica, let it catch up, and try again"
            )
        time.sleep(_POLL_S)


def _require_new(out: Path) -> None:
    if out.exists():
        raise EnvironmentFailure(f"{out} already exists and will not be overwritten; specify another name")


def _copy_state(
    epochs: Epochs, identity: ClientIdentity, out: Path, *, at_least: int, progress: TransferProgress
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
        size = files.write(out, epochs.provenance(config.epoch), body, state.export())
    return SavedBackup(config.cluster, certificate.seq, certificate.root, size)


def back_up_replica(directory: Path, out: Path) -> SavedBackup:
    """Write a replica's saved state and later batches to a new file.  The replica may be running, and is not affected.

    Raises BftError.  If the error is a DataDirectoryError, the file contains the undamaged part of the data, if any.
    """
    config = load_replica(directory)
    identity = Identity(config.cluster.cluster, config.first_id)
    place = out.absolute().parent
    _require_new(out)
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
        provenance = epochs.provenance(epochs.config_at(certificate.seq).epoch)
        size = files.write(
            out,
            provenance,
            encode_body(StableCheckpoint(certificate))[1],
            () if state is None else state.export(),
            later_batches(entries, epochs.configs, certificate.seq),
            epochs.proofs[len(provenance.proofs) :],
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


# --- verifying and restoring


@contextmanager
def open_backups(
    paths: Sequence[Path],
    epochs: Epochs,
    *,
    until: Moment | None = None,
    archive: Path | None = None,
    trust_prepared: bool = False,
    near: Path | None = None,
    code: Code = Code(),  # noqa: B008 (immutable)
    progress: Callable[[int, int], None] = ignore,
    on_batch: Callable[[Reexecution], None] = ignore,
    timeout_s: float | None = None,
) -> Iterator[BackedUpState]:
    """Verify backups of one cluster, and execute their batches and those of `archive` up to `until`.

    The state is kept in temporary files in the nearest existing directory above `near`, by default in TMPDIR.
    `code` says where the service's releases are.  `on_batch` is called after each batch, which may take `timeout_s`.
    `progress` is called with the number of batches executed so far and the total.  Raises BftError.
    """
    backups = []
    for path in paths:
        backups.append(files.verify(path, epochs))
        epochs = backups[-1].epochs
    opened = None if archive is None else Archive.open(archive, epochs)
    last = _last_before(until, opened) if isinstance(until, datetime) else until
    places = [_temporary_directory([*paths, archive])] if near is None else near.absolute().parents
    place = next(filter(Path.is_dir, places))
    known = opened.epochs if opened else epochs
    with ExitStack() as stack:

        def attempt(code: Code) -> BackedUpState:
            stack.close()  # removes the blocks of the previous attempt
            blocks = stack.enter_context(scratch_blocks(place))
            return replay(
                backups,
                known,
                blocks,
                code,
                until=last,
                archive=opened,
                trust_prepared=trust_prepared,
                progress=progress,
                on_batch=on_batch,
                timeout_s=timeout_s,
            )

        yield trying_early_starts(attempt, code)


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


def restore_alone(old: BackedUpState, directory: Path, plan: MemberPlan, terms: Terms) -> ClusterConfig:
    """Create a single-member cluster whose initial state is the result of `open_backups`.  Raises BftError."""
    old.choice.require_consent()
    return new_cluster.create_cluster(directory, plan, _beginning_with(old, terms, Inputs(time.time_ns())))


def restore_together(
    old: BackedUpState, directory: Path, cards: Sequence[Card], terms: Terms, revocations: Sequence[Path] = ()
) -> ClusterConfig:
    """Found a cluster of several members whose initial state is the result of `open_backups`.

    Every member has to compute the same initial state.  The time of the restore is therefore taken from the newest
    card, and all members must pass the same `revocations`: the lists of the CAs that have revoked certificates since
    the backup.  See `new_cluster.found` for the other arguments.  Raises BftError.
    """
    old.choice.require_consent()
    used = {key for config in old.epochs.configs for key in config.replica_keys}
    retired = old.epochs.current.retired_keys | old.old.retired_keys
    for card in cards:
        if any(replica.public_key in used for replica in card.replicas):
            advice = "create a card with new replicas using `bft member init NEW --keep OLD`"
            raise ConfigurationError(f"the card of {card.member.name} is for the old cluster; {advice}")
        if not retired.isdisjoint(card.keys):
            raise ConfigurationError(
                f"the card of {card.member.name} contains a key that the old cluster has retired and that may have "
                "been stolen; create the card with --keep and the member's latest directory, or without --keep"
            )
        if card.made_ns > time.time_ns() + _CLOCKS_APART_NS:
            raise ConfigurationError(
                f"the card of {card.member.name} is dated in the future; check the clock of this machine and of the "
                "one that created the card"
            )
    founders = replace(old.config, members=tuple([card.member for card in cards]))
    member_keys = CertifiedMemberKeys(founders)
    given = [_signed_list(path, cards, member_keys, old.config.parameters.request_bytes_max) for path in revocations]
    given.sort(key=lambda each: (each[2].number, each[1]))
    inputs = Inputs(max(card.made_ns for card in cards), founders, [(member, encoded) for member, encoded, _ in given])
    restoring = _beginning_with(old, terms, inputs)
    lists = revocations_after(old.snapshot, founders, inputs.lists)
    _require_own_revocations(directory, lists, [encoded for _, encoded in inputs.lists])
    _require_later_revocations(old, directory, lists, founders)
    return new_cluster.found(directory, cards, restoring)


def _signed_list(
    path: Path, cards: Sequence[Card], member_keys: CertifiedMemberKeys, bytes_max: int
) -> tuple[str, bytes, RevokedCertificates]:
    encoded = read_file(path)
    if len(encoded) > bytes_max:
        raise ConfigurationError(
            f"{path}: a revocation list must be at most {bytes_max} bytes, got {len(encoded)}; omit this file"
        )
    for card in cards:
        listed = member_keys.revoked(encoded, card.member.name)
        if listed is not None:
            return card.member.name, encoded, listed
    raise ConfigurationError(f"{path}: this revocation list is not signed by any CA on the cards; omit this file")


def _require_own_revocations(directory: Path, lists: Revocations, given: Sequence[bytes]) -> None:
    """Raise ConfigurationError if the new cluster would accept a certificate that this member's CA has revoked."""
    ca = directory / CA_DIRECTORY
    if not ca.is_dir():
        return
    with unusable_is_misconfigured():
        authority = read_public(ca)
        own = read_revocations(ca, authority)
    if own is None or all(lists.is_revoked(authority.public_raw, serial) for serial in own.serials):
        return
    file = directory / f"{authority.member}{REVOCATIONS_SUFFIX}"
    if own.der in given:  # the list does not extend the backup's list, and merging the two requires the CA's key
        raise ConfigurationError(
            f"{file} and the backup each revoke certificates that the other does not, so {ca} is an old copy; create "
            "a card with the CA's latest directory, or without --keep"
        )
    raise ConfigurationError(
        f"{authority.member} has revoked certificates that are still valid in the backup; send {file} to the other "
        "members, who must all put it next to the card"
    )


def _require_later_revocations(
    old: BackedUpState, directory: Path, lists: Revocations, founders: ClusterConfig
) -> None:
    """Raise ConfigurationError if the new cluster would accept a certificate that was revoked after the restored state.

    The list is not applied automatically, because a member with a shorter archive would then compute a different state.
    """
    newest = None
    for encoded in _later_lists(old):
        for member in founders.members:
            if listed := lists.inherit(member.name, encoded):
                newest = member.name, encoded, listed.number
    if newest is not None:
        name, encoded, number = newest
        file = directory.absolute().parent / f"{name}-{number}{REVOCATIONS_SUFFIX}"
        replace_file(file, encoded, mode=None)
        raise ConfigurationError(
            f"{name} revoked certificates after batch {old.seq}, which the new cluster would accept; the revocation "
            f"list was saved to {file}; send it to the other members, who must all pass it along with the cards"
        )


def _later_lists(old: BackedUpState) -> Iterator[bytes]:
    """Yield every possible revocation list in the parts of the backups and the archive that are not restored."""
    for backup in old.backups:
        if backup.root is not None and backup.certificate.seq > old.seq:
            yield from [encoded for _, encoded in lists_in(backup.load(old.snapshot.blocks))]
        for stored in backup.batches:
            if stored.seq > old.seq:
                yield from _lists_in(stored.load())
    if old.archive is not None:
        for part in without(old.archive.ranges, [range(old.seq + 1)]):
            for found in old.archive.read(part.start, part.stop - 1):
                if not isinstance(found, range):
                    yield from _lists_in(found.batch)
        old.archive.require_no_damage()


def _lists_in(batch: Batch) -> list[bytes]:
    requests = [each.message for each in batch.requests if each.message.kind is RequestKind.REVOKE]
    return [operation for request in requests for operation in request.operations[:1]]


def _beginning_with(old: BackedUpState, terms: Terms, inputs: Inputs) -> Terms:
    """Return the terms, extended with the backups' state and the old cluster's service and settings."""
    config = old.config
    state = first_state(old.old, inputs)
    genesis = Genesis(state.root, state.export(), config.service_options, config.parameters, old.releases_to_keep())
    return replace(terms, service=config.service, genesis=genesis)
