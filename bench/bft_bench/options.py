"""The options of a benchmark run.  Invalid combinations are rejected before anything is started."""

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
_CLIENT_CONCURRENCY_MAX: Final = 8192  # per client, as in the SDK
_CONCURRENCY_MAX: Final = 32_768  # more would wait so long that replicas suspect the primary


def concurrency_for(*, clients: int, bundle: int | None) -> int:
    """Return the concurrency that the command line uses by default."""
    return _INFLIGHT * clients * (bundle or 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchOptions:
    """The options of a benchmark run.  The constructor raises ConfigurationError if they conflict."""

    system: str = PBFT
    replicas: int = 4
    cluster: Path | None = None  # an already running cluster; if None, one is created for the run
    clients: int = 4
    identities: int = 1  # certificates, each for a different tenant; assigned to the clients in rotation
    concurrency: int = 64  # operations in flight, across all clients
    bundle: int | None = None  # operations in a signed request; None: the SDK bundles the waiting operations
    is_typed: bool = False  # whether the load calls a typed service instead of the store; only the suite sets this
    value_size: int = 100
    reads: float = 0.0  # the fraction of operations that are reads
    ordered_reads: bool = False  # False: the SDK's default
    keys: int = 2000
    full_history_mib: int | None = None  # the history's limit, which the load reaches first; None: the default limit
    duration_s: float = 10.0
    warmup_s: float = 2.0
    timeout_ms: int | None = None  # for requests and view changes; None: the default
    durability: str = "fsync"
    faults: tuple[Fault, ...] = ()
    network: Profile | None = None  # delay and bandwidth of each link to a replica; None: no proxies
    disk: SlowDisk | None = None  # None: the real disk, without added delay

    def __post_init__(self) -> None:
        self._check_load()
        self._check_system()
        check(self.faults, replicas=self.replicas, duration_s=self.duration_s)

    def _check_load(self) -> None:
        bundle = self.bundle or 1
        if self.concurrency % bundle:
            raise ConfigurationError(f"--concurrency must be a multiple of --bundle ({bundle}), got {self.concurrency}")
        if self.concurrency < self.clients * bundle:
            raise ConfigurationError(
                f"--concurrency must be at least {self.clients * bundle} to keep every client busy, "
                f"got {self.concurrency}; raise it or use fewer --clients"
            )
        if self.identities > self.clients:
            raise ConfigurationError(f"--identities must not exceed --clients ({self.clients}), got {self.identities}")
        if self.bundle is not None and self.concurrency_of(0) > _BUNDLES_MAX * bundle:
            raise ConfigurationError(
                f"a client can have at most {_BUNDLES_MAX} bundles in flight, got {self.concurrency_of(0) // bundle}; "
                "lower --concurrency or use more --clients"
            )
        if self.concurrency_of(0) > _CLIENT_CONCURRENCY_MAX or self.concurrency > _CONCURRENCY_MAX:
            raise ConfigurationError(
                f"too many operations in flight: the limit is {_CLIENT_CONCURRENCY_MAX} per client and "
                f"{_CONCURRENCY_MAX} in total, got {self.concurrency} in total; lower --concurrency"
            )
        if self.full_history_mib is not None and self.reads == 1:
            raise ConfigurationError("--full-history requires some writes to fill the history; set --reads below 1")

    def _check_system(self) -> None:
        if self.cluster is not None and (
            self.faults or self.is_slowed or self.system != PBFT or self.identities > 1 or self.full_history_mib
        ):
            raise ConfigurationError(
                "--cluster cannot be combined with --system, --behaviour, --network, --disk, --identities or "
                "--full-history, because the cluster is already running"
            )
        if self.system != PBFT and (
            self.faults or self.durability != "fsync" or self.ordered_reads or self.full_history_mib
        ):
            raise ConfigurationError(
                f"--system {self.system} does not support --behaviour, --durability, --ordered-reads or --full-history"
            )

    @property
    def is_slowed(self) -> bool:
        return self.network is not None or self.disk is not None

    def concurrency_of(self, client: int) -> int:
        """Return how many operations `client` keeps in flight.  Any leftover bundles go to the first clients."""
        bundle = self.bundle or 1
        return bundle * len(range(client, self.concurrency // bundle, self.clients))

    def identity_of(self, client: int) -> str:
        """Return the name of the certificate that `client` connects with."""
        number = client % self.identities
        return f"tenant-{number}" if number else "default"

    def for_helper(self) -> dict[str, Any]:
        """Convert the options to JSON for a helper process, omitting `faults` and `cluster`, which it does not need."""
        return asdict(self) | {"faults": (), "cluster": None}

    @classmethod
    def in_helper(cls, given: dict[str, Any]) -> Self:
        """Recreate the options from the output of `for_helper`."""
        network = given["network"] and Profile(**given["network"])
        disk = given["disk"] and SlowDisk(**given["disk"])
        return cls(**given | {"faults": (), "network": network, "disk": disk})

    def document(self) -> dict[str, Any]:
        """Return the options in the form used in result.json."""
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
