"""The options of a run.  A combination that makes no sense is refused in one line before anything starts."""

from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Self

from bft.errors import ConfigurationError
from bft_bench.emulation.disk import SlowDisk
from bft_bench.emulation.network import Profile
from bft_bench.faults import Fault, check

PBFT: Final = "pbft"  # this project's
ETCD: Final = "etcd"
_BUNDLES_MAX: Final = 128  # in flight in a session
_INFLIGHT: Final = 16
_CLIENT_CONCURRENCY_MAX: Final = 8192  # of a client, as in the SDK
_CONCURRENCY_MAX: Final = 32_768  # more would wait so long that replicas suspect the primary


def concurrency_for(*, clients: int, bundle: int | None) -> int:
    """The default concurrency of the command line."""
    return _INFLIGHT * clients * (bundle or 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchOptions:
    """The options of a run. Raises ConfigurationError for options that exclude each other."""

    system: str = PBFT
    replicas: int = 4
    cluster: Path | None = None  # a cluster that runs already; None: one is made for the run
    clients: int = 4
    identities: int = 1  # certificates, each of another tenant; the clients take them in turn
    concurrency: int = 64  # operations in flight, of all clients together
    bundle: int | None = None  # operations in a signed request; None: the SDK bundles the waiting operations
    value_size: int = 100
    reads: float = 0.0  # share of the operations
    ordered_reads: bool = False  # False: the SDK's default
    keys: int = 2000
    full_history_mib: int | None = None  # the history's limit, which the load reaches first; None: the default limit
    duration_s: float = 10.0
    warmup_s: float = 2.0
    timeout_ms: int | None = None  # of requests and of view changes; None: the default
    durability: str = "fsync"
    faults: tuple[Fault, ...] = ()
    network: Profile | None = None  # delay and bandwidth of each link to a replica; None: no proxies
    disk: SlowDisk | None = None  # None: the disk as it is

    def __post_init__(self) -> None:
        self._check_load()
        self._check_system()
        check(self.faults, replicas=self.replicas, duration_s=self.duration_s)

    def _check_load(self) -> None:
        bundle = self.bundle or 1
        if self.concurrency % bundle:
            raise ConfigurationError(f"--concurrency {self.concurrency} is no multiple of --bundle: change either")
        if self.concurrency < self.clients * bundle:
            raise ConfigurationError(f"--concurrency {self.concurrency} leaves a client idle: use fewer --clients")
        if self.identities > self.clients:
            raise ConfigurationError(f"--identities {self.identities} needs at least as many --clients")
        if self.bundle is not None and self.concurrency_of(0) > _BUNDLES_MAX * bundle:
            raise ConfigurationError(
                f"a client has at most {_BUNDLES_MAX} bundles in flight: lower --concurrency or use more --clients"
            )
        if self.concurrency_of(0) > _CLIENT_CONCURRENCY_MAX or self.concurrency > _CONCURRENCY_MAX:
            raise ConfigurationError(
                f"{self.concurrency} operations in flight are too many: at most {_CLIENT_CONCURRENCY_MAX} of each "
                f"client and {_CONCURRENCY_MAX} in all; lower --concurrency"
            )
        if self.full_history_mib is not None and self.reads == 1:
            raise ConfigurationError("reads alone do not fill the history: lower --reads")

    def _check_system(self) -> None:
        if self.cluster is not None and (
            self.faults or self.is_slowed or self.system != PBFT or self.identities > 1 or self.full_history_mib
        ):
            raise ConfigurationError(
                "--cluster runs already: leave out --system, --behaviour, --network, --disk, --identities and "
                "--full-history"
            )
        if self.system != PBFT and (
            self.faults or self.durability != "fsync" or self.ordered_reads or self.full_history_mib
        ):
            raise ConfigurationError(
                f"--system {self.system} runs as it is: leave out --behaviour, --durability, --ordered-reads and "
                "--full-history"
            )

    @property
    def is_slowed(self) -> bool:
        return self.network is not None or self.disk is not None

    def concurrency_of(self, client: int) -> int:
        """The operations that a client has in flight.  The first clients have a bundle more if some are left over."""
        bundle = self.bundle or 1
        return bundle * len(range(client, self.concurrency // bundle, self.clients))

    def identity_of(self, client: int) -> str:
        """The name of the certificate with which a client connects."""
        number = client % self.identities
        return f"tenant-{number}" if number else "default"

    def for_helper(self) -> dict[str, Any]:
        """The options as JSON for a helper process, which has no use for `faults` and `cluster`."""
        return asdict(self) | {"faults": (), "cluster": None}

    @classmethod
    def in_helper(cls, given: dict[str, Any]) -> Self:
        """The reverse of `for_helper`."""
        network = given["network"] and Profile(**given["network"])
        disk = given["disk"] and SlowDisk(**given["disk"])
        return cls(**given | {"faults": (), "network": network, "disk": disk})

    def document(self) -> dict[str, Any]:
        """The options, for result.json."""
        return {
            "system": self.system,
            "replicas": self.replicas,
            "cluster": None if self.cluster is None else str(self.cluster),
            "clients": self.clients,
            "identities": self.identities,
            "concurrency": self.concurrency,
            "bundle": "auto" if self.bundle is None else self.bundle,
            "value_size": self.value_size,
            "reads": self.reads,
            "ordered_reads": self.ordered_reads,
            "keys": self.keys,
            "full_history_mib": self.full_history_mib,
            "duration_s": self.duration_s,
            "warmup_s": self.warmup_s,
            "durability": self.durability,
            "behaviours": [str(fault) for fault in self.faults],
            "network": None if self.network is None else str(self.network),
            "disk": None if self.disk is None else str(self.disk),
        }
