"""Proposes membership changes and rotates a member's own keys.  Every function may raise BftError."""

import asyncio
import math
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bft.client.admin import VALID_NS
from bft.common.config import Member
from bft.common.config.cards import Card, CardReplica
from bft.common.proofs.audit import AuditAnswer
from bft.common.proofs.changes import MemberChange
from bft.errors import ApplicationError, ConfigurationError, InvalidArgument, InvalidMessage
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.policy import Policy, Rule
from bft.ops.directory import (
    ADMINISTRATOR_KEY,
    CA_DIRECTORY,
    CA_FILE,
    NEXT_ADMINISTRATOR_KEY,
    NEXT_CA_DIRECTORY,
    OLD_CA_DIRECTORY,
)
from bft.ops.founding import gateway_certificates
from bft.ops.founding.certificates import CertificateRegistry, held_certificates, unusable_is_misconfigured
from bft.ops.founding.first_policy import FIRST_CLIENTS, SHARE_BYTES, default_rights
from bft.ops.founding.new_cluster import kept_threshold, require_distinct_addresses, risks
from bft.ops.founding.shared_hosts import hosts_of, require_dialable, require_spread
from bft.ops.governance.approvals import Administrator
from bft.ops.governance.policy_file import change_from_file, check_roles
from bft.ops.machines.placement import Placement
from bft.ops.policy_names import require_members
from bft.ops.progress import Report, ignore
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.messagepack import unpack
from bft.protocol.rules.limits import BESIDE_BYTES_MAX, STORE_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto import ca, files
from bft_crypto.certificates import Certificate, Role, Subject, pem_of
from bft_crypto.compaction import Issued
from bft_crypto.cutoffs import Cutoffs, decode_cutoff
from bft_crypto.key_files import create_key, open_key, protect_key, protection_of
from bft_crypto.keys import PublicKey, SigningKey
from bft_crypto.names import member_of

RENEWED: Final = "renewed"  # in a member's directory: new certificates for holders on other machines
_CLIENTS_NOTICE_S: Final = 2.0  # running clients on this machine need a moment to reload their certificates
_NAMING: Final = ("grant", "read-journal")  # the rules that name a client
_DAY_NS: Final = 86_400 * 10**9


async def propose_change(
    own: Administrator,
    *,
    card: Card | None = None,
    leaves: str = "",
    threshold: int | None = None,
    policy_file: Path | None = None,
    anyway: bool = False,
    valid_ns: int = VALID_NS,
) -> PendingCommand:
    """Propose to admit the member on `card`, to remove the member `leaves`, or to change the threshold.

    The same proposal applies `policy_file`.  By default it removes the rights of a member that leaves, and under the
    default policy it grants a new member the default rights.  Without `threshold`, a majority stays a majority, and any
    other threshold keeps its proportion.
    """
    change = planned(own, card=card, leaves=leaves, threshold=threshold, anyway=anyway)
    policy = await _policy_beside(own, change, policy_file, anyway=anyway)
    await own.warn_of_journal(change)
    is_new_ca = card is not None and card.member.authorities[-1] not in own.cluster.authorities
    revocations = card.revocations if card is not None and is_new_ca else b""
    try:
        return await own.propose(
            CommandKind.MEMBERS, change.encode(), valid_ns=valid_ns, policy=policy, revocations=revocations
        )
    except ApplicationError as error:
        if revocations and error.message == SENTENCES[RefusalKind.DECISION_MALFORMED]:
            raise ConfigurationError(
                "the card's CA has revoked certificates, which the cluster would accept before version 6 of execution; "
                "run `bft cluster upgrade` first, or ask for a card that was created without --keep"
            ) from error
        raise


def planned(
    own: Administrator,
    *,
    card: Card | None = None,
    leaves: str = "",
    threshold: int | None = None,
    anyway: bool = False,
) -> MemberChange:
    """Build and validate a membership change.  The current primary also leads the new epoch, unless it is removed.

    Unless `anyway` is set, this refuses a change that would let one of several members do more on its own than before,
    or that would put more than f replicas on one of the cluster's hosts.
    """
    cluster = own.cluster
    names = {member.name for member in cluster.members} - {leaves}
    if card is not None:
        names.add(card.member.name)
    change = MemberChange(threshold or kept_threshold(cluster, len(names)), 0, leaves, card)
    try:
        change.validate_keys(cluster)
        keys = [entry.public_key for entry in change.replicas_after(cluster)]
        leaders = [cluster.replica_keys[own.client.status().primary], *cluster.replica_keys]
        change = replace(change, view=next((keys.index(key) for key in leaders if key in keys), 0))
        after = change.apply(cluster)
    except InvalidMessage as error:
        raise ConfigurationError(f"invalid membership change: {error}") from error
    require_distinct_addresses(after.located)
    require_dialable([entry for entry in after.replicas if entry.peer not in {old.peer for old in cluster.replicas}])
    if not anyway:
        dangers = [risk for risk in risks(after) if risk not in risks(cluster)]
        if dangers:
            raise ConfigurationError(
                f"after this change, {'; '.join(dangers)}. To propose it nevertheless, pass --anyway"
            )
        require_spread(hosts_of(after.located), before=hosts_of(cluster.located))
    return change


async def _policy_beside(own: Administrator, change: MemberChange, file: Path | None, *, anyway: bool) -> bytes:
    """Return the encoded policy change that accompanies a membership change, or empty bytes if there is none."""
    if file is None:
        now = await own.admin.policy()
        difference = now.change_to(_policy_after(change, now, [member.name for member in own.cluster.members]))
    else:
        now, difference = await change_from_file(file, own.admin)
        wanted = now.changed(difference)
        # Of the rules that stay, only those of the leaving member matter: a newcomer of that name would inherit them.
        kept = [rule for rule in wanted.rules if rule[0] in _NAMING and member_of(rule[1]) == change.leaves]
        require_members([*difference.added, *kept], [member.name for member in change.apply(own.cluster).members])
        await check_roles(own, wanted, difference, anyway=anyway)
    encoded = difference.encode()
    if len(encoded) <= BESIDE_BYTES_MAX:
        return encoded if difference.removed or difference.added else b""
    if file is not None:
        raise ConfigurationError(
            f"{file}: a policy change that accompanies a membership change must be at most 4 KiB, got {len(encoded)} "
            "bytes; apply the rest separately with `bft policy apply`"
        )
    own.report(f"{change.leaves} has too many grants to remove in this proposal; remove them with `bft policy apply`")
    return b""


def _policy_after(change: MemberChange, now: Policy, members: list[str]) -> Policy:
    """Remove a leaving member's rights, and give a new member the default rights if all other members have them."""
    joins = change.card.member.name if change.card else ""
    leaves = change.leaves if change.leaves != joins else ""
    rules = [rule for rule in now.rules if not (rule[0] in _NAMING and member_of(rule[1]) == leaves)]
    clients = [client for client in (*FIRST_CLIENTS, "*") if _has_default_rights(client, members, now)]
    if joins and joins not in members and clients:
        taken = {rule[:2] for rule in rules}  # by an earlier member of that name
        rules += [rule for rule in _rights_like(members, joins, clients, now) if rule[:2] not in taken]
        limit = next((rule[1] for rule in rules if rule[0] == "store-limit"), STORE_BYTES_MAX)
        members_after = len(members) if leaves else len(members) + 1
        needed = members_after * SHARE_BYTES
        if limit < needed:
            rules = [*[rule for rule in rules if rule[0] != "store-limit"], ("store-limit", needed)]
    return Policy(rules)


def _has_default_rights(client: str, members: list[str], now: Policy) -> bool:
    """Return whether this client of every member has the rights of the default policy, with any quota."""
    rules = [rule for member in members for rule in default_rights(member, [client])]
    return all(rule in now.rules for rule in rules if rule[0] != "quota")


def _rights_like(members: list[str], joins: str, clients: list[str], now: Policy) -> list[Rule]:
    """Return a new member's default rights, with the smallest quota that one of the `members` has now."""
    prefixes = {rule[1] for member in members for rule in default_rights(member) if rule[0] == "quota"}
    quotas = [rule[2:] for rule in now.rules if rule[0] == "quota" and rule[1] in prefixes]
    rights = default_rights(joins, clients)
    if not quotas:
        return rights
    smallest = min(quotas, key=lambda limits: [math.inf if each is None else each for each in limits])
    return [(*rule[:2], *smallest) if rule[0] == "quota" else rule for rule in rights]


def own_replicas(own: Administrator) -> list[CardReplica]:
    """Return the member's current replicas in the form in which a card lists them."""
    return [CardReplica.of(entry) for entry in own.cluster.replicas if entry.member == own.member.name]


def next_card(
    own: Administrator,
    *,
    member: Member | None = None,
    replicas: Sequence[CardReplica] | None = None,
    key: SigningKey | None = None,
) -> Card:
    """Return a newly signed card for the member with the given parts changed.  `key` is a new administrator's key."""
    offered = own_replicas(own) if replicas is None else replicas
    return Card.signed(member or own.member, offered, key or own.key, made_ns=time.time_ns())


async def enact_card(
    own: Administrator, card: Card, *, anyway: bool = False, check: Callable[[], None] = lambda: None
) -> None:
    """Propose the member's next card and wait until it is in force."""

    def is_same(command: bytes) -> bool:
        earlier = MemberChange.decode(command).card
        return earlier is not None and (earlier.member, earlier.replicas) == (card.member, card.replicas)

    change = planned(own, card=card, anyway=anyway)
    await own.enact(CommandKind.MEMBERS, change.encode(), is_same=is_same, check=check)


# --- the member's own keys; an interrupted call resumes


def protect_keys(directory: Path, *, passphrase: bool, report: Report = ignore) -> None:
    """Set, change or remove the passphrase of the CA's and the administrator's keys, including those of a rotation."""
    rotating = (NEXT_ADMINISTRATOR_KEY, f"{NEXT_CA_DIRECTORY}/{ca.KEY_FILE}", f"{OLD_CA_DIRECTORY}/{ca.KEY_FILE}")
    paths = [directory / ADMINISTRATOR_KEY, directory / CA_DIRECTORY / ca.KEY_FILE]
    paths += [directory / name for name in rotating if (directory / name).exists()]
    for path in paths:
        with unusable_is_misconfigured():
            protect_key(path, passphrase=passphrase)
        report(f"{path} has the new passphrase" if passphrase else f"{path} has no passphrase")


async def rotate_administrator(own: Administrator) -> None:
    """Replace the administrator's key with a new one, which is protected in the same way."""
    present = own.directory / ADMINISTRATOR_KEY
    following = own.directory / NEXT_ADMINISTRATOR_KEY
    key = open_key(following) if following.exists() else create_key(following, protection_of(present))
    if own.member.administrator != key.public.raw:
        await enact_card(own, next_card(own, member=replace(own.member, administrator=key.public.raw), key=key))
    following.replace(present)
    files.sync_directory(own.directory)


async def begin_ca_rotation(own: Administrator) -> list[str]:
    """Add a new CA alongside the old one and certify every valid key again.

    Returns instructions that tell the operator which files to copy where.
    """
    directory = own.directory
    present, following, old = (directory / name for name in (CA_DIRECTORY, NEXT_CA_DIRECTORY, OLD_CA_DIRECTORY))
    if old.exists() and len(own.member.authorities) == 1:
        raise InvalidArgument(
            "the cluster no longer trusts your old CA; complete the rotation with `bft member rotate ca --finish`"
        )
    if not old.exists():
        if not (following / ca.CERTIFICATE_FILE).exists():
            shutil.rmtree(following, ignore_errors=True)
            is_here = (present / ca.KEY_FILE).exists()  # the CA may be lost
            alike = protection_of(present / ca.KEY_FILE if is_here else directory / ADMINISTRATOR_KEY)
            ca.CertificateAuthority.create(following, own.member.name, alike)
        new = ca.read_public(following)
        if new not in own.member.authorities:
            await enact_card(
                own, next_card(own, member=replace(own.member, authorities=(own.member.authorities[-1], new)))
            )
        present.mkdir(exist_ok=True)
        present.rename(old)
    if following.exists():
        following.rename(present)
    files.sync_directory(directory)
    return _certify_again(own, await _revoked_in_cluster(own))


async def _revoked_in_cluster(own: Administrator) -> set[int]:
    """Return the serial numbers that the audit trail lists for this member, whose CA may be lost or an old copy.

    Of the cutoffs among them, only bans have an effect, because a thief of the old CA could sign one for all clients.
    A ban ends with its CA, so those from before the end of the previous rotation are left out.
    """
    serials: set[int] = set()
    oldest = None  # of the CAs on the member's latest card
    after = 0
    while True:
        result = await own.admin.audit(after)
        answer = AuditAnswer.decode(result.value)
        for line in answer.lines:
            if line.kind is CommandKind.REVOKE and member_of(line.by) == own.member.name:
                serials.update(map(int.from_bytes, unpack(line.change)))
            card = MemberChange.decode(line.change).card if line.kind is CommandKind.MEMBERS else None
            if card is not None and card.member.name == own.member.name:
                if oldest is not None and oldest not in card.member.authorities:
                    serials = {each for each in serials if decode_cutoff(each) is None}
                oldest = card.member.authorities[0]
            after = line.number
        if after >= answer.last:
            return serials


def _certify_again(own: Administrator, revoked_in_cluster: set[int]) -> list[str]:
    """Certify only the keys listed in the old CA's directory, so that a thief's certificates end with the old CA."""
    directory = own.directory
    registry = CertificateRegistry(own.directory)
    old = directory / OLD_CA_DIRECTORY
    # The new CA has a list too if the command is run again after a revocation.
    revoked = ca.read_revoked(old, own.member.authorities[0]) | registry.authority.revoked
    held = list(held_certificates(directory))
    on_file = [certificate for _, certificate in (*ca.read_issued(old), *held)]
    clients = [each for each in on_file if each.subject_identity.role is not Role.REPLICA]
    cutoffs = Cutoffs(revoked_in_cluster)
    banned = {each.serial for each in map(Issued.of, clients) if cutoffs.ban(each.holder, each.validity)}
    unknown_here = (revoked_in_cluster | banned) - revoked
    missed = [each for each in clients if each.serial in unknown_here]
    for name in sorted({each.subject_identity.name for each in missed}):
        own.report(f"the cluster has revoked a certificate of {name}, so it is not certified again")
    revoked |= {each.serial for each in missed}
    valid: dict[tuple[Subject, PublicKey], Certificate] = {}
    for certificate in sorted(on_file, key=lambda each: each.not_after):
        is_replica = certificate.subject_identity.role is Role.REPLICA
        is_void = certificate.not_after < time.time_ns() or certificate.serial in revoked
        is_own = certificate.subject_identity.member == own.member.name
        if is_own and not is_void and (not is_replica or own.cluster.replica_of(certificate) is not None):
            valid[certificate.subject_identity, certificate.public_key] = certificate
    here = {(each.subject_identity, each.public_key): path for path, each in held}
    (directory / RENEWED).mkdir(exist_ok=True)
    elsewhere = []
    for holder, certificate in valid.items():
        subject = certificate.subject_identity
        number = own.cluster.replica_of(certificate)
        name = f"{subject.short_name}-{certificate.public_key.hex()[:8]}" if number is None else f"replica-{number}"
        path = here.get(holder, directory / RENEWED / f"{name}.crt")
        days_left = max(1, -(-(certificate.not_after - time.time_ns()) // _DAY_NS))
        days = None if ca.never_expires(certificate) else days_left
        files.replace(path, registry.issue_again(certificate, days=days), mode=0o644)
        if holder not in here:
            elsewhere.append(f"copy {path} to its holder, as replica.crt or client.crt")
    elsewhere += gateway_certificates.certify_again(directory, registry.authority, directory / RENEWED)
    if Placement.load(directory).in_pods:
        elsewhere.append("apply the output of `bft cluster kubernetes` again: the pods get their certificates from it")
    _write_ca_file(directory, own.member)
    return elsewhere


async def finish_ca_rotation(own: Administrator) -> None:
    """Retire the old CA, so that the cluster no longer accepts its certificates."""
    old = own.directory / OLD_CA_DIRECTORY
    new = ca.read_public(own.directory / CA_DIRECTORY)
    if not old.exists():
        raise InvalidArgument("there is no old CA to retire; start a rotation with `bft member rotate ca` first")
    holders = gateway_certificates.of_old_ca(own.directory)
    if own.member.authorities != (new,):
        if callers := ", ".join([each.name for each in holders if not each.hosts]):
            own.report(f"gateways will refuse these callers unless they have their new certificates: {callers}")
        with suppress(OSError):
            since_s = time.time() - (own.directory / CA_FILE).stat().st_mtime  # written after the certificates
            await asyncio.sleep(_CLIENTS_NOTICE_S - max(since_s, 0))
        await enact_card(own, next_card(own, member=replace(own.member, authorities=(new,))))
    _write_ca_file(own.directory, own.member)
    if any(each.hosts for each in holders) and (own.directory / CA_DIRECTORY / ca.GATEWAY_CA_FILE).exists():
        trusted = gateway_certificates.write_trusted(own.directory, own.directory / RENEWED, CA_DIRECTORY)
        own.report(f"copy {trusted} to every caller of a gateway again; until then, callers still trust the old CA")
    shutil.rmtree(old)


def _write_ca_file(directory: Path, member: Member) -> None:
    files.replace(directory / CA_FILE, b"".join([pem_of(each.der) for each in member.authorities]), mode=0o644)
