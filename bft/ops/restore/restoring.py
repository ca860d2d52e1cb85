"""Checks what a set of backups proves, and restores it as a new cluster."""

import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.config.cards import Card
from bft.common.config.cluster import KEY_VALUE, require_original
from bft.common.input_files import read_file
from bft.common.proofs.epochs import load_epochs
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.errors import ConfigurationError, Outdated, VerificationFailed
from bft.governance.policy import Policy
from bft.governance.ports import RevokedCertificates
from bft.governance.revocations import Revocations
from bft.journal.tree import edge_in
from bft.ops.directory import ADMINISTRATOR_KEY, CA_DIRECTORY, LIBRARIES, RESTORED_FROM
from bft.ops.founding import new_cluster
from bft.ops.founding.certificates import unusable_is_misconfigured
from bft.ops.founding.new_cluster import Genesis, Terms, kept_threshold
from bft.ops.founding.provisioning import REVOCATIONS_SUFFIX, MemberPlan
from bft.ops.founding.shared_hosts import hosts_of, require_spread
from bft.ops.journal.archive.files import without
from bft.ops.journal.archive.opening import Progress
from bft.ops.journal.release_choice import Code, NamedCode
from bft.ops.journal.replay import MissingBatches
from bft.ops.journal.restored_state import Inputs, first_state, lists_in, revocations_after
from bft.ops.journal.selection import Moment
from bft.ops.machines.hosts import load_directories
from bft.ops.machines.placement import note_restore
from bft.ops.progress import ignore
from bft.ops.releases import release_folders_near
from bft.ops.restore.backup import open_backups
from bft.ops.restore.backup_replay import BackedUpState
from bft.protocol.messages import Batch, RequestKind
from bft.state.system_records import SystemRecord
from bft_crypto.ca import KEY_FILE, read_public, read_revocations
from bft_crypto.files import replace as replace_file
from bft_crypto.key_files import Protection, protection_of
from bft_crypto.keys import InvalidKey
from bft_crypto.merkle import Edge
from bft_crypto.names import OWNER

_CLOCKS_APART_NS: Final = 3600 * 10**9


class Sources(NamedTuple):
    """The files from which a cluster's state is recovered, and how they are to be read."""

    cluster: Path  #: the old cluster.toml, or a directory that contains it and may keep the service's releases
    backups: Sequence[Path]
    archive: Path | None = None  #: an archive with the batches that follow the backups
    until: Moment | None = None  #: the last batch or, with an archive, the time before which to stop
    trust_prepared: bool = False  #: continue past a prepared batch that a later view may have replaced
    releases: Path | None = None  #: another folder with releases
    named: Sequence[NamedCode] = ()  #: the code that ran in place of the release in force
    trust_edited: bool = False  #: restore from an edited cluster.toml, because all replicas ran with that file

    @property
    def directory(self) -> Path:
        """The old cluster's directory."""
        return self.cluster if self.cluster.is_dir() else self.cluster.parent


class Restored(NamedTuple):
    """The result of a restore."""

    config: ClusterConfig  #: the new cluster
    old: BackedUpState  #: the state with which it begins
    old_journal: Edge  #: the end of the old journal, to which the new one refers
    omits_code: bool  #: whether the old cluster had an override or an approved successor, which is not restored
    next_step: str  #: how to start the new cluster


def verify_backups(sources: Sources, progress: Progress = ignore) -> BackedUpState:
    """Verify the backups, and return what they would restore.  The state is kept in TMPDIR meanwhile.

    `progress` is called with the number of batches executed so far and the total.  Raises BftError.
    """
    with _opened(sources, progress) as old:
        return old


def restore_alone(
    sources: Sources,
    directory: Path,
    plan: MemberPlan,
    terms: Terms,
    *,
    replicas: int | None = None,
    progress: Progress = ignore,
) -> Restored:
    """Create a single-member cluster that begins with the state that `sources` prove.  Raises BftError.

    `plan` says where the replicas run and how the keys are protected.  The member's name comes from the old cluster,
    and so does the number of replicas unless you pass `replicas`.  If `plan` specifies no protection, the keys are
    protected like those in the old cluster's directory.
    """
    count = replicas or len(load_epochs(sources.cluster).current.replicas)
    _require_spread_like(sources, list(plan.hosts) * count if len(plan.hosts) == 1 else plan.hosts, terms)
    if plan.protection == Protection():
        plan = replace(plan, protection=_old_protection(sources))

    def create(old: BackedUpState) -> ClusterConfig:
        members = old.config.members
        name = members[0].name if len(members) == 1 else OWNER
        member = replace(plan, name=name, replicas=replicas or len(old.config.replicas))
        return new_cluster.create_cluster(directory, member, _beginning_with(old, terms, Inputs(time.time_ns())))

    return _restore(sources, directory, create, progress)


def restore_together(
    sources: Sources,
    directory: Path,
    cards: Sequence[Path],
    terms: Terms,
    *,
    revocations: Sequence[Path] = (),
    progress: Progress = ignore,
) -> Restored:
    """Found a cluster of several members that begins with the state that `sources` prove.

    Every member has to compute the same initial state.  The time of the restore is therefore taken from the newest
    card, and all members must have the same revocation lists, either in `revocations` or next to the cards: those of
    the CAs that have revoked certificates since the backup.  See `new_cluster.found` for the other arguments.
    Raises BftError.
    """
    founders = [Card.load(path) for path in cards]
    _require_spread_like(sources, [replica.peer.host for card in founders for replica in card.replicas], terms)
    beside_cards = [path.with_suffix(REVOCATIONS_SUFFIX) for path in cards]
    lists = [*revocations, *[path for path in beside_cards if path.exists() and path not in revocations]]
    return _restore(sources, directory, lambda old: _found_together(old, directory, founders, terms, lists), progress)


def _old_protection(sources: Sources) -> Protection:
    """Return the protection of the old CA's key, or of the administrator's if the CA's is missing or plain."""
    directory = sources.directory
    if sources.archive is not None and directory.resolve().is_relative_to(sources.archive.resolve()):
        return Protection()  # a key file can name a module to load, and an archive never provides code
    for path in (directory / CA_DIRECTORY / KEY_FILE, directory / ADMINISTRATOR_KEY):
        try:
            protection = protection_of(path)
        except FileNotFoundError:
            continue
        except (InvalidKey, OSError) as error:
            raise ConfigurationError(
                f"could not tell how the old keys are protected: {error}; otherwise pass --passphrase or --token"
            ) from error
        if protection != Protection():
            return protection
    return Protection()


def _require_spread_like(sources: Sources, hosts: Sequence[str], terms: Terms) -> None:
    """Refuse to put a cluster that spanned several hosts on too few of them, before any backup is read."""
    if not terms.anyway:
        require_spread(hosts, before=hosts_of(load_epochs(sources.cluster).current.located))


def _opened(
    sources: Sources, progress: Progress, *, restored_to: Path | None = None
) -> AbstractContextManager[BackedUpState]:
    folders = release_folders_near(sources.cluster, sources.archive)
    if sources.releases is not None:
        folders.append(sources.releases)
    return open_backups(
        sources.backups,
        load_epochs(sources.cluster),
        until=sources.until,
        archive=sources.archive,
        trust_prepared=sources.trust_prepared,
        is_wary=restored_to is not None,
        near=restored_to,
        code=Code(folders=folders, named=sources.named),
        progress=progress,
    )


def _restore(
    sources: Sources, directory: Path, create: Callable[[BackedUpState], ClusterConfig], progress: Progress
) -> Restored:
    if not sources.trust_edited:
        require_original(sources.cluster)  # its fingerprint becomes part of the new cluster's state
    with _opened(sources, progress, restored_to=directory) as old:
        if old.ends_in_doubt:
            raise VerificationFailed(
                f"nothing was restored: {old.doubt}; add another replica's backup, or pass --until {old.seq} to omit "
                f"the {old.left_out} later batches, or --trust-prepared to execute them"
            )
        if old.left_out and sources.until is None:
            raise MissingBatches(
                f"nothing was restored: batch {old.seq + 1} is missing, and the {old.left_out} later batches may have "
                f"been acknowledged; add another replica's backup, or pass --until {old.seq} to omit them"
            )
        stated = old.stated
        if stated.in_force:
            old.choice.require(stated.in_force, "nothing was restored: the new cluster")
        elif old.config.service != KEY_VALUE:
            raise Outdated(
                f"nothing was restored: the state names no release of {old.config.service}; restore it with bft 0.5, "
                "and run `bft cluster upgrade DIR` and then `bft backup DIR --fresh --out FILE`"
            )
        next_code = old.choice.digest_for(old.seq + 1, stated)
        old_journal = edge_in(old.snapshot)
        config = create(old)
    _note_origin(directory, sources.directory, old.config)
    options = " --new"
    if load_directories(sources.directory):
        options += f" --instead-of {quote(str(sources.directory))}"
    other_code = {next_code, *stated.pending, *stated.overrides.values()} - {stated.in_force}
    return Restored(config, old, old_journal, bool(other_code), new_cluster.next_step(directory, options))


def _note_origin(directory: Path, old_directory: Path, old: ClusterConfig) -> None:
    """Record what keeps later commands from harming the old cluster, and carry over the service's libraries."""
    note_restore(directory, old_directory, old)
    (directory / RESTORED_FROM).write_text(f"{old.cluster}\n")
    if (old_directory / LIBRARIES).exists() and not (directory / LIBRARIES).exists():
        shutil.copy(old_directory / LIBRARIES, directory)


def _found_together(
    old: BackedUpState, directory: Path, cards: Sequence[Card], terms: Terms, revocations: Sequence[Path]
) -> ClusterConfig:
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
    threshold = terms.threshold or kept_threshold(old.config, len(set(cards)))
    restoring = _beginning_with(old, replace(terms, threshold=threshold), inputs)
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
    policy = state.get(SystemRecord.POLICY.tree_key())
    genesis = Genesis(
        state.root,
        state.export(),
        config.service_options,
        config.parameters,
        old.releases_to_keep(),
        has_access_control=policy is not None and Policy.decode(policy).enabled,
    )
    return replace(terms, service=config.service, genesis=genesis)
