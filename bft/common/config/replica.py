"""The file `replica.toml`, which contains the settings of a single replica.

Relative paths are resolved against the directory that contains the file.

    id = 0                             # the number that the replica was created with; do not change it
    cluster = "cluster.toml"           # this value and the next four are the defaults
    certificate = "replica.crt"
    key = "replica.key"
    data = "data"                      # the directory of the WAL, the state and the journal
    genesis = "genesis"                # the initial state of a restored cluster
    listen_peer = "0.0.0.0:7100"       # all three default to the addresses advertised in cluster.toml
    listen_client = "0.0.0.0:7200"
    listen_admin = "127.0.0.1:7300"    # health, status and metrics, without a login
    durability = "fsync"               # the default; "os" survives only a crash of the process, "memory" nothing
    journal_size = "100 GiB"           # by default, only the disk limits the journal; "0 B" keeps nothing
    journal_rate = "20 MiB/s"          # how fast all tenants together may add to the journal; "0 B/s": no throttling;
                                       # by default 4.6 MiB/s, or journal_size per 15 minutes if that is set
    journal_minutes = 5                # instead of journal_rate: a third of journal_size, or of 4 GiB, in this time
    log_level = "info"                 # debug, info (the default), warning, error
    timeout_min_ms = 20000             # the least time that this replica waits for a primary: 0 (default) to an hour
    joins = true                       # the replica is not in cluster.toml, and waits to be added; do not change it

Every key except `cluster` can be overridden by an environment variable named BFT_ followed by the key in capitals, for
example BFT_LISTEN_PEER.  (BFT_CLUSTER selects the cluster for client commands instead.)  Other variables with that
prefix are ignored, because Kubernetes defines several for every service.

A listen address follows the replica if addresses.toml overrides that address (`bft.common.config.address_overrides`).
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

import tomli_w

from bft.common.config.addresses import Address, parse_host
from bft.common.config.cluster import ClusterConfig
from bft.common.config.table import Table, read_toml
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.journal.sizes import SUFFICIENT_BYTES, UNLIMITED_BYTES
from bft.protocol.parameters import MS, SECOND, Parameters
from bft_crypto.certificates import Certificate, InvalidCertificate

FILE_NAME: Final = "replica.toml"
FIRST_START: Final = "first-start"
LOG_FILE: Final = "replica.log"
OLDER_LOG_SUFFIX: Final = ".1"  # after a rotation
MEMBER_CARD: Final = "member.card"
WANTED_IMAGE: Final = "image"
IMAGE_VARIABLE: Final = "BFT_IMAGE"
LOG_LEVELS: Final = ("debug", "info", "warning", "error")
_TIMEOUT_MAX_MS: Final = 3_600_000
_REFILL_MINUTES: Final = 5
_BURSTS_PER_JOURNAL: Final = 3  # a burst and its refill fit, and leave a third for the tenants' free bytes and debts
_ONLY_THIS_MACHINE: Final = ("127.0.0.1", "::1", "localhost")
_PREFIX: Final = "BFT_"
_KEYS: Final = (
    "id",
    "cluster",
    "certificate",
    "key",
    "data",
    "genesis",
    "listen_peer",
    "listen_client",
    "listen_admin",
    "durability",
    "journal_size",
    "journal_rate",
    "journal_minutes",
    "log_level",
    "timeout_min_ms",
    "joins",
)


class Durability(StrEnum):
    """Which failures an acknowledged operation survives."""

    FSYNC = "fsync"  # a simultaneous power loss at all replicas
    OS = "os"  # a crash of the process, but not of the machine
    MEMORY = "memory"  # nothing: for tests and measurements


class Throttle(NamedTuple):
    """How much the tenants may add to the journal at once, and how soon they may do so again.  0 turns it off."""

    burst_bytes: int = SUFFICIENT_BYTES // _BURSTS_PER_JOURNAL
    refill_s: int = _REFILL_MINUTES * 60


@dataclass(frozen=True, slots=True)
class ReplicaConfig:
    """A replica's own settings, together with the cluster's configuration."""

    id: int  # in the epoch of `cluster`: when a replica leaves, the last replica gets its number
    first_id: int  # the id in replica.toml, which identifies the replica's data
    cluster: ClusterConfig
    cluster_file: Path
    certificate: Path
    key: Path
    data: Path
    listen_peer: Address
    listen_client: Address
    listen_admin: Address
    genesis: Path  # the restored state, if cluster.toml has a genesis_root
    first_start: Path  # marks a replica that never ran
    durability: Durability = Durability.FSYNC
    journal_bytes_max: int = UNLIMITED_BYTES
    throttle: Throttle = field(default_factory=Throttle)
    log_level: str = "info"
    timeout_min_ms: int = 0
    joins: bool = False
    image: str = ""  # the container image, if the replica was started by a manifest from `bft cluster kubernetes`

    @property
    def member_card(self) -> Path:
        """The path of the card of this replica's member.  It is only needed until that member is admitted."""
        return self.cluster_file.with_name(MEMBER_CARD)

    @property
    def wanted_image(self) -> Path:
        """The file in which Kubernetes stores the name of the most recently applied image."""
        return self.cluster_file.with_name(WANTED_IMAGE)

    @property
    def own_parameters(self) -> Parameters:
        """The cluster's parameters, combined with those that each replica sets for itself."""
        return replace(
            self.cluster.parameters,
            timeout_min_ns=self.timeout_min_ms * MS,
            journal_burst_bytes=self.throttle.burst_bytes,
            journal_refill_ns=self.throttle.refill_s * SECOND,
        )

    def read_public_key(self) -> bytes:
        """Return the key in the replica's certificate.  Raises ConfigurationError or EnvironmentFailure."""
        try:
            return Certificate.load(self.certificate).public_key.raw
        except InvalidCertificate as error:
            raise ConfigurationError(str(error)) from error
        except OSError as error:
            raise EnvironmentFailure.of_file(self.certificate, error) from error

    def in_epoch(self, cluster: ClusterConfig, key: bytes) -> Self:
        """Return this configuration adapted to another epoch, looking up the replica's id by its public key."""
        number = cluster.number_of(key)
        return replace(self, cluster=cluster, id=self.id if number is None else number)

    @classmethod
    def load(cls, path: Path, environment: Mapping[str, str] | None = None) -> Self:
        """Load the file `path` and the cluster file that it refers to.

        Raises ConfigurationError or EnvironmentFailure.
        """
        variables = os.environ if environment is None else environment
        overrides = {
            key: (f"environment variable {_PREFIX}{key.upper()}", variables[_PREFIX + key.upper()])
            for key in _KEYS
            if key != "cluster" and _PREFIX + key.upper() in variables
        }
        table = Table(read_toml(path), str(path), _KEYS, overrides)
        base = path.parent
        cluster_file = table.path("cluster", base, "cluster.toml")
        cluster = ClusterConfig.load(cluster_file)
        replica_id = table.integer("id")
        joins = table.flag("joins", default=False)
        entry = cluster.replicas[replica_id] if replica_id < len(cluster.replicas) and not joins else None
        if entry is None and not joins:
            last_id = len(cluster.replicas) - 1
            raise table.fail("id", f"is {replica_id}, but the cluster only has replicas 0 to {last_id}")
        timeout_min_ms = table.integer("timeout_min_ms", 0)
        if timeout_min_ms > _TIMEOUT_MAX_MS:
            raise table.fail("timeout_min_ms", f"must be at most {_TIMEOUT_MAX_MS} (one hour), got {timeout_min_ms}")
        durability = Durability(table.choice("durability", tuple(Durability), Durability.FSYNC))
        journal_bytes_max = _journal_bytes_max(table, durability)
        config = cls(
            id=replica_id,
            first_id=replica_id,
            cluster=cluster,
            cluster_file=cluster_file,
            certificate=table.path("certificate", base, "replica.crt"),
            key=table.path("key", base, "replica.key"),
            data=table.path("data", base, "data"),
            genesis=table.path("genesis", base, "genesis"),
            first_start=base / FIRST_START,
            listen_peer=_listen(table, "listen_peer", entry.peer if entry else None),
            listen_client=_listen(table, "listen_client", entry.client if entry else None),
            listen_admin=_listen(table, "listen_admin", entry.admin if entry else None),
            durability=durability,
            journal_bytes_max=journal_bytes_max,
            throttle=_throttle(table, journal_bytes_max),
            log_level=table.choice("log_level", LOG_LEVELS, "info"),
            timeout_min_ms=timeout_min_ms,
            joins=joins,
            image=variables.get(IMAGE_VARIABLE, ""),
        )
        return config._after_moves() if cluster.overrides.moves else config

    def _after_moves(self) -> Self:
        """Apply addresses.toml to the listen addresses, without exposing the admin port, which has no login."""
        key = self.read_public_key()
        overrides = self.cluster.overrides
        admin = self.listen_admin
        return replace(
            self,
            listen_peer=overrides.follow(key, "peer", self.listen_peer),
            listen_client=overrides.follow(key, "client", self.listen_client),
            listen_admin=admin if admin.host in _ONLY_THIS_MACHINE else overrides.follow(key, "admin", admin),
        )


def _listen(table: Table, key: str, advertised: Address | None) -> Address:
    address = table.address(key, advertised)
    try:
        if advertised is None or address.host != advertised.host:  # the members have already agreed on that one
            parse_host(address.host, listens=True)
    except ValueError as error:
        raise table.fail(key, f"has an {error}") from error
    return address


def _journal_bytes_max(table: Table, durability: Durability) -> int:
    size = min(table.size("journal_size"), UNLIMITED_BYTES) if "journal_size" in table else UNLIMITED_BYTES
    return 0 if durability is Durability.MEMORY else size


def _throttle(table: Table, journal_bytes_max: int) -> Throttle:
    """Read `journal_rate`.  Without it, the journal lasts for five minutes, or for release 0.5's `journal_minutes`."""
    if "journal_rate" in table:
        if "journal_minutes" in table:
            raise table.fail("journal_minutes", "cannot be combined with journal_rate, which replaces it; remove it")
        return Throttle(burst_bytes=table.size("journal_rate", per="/s") * _REFILL_MINUTES * 60)
    size = SUFFICIENT_BYTES if journal_bytes_max == UNLIMITED_BYTES else journal_bytes_max
    return Throttle(size // _BURSTS_PER_JOURNAL, table.integer("journal_minutes", _REFILL_MINUTES) * 60)


def load_replica(directory: Path, environment: Mapping[str, str] | None = None) -> ReplicaConfig:
    """Load the configuration of the replica in `directory`.  Raises ConfigurationError or EnvironmentFailure."""
    return ReplicaConfig.load(directory / FILE_NAME, environment)


def dump_replica(replica_id: int, **settings: str | int | bool) -> str:
    """Return the text of a replica.toml with the given settings.  All other settings keep their defaults."""
    document: dict[str, Any] = {"id": replica_id} | settings
    return tomli_w.dumps(document)
