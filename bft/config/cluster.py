"""`cluster.toml`: the configuration that all replicas and clients of a cluster share.  The file holds no secret.

cluster = "demo-3f9a2c1b"
service = "bft.kv:KeyValue"
ca = "ca.crt"                      # relative to this file
execution = "1.2"                  # the initial execution versions, if not the first: docs/consensus.md
store_bytes_max = 4294967296       # the initial limit of the store's size: see docs/key-value.md
genesis_root = "..."               # only of a restored cluster: the Merkle root of the initial state
threshold = 2                      # with several administrators: how many must approve an admin command, initially

[[replica]]                        # a table for each replica, ids from 0 in order
id = 0
public_key = "..."                 # Ed25519, 64 hexadecimal digits: the key is pinned
peer = "10.0.0.1:7100"             # the advertised addresses: for replicas,
client = "10.0.0.1:7200"           # clients,
admin = "127.0.0.1:7300"           # and the administrator

[administrators]                   # every administrator's Ed25519 key: docs/rights.md
north = "..."

[service_options]                  # the service's constructor arguments, if any
history_seconds = 3600

[protocol]                         # deviations from the defaults of `bft.protocol.parameters`, times in ms
request_timeout_ms = 2000
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final, Self

import tomli_w

from bft.config.addresses import Address
from bft.config.table import Table, read_file, read_toml
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.governance.administrators import CA_DECIDES, Administrators
from bft.governance.versions import FIRST, Versions
from bft.protocol.parameters import MS, Parameters
from bft.service import OperationRefused
from bft.service.state_machine import STORE_BYTES_MAX
from bft_crypto.certificates import ExpiredCertificate, InvalidCertificate, authority_of_pem, is_name
from bft_crypto.keys import InvalidKey, PublicKey
from bft_crypto.signatures import Domain

FILE_NAME: Final = "cluster.toml"
_ROOT_BYTES: Final = 32
_KEYS: Final = (
    "cluster",
    "service",
    "service_options",
    "execution",
    "store_bytes_max",
    "genesis_root",
    "threshold",
    "administrators",
    "ca",
    "replica",
    "protocol",
)
_REPLICA_KEYS: Final = ("id", "public_key", "peer", "client", "admin")
Option = int | str | bool
_NANOSECONDS: Final = "_ns"
_MILLISECONDS: Final = "_ms"


def _protocol_keys() -> dict[str, str]:
    """The key of each parameter that may be set, and the parameter's own name; times are in ms in files."""
    names = [field.name for field in fields(Parameters) if field.name not in ("n", "begins")]
    return {
        name.removesuffix(_NANOSECONDS) + _MILLISECONDS if name.endswith(_NANOSECONDS) else name: name for name in names
    }


_PROTOCOL_KEYS: Final = _protocol_keys()


@dataclass(frozen=True, slots=True)
class ReplicaEntry:
    """The public facts of a replica: the pinned key and the advertised addresses."""

    id: int
    public_key: bytes  # raw Ed25519, 32 bytes
    peer: Address
    client: Address
    admin: Address


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The configuration that all replicas and clients of a cluster share."""

    cluster: str
    epoch: int  # 0 in cluster.toml; each reconfiguration begins the next epoch (`bft.proofs.epochs`)
    service: str  # "package.module:Class"
    ca: Path
    replicas: tuple[ReplicaEntry, ...]  # by id: 0, 1, 2, ...
    parameters: Parameters
    service_options: Mapping[str, Option] = field(default_factory=dict, hash=False)
    versions: Versions = FIRST  # of execution, that the cluster begins with
    store_bytes_max: int = STORE_BYTES_MAX  # the store's size limit, until an administrator changes the limit
    genesis_root: bytes | None = None  # of the restored state that the cluster begins with; None: of nothing
    administrators: Administrators = CA_DECIDES  # the initial administrators and their threshold

    @property
    def domain(self) -> Domain:
        """Where this cluster's signatures are valid."""
        return Domain(self.cluster, self.epoch)

    @property
    def domains(self) -> list[Domain]:
        """The domains in which clients may have signed requests: this epoch, and earlier epochs whose sessions last."""
        return [Domain(self.cluster, epoch) for epoch in range(self.epoch, -1, -1)]

    @property
    def replica_keys(self) -> tuple[bytes, ...]:
        """The pinned public keys, by replica id."""
        return tuple(replica.public_key for replica in self.replicas)

    def read_ca(self) -> bytes:
        """The CA's certificate as DER, if valid now.  Raises ConfigurationError or EnvironmentFailure."""
        try:
            return authority_of_pem(read_file(self.ca), at_time_ns=time.time_ns())
        except ExpiredCertificate as error:
            raise ConfigurationError(f"{self.ca}: {error}") from error
        except InvalidCertificate as error:
            raise ConfigurationError(f"{self.ca}: not a cluster's CA certificate: {error}") from error

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read the file `path`.  Raises ConfigurationError or EnvironmentFailure."""
        values = read_toml(path)
        if "epoch" in values:  # every file of the older format has this key
            raise ConfigurationError(
                f"{path}: the cluster has an older format and stays as it is: run the bft that made the cluster, or "
                "make a new cluster with `bft cluster init`"
            )
        table = Table(values, str(path), _KEYS)
        cluster = table.text("cluster")
        if not is_name(cluster):
            raise table.fail("cluster", "must be 1 to 64 of A-Z a-z 0-9 . _ -")
        replicas = tuple(
            _read_replica(values, f"{path}, replica {place}", place)
            for place, values in enumerate(table.tables("replica"))
        )
        keys = [replica.public_key for replica in replicas]
        if len(set(keys)) != len(keys):
            raise ConfigurationError(f"{path}: two replicas have the same public_key; each needs its own")
        return cls(
            cluster=cluster,
            epoch=0,
            service=table.text("service"),
            service_options=_read_options(table.table("service_options"), f"{path}, [service_options]"),
            versions=_read_versions(table),
            store_bytes_max=table.integer("store_bytes_max", STORE_BYTES_MAX),
            genesis_root=_read_root(table),
            administrators=_read_administrators(table),
            ca=table.path("ca", path.parent),
            replicas=replicas,
            parameters=_read_parameters(table.table("protocol"), f"{path}, [protocol]", len(replicas)),
        )

    def dump(self, *, ca: str) -> str:
        """The file's text; `ca` is the CA certificate's path, relative to the file."""
        document: dict[str, Any] = {
            "cluster": self.cluster,
            "service": self.service,
            "ca": ca,
            "replica": [
                {
                    "id": replica.id,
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
        if self.store_bytes_max != STORE_BYTES_MAX:
            document["store_bytes_max"] = self.store_bytes_max
        if self.genesis_root is not None:
            document["genesis_root"] = self.genesis_root.hex()
        if self.administrators.threshold:
            document["threshold"] = self.administrators.threshold
            document["administrators"] = {name: key.hex() for name, key in self.administrators.deciding.items()}
        if self.service_options:
            document["service_options"] = dict(self.service_options)
        if changed := _changed_parameters(self.parameters):
            document["protocol"] = changed
        return tomli_w.dumps(document)


def load_cluster(path: Path) -> ClusterConfig:
    """The cluster described by the file `path`, or by cluster.toml in the directory `path`.

    Raises ConfigurationError or EnvironmentFailure.
    """
    file = path / FILE_NAME if path.is_dir() else path
    config = ClusterConfig.load(file)
    if not config.ca.is_file():
        raise EnvironmentFailure(f'{config.ca}: no such file; {file} names it as "ca", the CA\'s certificate')
    return config


def _read_replica(values: Mapping[str, Any], origin: str, place: int) -> ReplicaEntry:
    table = Table(values, origin, _REPLICA_KEYS)
    if table.integer("id") != place:
        raise table.fail("id", f"must be {place}: replicas are numbered from 0, in order")
    try:
        key = PublicKey.from_hex(table.text("public_key")).raw
    except InvalidKey as error:
        raise table.fail("public_key", f"is not usable: {error}") from error
    return ReplicaEntry(place, key, table.address("peer"), table.address("client"), table.address("admin"))


def _read_versions(table: Table) -> Versions:
    try:
        return Versions.parse(table.text("execution", default=str(FIRST)))
    except ValueError:
        raise table.fail("execution", 'must be two versions, such as "1.2"') from None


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


def _read_administrators(table: Table) -> Administrators:
    keys = table.table("administrators")
    if not keys and "threshold" not in table:
        return CA_DECIDES
    try:
        deciding = {name: PublicKey.from_hex(str(key)).raw for name, key in keys.items()}
        return Administrators.of(table.integer("threshold"), deciding)
    except (InvalidKey, OperationRefused) as error:
        raise table.fail("administrators", f"cannot decide together: {error}") from error


def _read_options(values: Mapping[str, Any], origin: str) -> dict[str, Option]:
    for key, value in values.items():
        if not isinstance(value, Option):
            raise ConfigurationError(f"{origin}: {key} must be a whole number, a text, true or false")
    return dict(values)


def _read_parameters(values: Mapping[str, Any], origin: str, n: int) -> Parameters:
    if "fast_reads" in values:
        raise ConfigurationError(f"{origin}: remove fast_reads: linearizable reads need no setting")
    table = Table(values, origin, _PROTOCOL_KEYS)
    settings: dict[str, Any] = {}
    for key, name in _PROTOCOL_KEYS.items():
        if key in values:
            settings[name] = table.integer(key) * (MS if name.endswith(_NANOSECONDS) else 1)
    try:
        return Parameters(n=n, **settings)
    except ValueError as error:
        raise ConfigurationError(f"{origin}: {error}") from error


def _changed_parameters(parameters: Parameters) -> dict[str, int]:
    defaults = Parameters(n=parameters.n)
    changed: dict[str, int] = {}
    for key, name in _PROTOCOL_KEYS.items():
        value = getattr(parameters, name)
        if value != getattr(defaults, name):
            changed[key] = value // MS if name.endswith(_NANOSECONDS) else value
    return changed
