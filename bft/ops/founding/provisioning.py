"""Creates a new member's files atomically and durably: its CA, administrator's key, replicas, clients and card."""

import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from bft.common.config import Address, Member
from bft.common.config.addresses import parse_host
from bft.common.config.cards import SUFFIX, Card, CardReplica
from bft.common.config.replica import dump_replica
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
from bft.ops.directory import (
    ADMINISTRATOR_KEY,
    CA_DIRECTORY,
    CA_FILE,
    CLIENTS,
    REPLICA_CERTIFICATE,
    REPLICA_KEY,
    replica_directory,
)
from bft.ops.founding.certificates import add_identity, unusable_is_misconfigured
from bft.storage.directory import begin
from bft.storage.files import sync_directory, sync_tree
from bft.storage.scratch import contents_of, scratch_directory
from bft_crypto.ca import REVOCATIONS_FILE, CertificateAuthority
from bft_crypto.certificates import Role
from bft_crypto.files import locked
from bft_crypto.key_files import Protection, create_key, open_key
from bft_crypto.keys import PrivateKey, SigningKey
from bft_crypto.names import OWNER, is_member_name
from bft_crypto.pkcs11_keys import no_keys_left_on_failure

PORTS_APART: Final = 100  # peers at the base port and up, clients 100 above, monitoring 200 above
REVOCATIONS_SUFFIX: Final = ".crl"  # beside the card of a member that keeps its CA
_GIT_IGNORES: Final = "# This directory contains private keys.  Do not commit any of it to a repository.\n*\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberPlan:
    """The member to create, and where its replicas will run."""

    name: str = OWNER
    replicas: int = 4
    base_port: int = 7100
    hosts: Sequence[str] = ("127.0.0.1",)  #: the advertised hosts: a single one for all replicas, or one for each
    listen: str | None = None  #: the address to listen on; defaults to the advertised host
    listen_admin: str = "127.0.0.1"
    protection: Protection = field(default_factory=Protection)  #: how the CA's and administrator's keys are protected
    keep: Path | None = None  #: an earlier directory of the member, whose CA, administrator's key and clients are kept


def create_member(directory: Path, plan: MemberPlan) -> tuple[Card, Path]:
    """Create a member's directory, and return its card and the card's path.

    On failure, raises BftError and leaves nothing behind.
    """
    if plan.name == OWNER:
        raise InvalidArgument(f"the name {OWNER} is reserved for `bft cluster init`: choose a different --name")
    if plan.keep is not None and plan.protection != Protection():
        raise InvalidArgument(
            "--passphrase and --token cannot be used with --keep, because the keys retain their current protection: "
            "use `bft member passphrase` to change it"
        )

    def write(staging: Path) -> Card:
        card = write_member(staging, plan)
        revocations = staging / CA_DIRECTORY / REVOCATIONS_FILE
        if revocations.exists():
            shutil.copyfile(revocations, staging / f"{plan.name}{REVOCATIONS_SUFFIX}")
            card = replace(card, revocations=revocations.read_bytes())
        (staging / f"{plan.name}{SUFFIX}").write_text(card.dump())
        return card

    return create_atomically(directory, write), directory / f"{plan.name}{SUFFIX}"


def write_member(directory: Path, plan: MemberPlan) -> Card:
    """Write the member's files into an empty directory.  The replicas get their numbers later.  Raises BftError."""
    check(plan)
    with unusable_is_misconfigured():
        if plan.keep is None:
            authority, key = _new_keys(directory, plan)
        else:
            authority, key = _kept_keys(directory, plan.keep, plan.name)
        (directory / CA_FILE).write_bytes(authority.pem)
        on_host: Counter[str] = Counter()  # replicas on the same host need different ports
        replicas = []
        for place in range(plan.replicas):
            host = plan.hosts[place % len(plan.hosts)]
            replica_dir = replica_directory(directory, f"new-{place}")
            replica_dir.mkdir(mode=0o700)
            peer = Address(host, plan.base_port + on_host[host])
            replicas.append(write_replica(replica_dir, authority, peer, plan.listen, plan.listen_admin))
            on_host[host] += 1
        member = Member(plan.name, key.public.raw, (authority.public,))
        return Card.signed(member, replicas, key, made_ns=time.time_ns())


def _new_keys(directory: Path, plan: MemberPlan) -> tuple[CertificateAuthority, SigningKey]:
    authority = CertificateAuthority.create(directory / CA_DIRECTORY, plan.name, plan.protection)
    for name, role in (("default", Role.CLIENT), ("admin", Role.ADMIN)):
        add_identity(directory / CLIENTS / name, authority, name, role, days=None)
    return authority, create_key(directory / ADMINISTRATOR_KEY, plan.protection)


def _kept_keys(directory: Path, earlier: Path, name: str) -> tuple[CertificateAuthority, SigningKey]:
    member = CertificateAuthority.load(earlier / CA_DIRECTORY).member
    if member != name:
        raise InvalidArgument(f"--keep {earlier}: expected the keys of {name}, but found the keys of {member}")
    shutil.copy2(earlier / ADMINISTRATOR_KEY, directory)
    for kept in (CA_DIRECTORY, CLIENTS):
        shutil.copytree(earlier / kept, directory / kept)
    return CertificateAuthority.load(directory / CA_DIRECTORY), open_key(directory / ADMINISTRATOR_KEY)


def write_replica(
    directory: Path, authority: CertificateAuthority, peer: Address, listen: str | None, listen_admin: str = "127.0.0.1"
) -> CardReplica:
    """Write a new replica's key, certificate and settings; `new_cluster.settle` completes the directory."""
    key = PrivateKey.generate()
    offer = CardReplica.new(key, authority.member, *addresses_from(peer))
    settings = {} if listen is None else listen_settings(offer, listen)
    if listen_admin != peer.host:
        settings["listen_admin"] = str(Address(listen_admin, offer.admin.port))
    key.save(directory / REPLICA_KEY)
    (directory / REPLICA_CERTIFICATE).write_bytes(authority.issue_replica(key.public))
    (directory / "replica.toml").write_text(dump_replica(0, **settings))
    begin(directory)
    return offer


def addresses_from(peer: Address) -> tuple[Address, Address, Address]:
    """Derive a replica's peer, client and monitoring addresses from its peer address."""
    return peer, Address(peer.host, peer.port + PORTS_APART), Address(peer.host, peer.port + 2 * PORTS_APART)


def listen_settings(replica: CardReplica, host: str) -> dict[str, str]:
    """Return the settings that make the replica listen for peers and clients on `host`."""
    return {
        "listen_peer": str(Address(host, replica.peer.port)),
        "listen_client": str(Address(host, replica.client.port)),
    }


def check(plan: MemberPlan) -> None:
    """Validate a plan before anything is created.  Raises InvalidArgument or ConfigurationError."""
    if not is_member_name(plan.name):
        raise InvalidArgument(
            f'invalid member name "{plan.name}": expected 1 to 32 characters from a-z 0-9 -, starting with a letter'
        )
    if len(plan.hosts) not in (1, plan.replicas):
        raise InvalidArgument(
            f"--host must be given once, or once for each of the {plan.replicas} replicas; got {len(plan.hosts)} hosts"
        )
    highest = plan.base_port + 2 * PORTS_APART + plan.replicas - 1
    hosts = [("--host", host) for host in plan.hosts]
    for option, host in (*hosts, ("--listen", plan.listen), ("--listen-admin", plan.listen_admin)):
        try:
            if host is not None:
                parse_host(host, listens=option != "--host")
                Address.parse(str(Address(host, highest)))
        except ValueError as error:
            raise ConfigurationError(f"{option}: {error}") from error


def _check_free(directory: Path) -> None:
    """Raise EnvironmentFailure unless the directory is absent or empty."""
    if directory.is_file() or contents_of(directory):
        raise EnvironmentFailure(
            f"{directory} already exists and will not be overwritten; specify another directory, or remove it"
        )


def create_atomically[T](directory: Path, write: Callable[[Path], T]) -> T:
    """Durably create a directory or fill an empty one, with the files that `write` creates.  Return its result.

    An existing directory is never replaced, because it may be a mount point or somebody's current directory.
    """
    _check_free(directory)
    target = directory.resolve()
    exists = target.exists()
    home = target if exists else target.parent
    home.mkdir(parents=True, exist_ok=True)
    with scratch_directory(home) as scratch:
        staging = scratch / "new"
        staging.mkdir(mode=0o700)
        with no_keys_left_on_failure():
            made = write(staging)
            (staging / ".gitignore").write_text(_GIT_IGNORES)
            sync_tree(staging)  # losing these files would lose everything that the cluster acknowledges
            if exists:
                _move_contents(staging, directory)
            else:
                staging.rename(target)
        sync_directory(home)
    return made


def _move_contents(staging: Path, directory: Path) -> None:
    """Move everything or nothing.  After a crash, the file by which commands recognise the directory is missing."""
    with locked(directory), ExitStack() as undo:
        _check_free(directory)  # another command may have been faster
        with suppress(PermissionError):  # a volume may belong to root; the keys have their own modes
            directory.chmod(0o700)
        for path in sorted(staging.iterdir(), key=lambda each: each.suffix in (".toml", SUFFIX)):
            moved = path.rename(directory / path.name)
            undo.callback(moved.rename, path)
            sync_directory(directory)
        undo.pop_all()
