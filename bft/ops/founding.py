"""Makes cluster.toml from the members' cards, and completes a member's replicas with that file.

The same cards and terms give the same bytes on every machine, so the members only have to compare the fingerprint.
"""

import re
import shutil
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from shlex import quote
from typing import Final

from bft.config import Address, ClusterConfig, ReplicaEntry, dump_replica, load_cluster, read_file
from bft.config.cards import SUFFIX, Card, CardReplica
from bft.config.members import validate_members
from bft.config.release import Release
from bft.config.release_import import loaded
from bft.config.replica import FIRST_START
from bft.config.settings import Option, chosen_parameters
from bft.config.table import read_toml
from bft.core.quorum import Quorums
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidMessage
from bft.governance.policy import Policy, Rule
from bft.governance.versions import FIRST, Versions, is_code_digest
from bft.kv import prefix_end
from bft.ops.certificates import unusable_is_misconfigured
from bft.ops.directory import CA_DIRECTORY, CLUSTER_FILE, replica_directory, replicas_by_key
from bft.ops.provisioning import MemberPlan, create_atomically, listen_settings, write_member
from bft.ops.releases import installed_release, keep
from bft.ops.settings import check_service_options
from bft.proofs.changes import MemberChange
from bft.proofs.epochs import KNOWN_EPOCHS, Epochs, load_epochs, store_beside
from bft.protocol.parameters import ORIGIN, Parameters
from bft.rules.versions import NEWEST, RULES
from bft.service.loader import KEY_VALUE, ServiceNotFound, parts_of
from bft.storage.backup import write_genesis
from bft.storage.files import sync_directory
from bft_crypto import files
from bft_crypto.ca import read_public
from bft_crypto.digests import tagged
from bft_crypto.names import OWNER, is_name, prefix_of

_NAME_MAX: Final = 30  # with the digest, the cluster's id is a label of Kubernetes
_DIGEST_BYTES: Final = 16  # a founder that could repeat an earlier cluster's id could replay that cluster's approvals
# Of each member by default.  The store's limit also counts records that no quota counts: a second record for each key
# that expires, and 25 MB of leases.  So a member can take a little over twice its quota, and the share leaves room.
_QUOTA_BYTES: Final = 200 << 20
SHARE_BYTES: Final = 512 << 20


@dataclass(frozen=True, slots=True)
class Genesis:
    """The state that a restored cluster begins with, and the settings that the service needs."""

    root: bytes
    blocks: Iterable[bytes]  # of `Snapshot.export`; read once
    options: Mapping[str, Option]
    parameters: Parameters  # of the old cluster; n does not count


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """Everything that the founders agree on, beside their cards."""

    name: str | None = None  #: None: the directory's for one member, "consortium" for several
    service: str = KEY_VALUE  #: "package.module:Class", with "@DIGEST" if the release is not installed here
    threshold: int | None = None  #: None: more than half of the members
    policy: Policy | None = None  #: None: see `default_policy`
    protocol: Mapping[str, Option] = field(default_factory=dict)  #: first values of `[protocol]`
    service_options: Mapping[str, Option] = field(default_factory=dict)
    versions: Versions | None = (
        None  #: of execution; None: bft's newest, and the service's first (`create_cluster`: newest)
    )
    genesis: Genesis | None = None  #: has a policy, settings and versions of its own
    anyway: bool = False  #: found the cluster despite `risks`


def create_cluster(directory: Path, plan: MemberPlan, terms: Terms) -> ClusterConfig:
    """Create the directory of a cluster with one member.  Raises BftError, and then makes nothing."""
    name = terms.name or re.sub(r"[^A-Za-z0-9._-]", "", directory.resolve().name).strip(".")[:_NAME_MAX] or "cluster"
    terms = replace(terms, name=name, versions=terms.versions or newest_versions(terms.service))
    return create_atomically(directory, lambda made: _found(made, [write_member(made, plan)], terms))


def found(directory: Path, cards: Sequence[Card], terms: Terms) -> ClusterConfig:
    """Write cluster.toml into a member's directory, or into a new directory for an outsider.  Raises BftError.

    It may be repeated with other cards or terms until one of the member's replicas has started or left the directory.
    """
    own = own_card(directory)
    if own is not None and own not in cards:
        raise ConfigurationError(
            f"the card of {own.member.name} in {directory} is not among the cards: name it, and no altered copy"
        )
    if any(card.member.name == OWNER for card in cards):
        raise ConfigurationError(f"{OWNER} is the member of `bft cluster init`: founders need other names")
    if own is None:
        return create_atomically(directory, lambda made: _found(made, cards, terms))
    _require_unused(directory, own)
    return _found(directory, cards, terms)


def _found(directory: Path, cards: Sequence[Card], terms: Terms) -> ClusterConfig:
    release = _first_release(terms)
    if release is not None:
        terms = replace(terms, service=f"{terms.service}@{release.digest}")
    config = configuration(cards, terms)
    if terms.genesis is None:
        check_service_options(config.service, config.service_options)
    if not terms.anyway and (dangers := risks(config)):
        raise ConfigurationError(f"{'; '.join(dangers)}. If all members accept that, give --anyway")
    text = config.dump().encode()
    local = {config.replica_keys.index(key): path for key, path in replicas_by_key(directory).items()}
    first = None
    for number, path in local.items():
        settle(path, number, text)
        (path / "genesis").unlink(missing_ok=True)
        if first is not None:
            shutil.copy(first, path / "genesis")
        elif terms.genesis is not None:
            write_genesis(first := path / "genesis", terms.genesis.blocks)
    _name_by_number(directory, local)
    if release is not None:
        keep(directory, release)
    files.replace(directory / CLUSTER_FILE, text, mode=0o644)
    return load_cluster(directory)


def _first_release(terms: Terms) -> Release | None:
    """The installed release, if the founding has to name one and the terms do not.  Raises ConfigurationError."""
    rules = RULES.get(NEWEST if terms.versions is None else terms.versions.bft, RULES[NEWEST])
    if terms.genesis is not None or terms.service == KEY_VALUE or "@" in terms.service or not rules.binds_release:
        return None
    if installed_release(terms.service) is None:
        raise ConfigurationError(
            f"{terms.service} is not installed, and the founding names its release: put it on PYTHONPATH, or add the "
            f"digest that `bft release` prints, as in --service {terms.service}@DIGEST"
        )
    try:
        with loaded(terms.service) as code:
            if code.objections:
                raise ConfigurationError(code.objections[0])
            return code.release
    except ServiceNotFound as error:
        raise ConfigurationError(str(error)) from error


def join(directory: Path, source: Path) -> ClusterConfig:
    """Give a new member the files of a running cluster; `source` is its cluster.toml, or the directory of that file.

    The member's replicas then wait until the members add them.  Raises BftError.
    """
    card = own_card(directory)
    epochs = load_epochs(source)
    if card is None:
        raise EnvironmentFailure(f"{directory} has no card: `bft member init` makes a member's directory")
    _require_unused(directory, card)
    if any(replica.public_key in config.replica_keys for config in epochs.configs for replica in card.replicas):
        raise ConfigurationError(
            f"the cluster has this card of {card.member.name} already: a founder gives `bft cluster found`"
        )
    try:
        MemberChange(1, card=card).validate_keys(epochs.current)
        numbers = {entry.public_key: entry.id for entry in MemberChange(1, card=card).replicas_after(epochs.current)}
    except InvalidMessage as error:
        raise ConfigurationError(str(error)) from error
    text = read_file(source / CLUSTER_FILE if source.is_dir() else source)
    paths = replicas_by_key(directory)
    for offer in card.replicas:
        settle(paths[offer.public_key], numbers[offer.public_key], text, joining=offer)
        epochs.save(paths[offer.public_key] / "data" / KNOWN_EPOCHS)
    _name_by_number(directory, {numbers[offer.public_key]: paths[offer.public_key] for offer in card.replicas})
    epochs.save(store_beside(directory))
    files.replace(directory / CLUSTER_FILE, text, mode=0o644)
    return epochs.current


def settle(replica_dir: Path, number: int, cluster_text: bytes, *, joining: CardReplica | None = None) -> None:
    """Give a new replica its number and cluster.toml.  A `joining` replica does not find its addresses in that file."""
    settings = {
        key: value for key, value in read_toml(replica_dir / "replica.toml").items() if key not in ("id", "joins")
    }
    if joining is not None:
        advertised = listen_settings(joining, joining.peer.host) | {"listen_admin": str(joining.admin)}
        settings = advertised | settings | {"joins": True}
    files.replace(replica_dir / "replica.toml", dump_replica(number, **settings).encode(), mode=0o644)
    files.replace(replica_dir / CLUSTER_FILE, cluster_text, mode=0o644)


def own_card(directory: Path) -> Card | None:
    """The card that `bft member init` made in the directory; None in any other directory.  Raises BftError."""
    if not (directory / CA_DIRECTORY).is_dir():
        return None
    with unusable_is_misconfigured():
        path = directory / f"{read_public(directory / CA_DIRECTORY).member}{SUFFIX}"
    return Card.load(path) if path.exists() else None


def joining_card(directory: Path, epochs: Epochs) -> Card | None:
    """The directory's card, if the members have yet to admit it, perhaps under an old name.  Raises BftError."""
    card = own_card(directory)
    known = {key for config in epochs.configs for key in config.replica_keys}
    if card is None or not card.replicas or any(replica.public_key in known for replica in card.replicas):
        return None
    return card


def _require_unused(directory: Path, card: Card) -> None:
    """A replica that ran must never begin again with its key, because it could contradict its earlier votes."""
    paths = [replicas_by_key(directory).get(replica.public_key) for replica in card.replicas]
    if not all(path and (path / FIRST_START).exists() and not any(path.glob("data/base-*")) for path in paths):
        raise EnvironmentFailure(
            f"a replica of {directory} has run, or is no longer there, and so belongs to its cluster for good: "
            "`bft member init` makes a directory for another cluster"
        )


def _name_by_number(directory: Path, replicas: Mapping[int, Path]) -> None:
    """Rename in two steps, because a replica may get the number that another had."""
    between = {number: path.rename(path.with_name(f"{path.name}-as-{number}")) for number, path in replicas.items()}
    for number, path in between.items():
        path.rename(replica_directory(directory, number))
    sync_directory(directory)


# --- the configuration


def configuration(cards: Sequence[Card], terms: Terms) -> ClusterConfig:
    """Depends on the cards, in any order, and the terms, not on the installed code.  Raises ConfigurationError."""
    cards = sorted(set(cards), key=lambda card: card.member.name)
    genesis = terms.genesis
    name = terms.name or "consortium"
    members = tuple([card.member for card in cards])
    offers = [(card.member.name, replica) for card in cards for replica in card.replicas]
    replicas = tuple([replica.entry(number, member) for number, (member, replica) in enumerate(offers)])
    threshold = terms.threshold or len(members) // 2 + 1
    if not is_name(name) or len(name) > _NAME_MAX:
        raise ConfigurationError(f'"{name}" can be no cluster\'s name: use 1 to {_NAME_MAX} of A-Z a-z 0-9 . _ -')
    if unproven := [member for member, replica in offers if not replica.is_held_by(member)]:
        raise ConfigurationError(f"the card of {unproven[0]} does not prove that somebody holds its replica's key")
    service, at, release = terms.service.partition("@")
    if at and not is_code_digest(release):
        raise ConfigurationError(f"{terms.service}: expected the 40 digits of a release's digest after the @")
    try:
        parts_of(service)
        validate_members(members, replicas, threshold)
    except (ServiceNotFound, ValueError) as error:
        raise ConfigurationError(str(error)) from error
    require_distinct_addresses(replicas)
    policy = default_policy([member.name for member in members]) if terms.policy is None else terms.policy
    parameters = genesis.parameters if genesis else chosen_parameters(terms.protocol, len(replicas))
    config = ClusterConfig(
        cluster=name,
        epoch=0,
        service=service,
        release=release,
        members=members,
        replicas=replicas,
        parameters=replace(parameters, n=len(replicas), begins=ORIGIN),
        service_options=genesis.options if genesis else terms.service_options,
        threshold=threshold,
        versions=FIRST if genesis else terms.versions or Versions(NEWEST, 1),  # a genesis state has versions
        policy=Policy() if genesis else policy,
        genesis_root=genesis.root if genesis else None,
    )
    # Replicas that were founded with different files then refuse each other, and sign in different domains.
    digest = tagged(b"bft-cluster-v1", config.dump().encode())
    return replace(config, cluster=f"{name}-{digest[:_DIGEST_BYTES].hex()}")


def default_policy(members: Sequence[str]) -> Policy:
    """No rules for one member.  With several, each gets the keys below its name and cannot fill the store."""
    if len(members) == 1:
        return Policy()
    rules: list[Rule] = [("access-control",), ("store-limit", len(members) * SHARE_BYTES)]
    return Policy([*rules, *[rule for member in members for rule in default_rights(member)]])


def default_rights(member: str) -> list[Rule]:
    """A member's rules in the default policy."""
    prefix = f"{member}/".encode()
    return [
        ("role", f"of-{member}"),
        ("permit", f"of-{member}", "readwrite", prefix, prefix_end(prefix)),
        ("grant", f"{prefix_of(member)}*", f"of-{member}"),
        ("quota", prefix, _QUOTA_BYTES, None),
    ]


def risks(config: ClusterConfig) -> list[str]:
    """What a single one of several members could do alone, in words."""
    if len(config.members) == 1:
        return []
    quorums = Quorums.of(len(config.replicas))
    dangers = ["with a threshold of 1 each member alone can change the policy and the members"] * (
        config.threshold == 1
    )
    if config.member(OWNER) is not None:
        dangers.append(f"each client of {OWNER} has a fair share and limits of its own, so {OWNER} can take any number")
    if config.epoch == 0 and config.genesis_root is None and not config.policy.enabled:
        dangers.append("without access control every client of every member can change and delete everything")
    for member, count in Counter([entry.member for entry in config.replicas]).items():
        if count > quorums.f:
            harm = "rewrite the state, " if count >= quorums.quorum else ""
            stops = " and stop the cluster" if quorums.n - count < quorums.quorum else ""
            dangers.append(
                f"{member} runs {count} of {quorums.n} replicas, and the cluster tolerates {quorums.f} faulty: so "
                f"{member} alone can {harm}give clients false answers, forge receipts{stops}"
            )
    return dangers


def shared_addresses(replicas: Sequence[ReplicaEntry]) -> list[Address]:
    """The addresses for peers or clients that occur more than once."""
    counts = Counter([each for entry in replicas for each in (entry.peer, entry.client)])
    return [address for address, count in counts.items() if count > 1]


def require_distinct_addresses(replicas: Sequence[ReplicaEntry]) -> None:
    """Raises ConfigurationError."""
    if shared := shared_addresses(replicas):
        raise ConfigurationError(f"two replicas have the address {shared[0]}: one needs another --host or --base-port")


def newest_versions(service: str) -> Versions:
    """The versions of execution that this machine's code knows."""
    try:
        with loaded(service.partition("@")[0]) as code:
            return Versions(NEWEST, code.cls.version)
    except ServiceNotFound:  # the service is installed only on the replicas' machines
        return Versions(NEWEST, 1)


def next_step(directory: Path) -> str:
    """The next thing to do with the files that were made."""
    hosts = {entry.peer.host for entry in load_cluster(directory).replicas}
    if all(host.split(".")[2:3] == ["svc"] for host in hosts):
        return f"apply what `bft cluster kubernetes` prints, and then run: bft cluster begin {quote(str(directory))}"
    if len(hosts) > 1:
        return "move each replica-N to its machine, and start it there: bft replica run replica-N"
    return f"start it with: bft cluster up {quote(str(directory))}"
