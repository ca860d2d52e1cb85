"""Makes all files of a new cluster durably, or none."""

import re
import secrets
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from glob import escape
from pathlib import Path
from shlex import quote
from typing import Final, TypeVar

from bft.config import Address, ClusterConfig, ReplicaEntry, dump_replica, read_file
from bft.config.cluster import Option
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
from bft.governance.administrators import CA_DECIDES, Administrators
from bft.governance.versions import FIRST, NEWEST, Versions
from bft.ops.directory import CA_DIRECTORY, CA_FILE, CLIENTS, CLUSTER_FILE, replica_directory
from bft.protocol.parameters import ORIGIN, Parameters
from bft.service import OperationRefused
from bft.service.loader import KEY_VALUE, ServiceNotFound, load_service, parts_of
from bft.service.state_machine import STORE_BYTES_MAX
from bft.storage.backup import write_genesis
from bft.storage.directory import begin
from bft.storage.files import sync_directory, sync_tree
from bft_crypto.ca import LEAF_DAYS, CertificateAuthority, host_name
from bft_crypto.certificates import Certificate, Role, is_name
from bft_crypto.digests import sha256
from bft_crypto.files import replace as replace_file
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey

PORTS_APART: Final = 100  # peers at the base port and up, clients 100 above, administrators 200 above
_UNFINISHED: Final = ".unfinished"
_NAME_MAX: Final = 48  # leaves space for the random part
T = TypeVar("T")
_GIT_IGNORES: Final = "# private keys are here: none of this belongs in a repository\n*\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The cluster to make."""

    replicas: int = 4
    name: str | None = None  # None: from the directory's name
    service: str = KEY_VALUE
    base_port: int = 7100
    hosts: Sequence[str] = ("127.0.0.1",)  # the replicas' advertised hosts: a single host for all, or a host each
    listen: str | None = None  # None: on the host that is advertised
    listen_admin: str = "127.0.0.1"
    store_bytes_max: int = STORE_BYTES_MAX
    administrators: Sequence[str] = ()  # the administrators that decide together; empty: `admin` decides alone
    threshold: int = 0  # the approvals that an admin command needs


def next_step(directory: Path, plan: Plan) -> str:
    """The next thing to do with the files that were made."""
    if len(set(plan.hosts)) > 1:
        return "copy each replica-N to its machine, and start it there: bft replica run replica-N"
    return f"start it with: bft cluster up {quote(str(directory))}"


@dataclass(frozen=True, slots=True)
class Genesis:
    """The state that a new cluster begins with, and the settings that the service needs."""

    root: bytes
    blocks: Iterable[bytes]  # of `Snapshot.export`; read once
    administrators: bytes  # the state's record; empty if there is none
    options: Mapping[str, Option]
    parameters: Parameters  # of the old cluster; n does not count


def create_cluster(directory: Path, plan: Plan, genesis: Genesis | None = None) -> ClusterConfig:
    """Create the cluster's directory. Raises EnvironmentFailure rather than touch a directory that is not empty."""
    _check_free(directory)
    cluster = _cluster_id(plan.name or re.sub(r"[^A-Za-z0-9._-]", "", directory.resolve().name).strip(".") or "cluster")
    check(plan)

    def write(staging: Path) -> ClusterConfig:
        authority = CertificateAuthority.create(staging / CA_DIRECTORY, cluster)
        keys = [PrivateKey.generate() for _ in range(plan.replicas)]
        administrators = _administrators_of(genesis)
        if administrators.threshold:
            _certify(staging, authority, administrators)
        elif plan.administrators:
            administrators = _add_administrators(staging, authority, plan)
        else:
            for name, role in (("default", Role.CLIENT), ("admin", Role.ADMIN)):
                add_identity(staging / CLIENTS / name, authority, name, role, days=LEAF_DAYS)
        return _write_replicas(staging, authority, keys, plan, genesis, administrators=administrators)

    return create_atomically(directory, write)


def _administrators_of(genesis: Genesis | None) -> Administrators:
    """The administrators that decide together in the genesis state."""
    return CA_DECIDES if genesis is None else Administrators(genesis.administrators)


def _add_administrators(staging: Path, authority: CertificateAuthority, plan: Plan) -> Administrators:
    """Make a key and a certificate for each administrator."""
    keys = {}
    for name in plan.administrators:
        made = add_identity(staging / CLIENTS / name, authority, name, Role.ADMIN, days=LEAF_DAYS)
        keys[name] = PrivateKey.load(made / "client.key").public.raw
    return Administrators.of(plan.threshold, keys)


def _certify(staging: Path, authority: CertificateAuthority, administrators: Administrators) -> None:
    """Have a new CA certify the keys that the state admits: each owner keeps the key, and gets a new certificate."""
    for name, key in administrators.deciding.items():
        (staging / f"{name}.crt").write_bytes(authority.issue_admin(name, PublicKey(key)))
    for name, client in administrators.admitted.items():
        issue = authority.issue_admin if client.is_administrator else authority.issue_client
        (staging / f"{name}.crt").write_bytes(issue(name, PublicKey(client.key)))


def _check_free(directory: Path) -> None:
    """Raises EnvironmentFailure unless the directory is absent or empty."""
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise EnvironmentFailure(f"{directory} exists and is never overwritten: name another directory, or remove it")


def create_atomically(directory: Path, write: Callable[[Path], T]) -> T:
    """Create a directory with the files of `write`, durably and completely, or not at all. Returns `write`'s result."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    # A killed command leaves private keys behind.  `mkdtemp` adds eight characters: `a` must not match `a.b`.
    for left in directory.parent.glob(f".{escape(directory.name)}.????????{_UNFINISHED}"):
        shutil.rmtree(left)
    staging = Path(tempfile.mkdtemp(prefix=f".{directory.name}.", suffix=_UNFINISHED, dir=directory.parent))
    try:
        made = write(staging)
        (staging / ".gitignore").write_text(_GIT_IGNORES)
        sync_tree(staging)  # without the files everything that the cluster acknowledges is lost
        staging.rename(directory)
        sync_directory(directory.parent)
    except BaseException:
        shutil.rmtree(staging, ignore_errors=True)
        raise
    return made


def add_identity(directory: Path, authority: CertificateAuthority, name: str, role: Role, *, days: int) -> Path:
    """Make key and certificate of a client or administrator in `directory`.

    Raises EnvironmentFailure if the directory exists, unless the certificate there is revoked and therefore useless.
    """
    if not is_name(name):
        raise ConfigurationError(f'"{name}" can be no name: use 1 to 64 of A-Z a-z 0-9 . _ -')
    try:
        directory.mkdir(parents=True, mode=0o700)
    except FileExistsError as error:
        if not (directory / "client.crt").exists():  # an earlier command may have been interrupted
            raise EnvironmentFailure(f"{directory} exists without client.crt: name another, or remove it") from error
        if not _holds_revoked(directory, authority):
            raise EnvironmentFailure(
                f"{directory} exists and is never overwritten: `bft ca renew DIR {name}` gives its key a new "
                f"certificate, `bft ca revoke DIR {name}` revokes the certificate"
            ) from error
    key = PrivateKey.generate()
    issue = authority.issue_admin if role is Role.ADMIN else authority.issue_client
    certificate = issue(name, key.public, days=days)
    replace_file(directory / "client.key", key.to_pem(), mode=0o600)
    # The certificate comes last: until then the old, revoked certificate stays, so that the command can be repeated.
    replace_file(directory / "client.crt", certificate, mode=0o644)
    return directory


def certify(
    directory: Path, authority: CertificateAuthority, name: str, role: Role, public_key: Path, *, days: int
) -> Path:
    """Write DIRECTORY/NAME.crt for a key that stays with the owner. Raises ConfigurationError or EnvironmentFailure."""
    try:
        public = PublicKey.from_pem(read_file(public_key))
    except InvalidKey as error:
        raise ConfigurationError(f"{public_key}: {error}: `openssl pkey -in client.key -pubout` prints one") from error
    issue = authority.issue_admin if role is Role.ADMIN else authority.issue_client
    path = directory / f"{name}.crt"
    replace_file(path, issue(name, public, days=days), mode=0o644)
    return path


def _holds_revoked(directory: Path, authority: CertificateAuthority) -> bool:
    revocations = authority.revocations
    if revocations is None:
        return False
    return Certificate.from_pem((directory / "client.crt").read_bytes()).serial in revocations.serials


def _cluster_id(name: str) -> str:
    if not is_name(name) or len(name) > _NAME_MAX:
        raise ConfigurationError(f'"{name}" can be no cluster\'s name: use 1 to {_NAME_MAX} of A-Z a-z 0-9 . _ -')
    return f"{name}-{secrets.token_hex(4)}"


def check(plan: Plan) -> None:
    """Refuse early a plan that no replica could start with. Raises InvalidArgument or ConfigurationError."""
    if len(plan.hosts) not in (1, plan.replicas):
        raise InvalidArgument(
            f"--host is given once, or once for each of the {plan.replicas} replicas, not {len(plan.hosts)} times"
        )
    try:
        parts_of(plan.service)  # the service need not be installed on this machine
    except ServiceNotFound as error:
        raise ConfigurationError(f"--service: {error}") from error
    highest = plan.base_port + 2 * PORTS_APART + plan.replicas - 1
    hosts = [("--host", host) for host in plan.hosts]
    for option, host in (*hosts, ("--listen", plan.listen), ("--listen-admin", plan.listen_admin)):
        try:
            if host is not None:
                host_name(host)
                Address.parse(str(Address(host, highest)))
        except ValueError as error:
            raise ConfigurationError(f"{option}: {error}") from error
    if plan.administrators or plan.threshold:
        try:
            Administrators.of(plan.threshold, {name: sha256(name.encode()) for name in plan.administrators})
        except OperationRefused as error:
            raise ConfigurationError(f"--admins: {error.message}") from error


def _write_replicas(
    directory: Path,
    authority: CertificateAuthority,
    keys: Sequence[PrivateKey],
    plan: Plan,
    genesis: Genesis | None,
    *,
    administrators: Administrators,
) -> ClusterConfig:
    hosts = list(plan.hosts) if len(plan.hosts) > 1 else [*plan.hosts] * plan.replicas
    config = ClusterConfig(
        cluster=authority.cluster,
        epoch=0,
        service=plan.service,
        ca=directory / CA_FILE,
        replicas=_entries(keys, hosts, plan),
        parameters=Parameters(n=plan.replicas)
        if genesis is None
        else replace(genesis.parameters, n=plan.replicas, begins=ORIGIN),
        service_options={} if genesis is None else genesis.options,
        versions=_newest_versions(plan.service) if genesis is None else FIRST,  # a genesis state has versions
        store_bytes_max=plan.store_bytes_max,
        genesis_root=None if genesis is None else genesis.root,
        administrators=administrators,
    )
    _write_public(directory, config, authority)
    for entry, key in zip(config.replicas, keys, strict=True):
        replica_dir = replica_directory(directory, entry.id)
        replica_dir.mkdir(mode=0o700)
        _write_public(replica_dir, config, authority)
        key.save(replica_dir / "replica.key")
        try:
            certificate = authority.issue_replica(entry.id, key.public, [entry.peer.host])
        except ValueError as error:
            raise ConfigurationError(f"--host: {error}") from error
        (replica_dir / "replica.crt").write_bytes(certificate)
        (replica_dir / "replica.toml").write_text(dump_replica(entry.id, **_listen_settings(entry, plan)))
        begin(replica_dir)
    if genesis is not None:
        first, *others = [replica_directory(directory, entry.id) / "genesis" for entry in config.replicas]
        write_genesis(first, genesis.blocks)
        for other in others:
            shutil.copy(first, other)
    return config


def _newest_versions(service: str) -> Versions:
    try:
        return Versions(NEWEST, load_service(service).version)
    except ServiceNotFound:  # the service is installed only on the replicas' machines
        return Versions(NEWEST, 1)


def _write_public(directory: Path, config: ClusterConfig, authority: CertificateAuthority) -> None:
    (directory / CLUSTER_FILE).write_text(config.dump(ca=CA_FILE))
    (directory / CA_FILE).write_bytes(authority.pem)


def _entries(keys: Sequence[PrivateKey], hosts: Sequence[str], plan: Plan) -> tuple[ReplicaEntry, ...]:
    on_host: Counter[str] = Counter()  # replicas on the same host need different ports
    entries = []
    for replica, (key, host) in enumerate(zip(keys, hosts, strict=True)):
        port = plan.base_port + on_host[host]
        on_host[host] += 1
        peer, client, admin = (Address(host, port + offset * PORTS_APART) for offset in range(3))
        entries.append(ReplicaEntry(replica, key.public.raw, peer, client, admin))
    return tuple(entries)


def _listen_settings(entry: ReplicaEntry, plan: Plan) -> dict[str, str | int]:
    """The settings of a replica that does not listen on the advertised addresses."""
    settings: dict[str, str | int] = {}
    if plan.listen is not None:
        settings["listen_peer"] = str(Address(plan.listen, entry.peer.port))
        settings["listen_client"] = str(Address(plan.listen, entry.client.port))
    if plan.listen_admin != entry.admin.host:
        settings["listen_admin"] = str(Address(plan.listen_admin, entry.admin.port))
    return settings
