"""The file `cluster.toml`, which describes a cluster as it was founded.

All replicas and clients use the same file.  It contains no secrets.

cluster = "trade-3f9a2c1b..."      # the id: a name, and 32 digits of a hash of the whole file
service = "bft.kv:KeyValue"        # or "shop:Shop@DIGEST": a custom service and its initial release
threshold = 3                      # how many members must approve an admin command
execution = "1.2"                  # the initial execution versions, if not the first: docs/consensus.md
genesis_root = "..."               # only in a restored cluster: the Merkle root of the initial state

[[member]]                         # a table for each member, from the member's card
name = "north"
administrator = "..."              # Ed25519, 64 hexadecimal digits
authorities = ["..."]              # the certificate of the member's CA, DER in base64

[[replica]]                        # a table for each replica, ids from 0 in order
id = 0
member = "north"
public_key = "..."                 # Ed25519, 64 hexadecimal digits: the key is pinned
peer = "10.0.0.1:7100"             # the advertised addresses: for replicas,
client = "10.0.0.1:7200"           # clients,
admin = "127.0.0.1:7300"           # and monitoring

[revocations]                      # only if a founder's CA had already revoked certificates
north = "..."                      # its revocation list, DER in base64

[policy]                           # the initial policy, if any: `bft.common.config.policy`
access_control = true

[service_options]                  # the service's constructor arguments, if any
history_seconds = 3600

[protocol]                         # initial settings that differ from the defaults: `bft.common.config.settings`
request_timeout_ms = 2000

[internal]                         # only for tests and measurements
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

import tomli_w

from bft.common.config.address_overrides import AddressOverrides
from bft.common.config.addresses import Address
from bft.common.config.cards import MEMBER_KEYS, member_document, read_member
from bft.common.config.members import Member, ReplicaEntry, validate_members
from bft.common.config.policy import policy_document, read_policy
from bft.common.config.settings import Option, parameter_tables, read_options, read_parameters
from bft.common.config.table import Table, parse_toml
from bft.common.input_files import read_text
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.governance.policy import Policy
from bft.governance.versions import FIRST, Versions, is_code_digest
from bft.protocol.parameters import Parameters
from bft_crypto.certificates import Authority, Certificate, Role
from bft_crypto.digests import fingerprint, sha256, tagged
from bft_crypto.keys import InvalidKey, PublicKey
from bft_crypto.names import is_name
from bft_crypto.revocation import verify_revocations
from bft_crypto.signatures import Domain

KEY_VALUE: Final = "bft.kv:KeyValue"  # the built-in service
FILE_NAME: Final = "cluster.toml"
_ROOT_BYTES: Final = 32
_DIGEST_BYTES: Final = 16  # a founder that could repeat an earlier cluster's id could replay that cluster's approvals
_ADDRESS: Final = re.compile(r"[a-z]+:/.*|([^/]*:[0-9]+|localhost|[0-9]+(\.[0-9]+){3})(/cluster\.toml)?")
_KEYS: Final = (
    "cluster",
    "service",
    "service_options",
    "execution",
    "genesis_root",
    "threshold",
    "member",
    "replica",
    "revocations",
    "policy",
    "protocol",
    "internal",
)
_REPLICA_KEYS: Final = ("id", "member", "public_key", "peer", "client", "admin")


def cluster_id(name: str, content: bytes) -> str:
    """Return the id of a cluster, given the content of its cluster.toml with the name in place of the id."""
    digest = tagged(b"bft-cluster-v1", content)
    return f"{name}-{digest[:_DIGEST_BYTES].hex()}"


def short_id(cluster: str) -> str:
    """Abbreviate a cluster's id for display, keeping 8 of its 32 digits.

    Use the fingerprint, not the short id, to tell two clusters apart securely.
    """
    return re.sub(r"(?<=-[0-9a-f]{8})[0-9a-f]{24}$", "", cluster)


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The configuration that all replicas and clients of a cluster share."""

    cluster: str
    epoch: int  #: 0 in cluster.toml; each membership change starts the next epoch (`bft.common.proofs.epochs`)
    service: str  #: "package.module:Class"
    members: tuple[Member, ...]  #: sorted by name
    replicas: tuple[ReplicaEntry, ...]  #: sorted by id: 0, 1, 2, ...
    parameters: Parameters
    service_options: Mapping[str, Option] = field(default_factory=dict, hash=False)
    threshold: int = 1  #: how many members must approve an admin command
    versions: Versions = FIRST  #: the initial versions of execution
    policy: Policy = field(default_factory=Policy)  #: the initial policy, unless the cluster was restored
    genesis_root: bytes | None = None  #: the root of the restored initial state, or None if the cluster starts empty
    release: str = ""  #: the digest of the service's initial release, unless the cluster was restored
    fingerprint: str = field(default="", compare=False)  #: the leading digits of the original file's SHA-256
    retired_keys: frozenset[bytes] = field(default=frozenset(), compare=False)  #: keys used only in earlier epochs
    revocations: tuple[tuple[str, bytes], ...] = ()  #: the initial revocation lists by member, sorted, unless restored
    # The remaining fields describe this machine's files.  Nothing that is signed, hashed or replicated may use them.
    overrides: AddressOverrides = field(default=AddressOverrides(), compare=False)  #: from addresses.toml
    edited_addresses: tuple[Address, ...] = field(default=(), compare=False)  #: those in cluster.toml, if it was edited

    @property
    def located(self) -> tuple[ReplicaEntry, ...]:
        """The replicas with the addresses to dial: the agreed ones, unless addresses.toml overrides them."""
        return tuple(map(self.overrides.apply, self.replicas))

    @property
    def unused_edit(self) -> str:
        """A warning if cluster.toml was edited and contains an address that is not dialled, or an empty string."""
        dialled = _dialled_addresses(self.located)
        unused = [address for address in self.edited_addresses if address not in dialled]
        if not unused:
            return ""
        return (
            f"{FILE_NAME} was edited, but its address {unused[0]} is superseded and is not dialled; restore the "
            "founders' file, and use `bft cluster addresses` if replicas have moved"
        )

    @property
    def service_with_release(self) -> str:
        """The service and its release, as written in cluster.toml, where they share one key."""
        return f"{self.service}@{self.release}" if self.release else self.service

    @property
    def domain(self) -> Domain:
        """The domain in which this cluster's signatures are valid."""
        return Domain(self.cluster, self.epoch)

    @property
    def domains(self) -> list[Domain]:
        """The domains in which clients may have signed requests.

        These include earlier epochs, because sessions outlive the epoch in which they were opened.
        """
        return [Domain(self.cluster, epoch) for epoch in range(self.epoch, -1, -1)]

    @property
    def replica_keys(self) -> tuple[bytes, ...]:
        """The replicas' pinned public keys, indexed by replica id."""
        return tuple(replica.public_key for replica in self.replicas)

    @property
    def keys(self) -> frozenset[bytes]:
        """The public keys of all administrators, CAs and replicas."""
        administrators = [member.administrator for member in self.members]
        return frozenset([*administrators, *[each.public_raw for each in self.authorities], *self.replica_keys])

    @property
    def authorities(self) -> tuple[Authority, ...]:
        """The CAs of all members."""
        return tuple(authority for member in self.members for authority in member.authorities)

    def member(self, name: str) -> Member | None:
        return next((member for member in self.members if member.name == name), None)

    def number_of(self, key: bytes) -> int | None:
        """Return the id of the replica with this pinned key, or None if there is no such replica."""
        return next((replica.id for replica in self.replicas if replica.public_key == key), None)

    def replica_of(self, certificate: Certificate) -> int | None:
        """Return the id of the replica that a verified certificate identifies.

        Returns None unless the members have approved the certificate's key.
        """
        subject = certificate.subject_identity
        number = self.number_of(certificate.public_key.raw)
        is_own = number is not None and subject.role is Role.REPLICA and self.replicas[number].member == subject.member
        return number if is_own else None

    @classmethod
    def load(cls, path: Path) -> Self:
        """Load the configuration from the file `path`, and the addresses.toml beside it.

        Raises ConfigurationError or EnvironmentFailure.
        """
        if not path.exists():
            if _ADDRESS.fullmatch(str(path)):
                raise EnvironmentFailure(
                    f"{path} looks like an address: specify the cluster's directory or its cluster.toml, which "
                    "contains the addresses and keys of all replicas"
                )
            raise EnvironmentFailure(f"{path}: no such file; create it with `bft cluster init` or `bft cluster found`")
        text = read_text(path)
        content = text.encode()
        table = Table(parse_toml(text, path), str(path), _KEYS)
        cluster = table.text("cluster")
        if not is_name(cluster):
            raise table.fail("cluster", "must be 1 to 64 characters long and contain only letters, digits and . _ -")
        replicas = tuple(
            _read_replica(values, f"{path}, replica {place}", place)
            for place, values in enumerate(table.tables("replica"))
        )
        members = tuple(read_member(Table(each, f"{path}, [[member]]", MEMBER_KEYS)) for each in table.tables("member"))
        threshold = table.integer("threshold")
        try:
            validate_members(members, replicas, threshold)
        except ValueError as error:
            raise ConfigurationError(f"{path}: {error}") from error
        service, at, release = table.text("service").partition("@")
        if at and not is_code_digest(release):
            raise table.fail("service", 'must have a 40-digit release digest after the "@"')
        return cls(
            cluster=cluster,
            epoch=0,
            service=service,
            release=release,
            members=members,
            replicas=replicas,
            parameters=read_parameters(table, str(path), len(replicas)),
            service_options=read_options(table.table("service_options"), f"{path}, [service_options]"),
            threshold=threshold,
            versions=_read_versions(table),
            policy=read_policy(table.table("policy"), f"{path}, [policy]") if "policy" in table else Policy(),
            genesis_root=_read_root(table),
            revocations=_read_revocations(table.table("revocations"), f"{path}, [revocations]", members),
            fingerprint=fingerprint(sha256(content)),
            overrides=AddressOverrides.load(path.parent),
            edited_addresses=_dialled_addresses(replicas) if _was_edited(cluster, content) else (),
        )

    def dump(self) -> str:
        """Return the text of cluster.toml for this configuration."""
        document: dict[str, Any] = {
            "cluster": self.cluster,
            "service": self.service_with_release,
            "threshold": self.threshold,
            "member": [member_document(member) for member in self.members],
            "replica": [
                {
                    "id": replica.id,
                    "member": replica.member,
                    "public_key": replica.public_key.hex(),
                    "peer": str(replica.peer),
                    "client": str(replica.client),
                    "admin": str(replica.admin),
                }
                for replica in self.replicas
            ],
        }
        if self.versions != FIRST:
            document["execution"] = str(self.versions)
        if self.genesis_root is not None:
            document["genesis_root"] = self.genesis_root.hex()
        if self.revocations:
            document["revocations"] = {member: b64encode(signed).decode() for member, signed in self.revocations}
        if self.policy.rules:
            document["policy"] = policy_document(self.policy)
        if self.service_options:
            document["service_options"] = dict(sorted(self.service_options.items()))
        return tomli_w.dumps(document | parameter_tables(self.parameters))


def load_cluster(path: Path) -> ClusterConfig:
    """Load a cluster's configuration from the file `path`, or from cluster.toml if `path` is a directory.

    Raises ConfigurationError or EnvironmentFailure.
    """
    return ClusterConfig.load(path / FILE_NAME if path.is_dir() else path)


def read_cluster_file(path: Path) -> bytes:
    """Return the cluster.toml that `load_cluster` reads, for copying it.  Raises BftError."""
    return read_text(path / FILE_NAME if path.is_dir() else path).encode()


def require_original(path: Path) -> None:
    """Raise ConfigurationError if the cluster.toml at `path` was edited, so that its fingerprint is not passed on."""
    config = load_cluster(path)
    if config.edited_addresses:
        raise ConfigurationError(
            f"{path}: this {FILE_NAME} was edited after {short_id(config.cluster)} was founded; get an unchanged copy "
            "from a replica or another member, or pass --trust-edited if all replicas ran with this file"
        )


def _was_edited(cluster: str, content: bytes) -> bool:
    """Check whether the file differs from the one whose hash is in the cluster's id."""
    name = cluster.rpartition("-")[0]
    return cluster != cluster_id(name, content.replace(f'"{cluster}"'.encode(), f'"{name}"'.encode(), 1))


def _dialled_addresses(replicas: Sequence[ReplicaEntry]) -> tuple[Address, ...]:
    return tuple([address for entry in replicas for address in (entry.peer, entry.client)])


def _read_replica(values: Mapping[str, Any], origin: str, place: int) -> ReplicaEntry:
    table = Table(values, origin, _REPLICA_KEYS)
    if table.integer("id") != place:
        raise table.fail("id", f"must be {place}, because replicas are numbered in order, starting at 0")
    try:
        key = PublicKey.from_hex(table.text("public_key")).raw
    except InvalidKey as error:
        raise table.fail("public_key", f"is invalid: {error}") from error
    addresses = table.address("peer"), table.address("client"), table.address("admin")
    return ReplicaEntry(place, key, *addresses, table.text("member"))


def _read_revocations(
    values: Mapping[str, Any], origin: str, members: Sequence[Member]
) -> tuple[tuple[str, bytes], ...]:
    authorities = {member.name: member.authorities[-1] for member in members}
    table = Table(values, origin, tuple(authorities))
    lists = []
    for name in sorted(values.keys() & authorities.keys()):
        try:
            lists.append((name, verify_revocations(b64decode(table.text(name)), authorities[name]).der))
        except ValueError as error:
            raise table.fail(name, f"is invalid: {error}") from error
    return tuple(lists)


def _read_versions(table: Table) -> Versions:
    try:
        return Versions.parse(table.text("execution", default=str(FIRST)))
    except ValueError:
        raise table.fail("execution", 'must be two version numbers separated by a dot, such as "1.2"') from None


def _read_root(table: Table) -> bytes | None:
    text = table.text("genesis_root", default="none")
    if text == "none":
        return None
    try:
        root = bytes.fromhex(text)
    except ValueError:
        root = b""
    if len(root) != _ROOT_BYTES:
        raise table.fail("genesis_root", "must be 64 hexadecimal digits")
    return root
