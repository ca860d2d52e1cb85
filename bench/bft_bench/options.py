"""The options of a run.  A combination that makes no sense is refused in one line before anything starts."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bft.errors import ConfigurationError
from bft_bench.disk import SlowDisk
from bft_bench.faults import Fault, check
from bft_bench.network import Profile
from bft_bench.systems import PBFT, find

_BUNDLES_MAX: Final = 128  # in flight in a session
_INFLIGHT: Final = 16
_CLIENT_CONCURRENCY_MAX: Final = 8192  # of a client, as in the SDK
_CONCURRENCY_MAX: Final = 32_768  # more would wait so long that replicas suspect the primary


def inflight_for(concurrency: int | None, *, clients: int, bundle: int | None) -> int:
    """The `inflight` of each client that gives `concurrency` operations in all.  Raises ConfigurationError."""
    if concurrency is None:
        return _INFLIGHT
    step = clients * (bundle or 1)
    if concurrency % step:
        factors = "--clients" if bundle is None else "--clients times --bundle"
        raise ConfigurationError(f"--concurrency {concurrency} is no multiple of {factors} ({step}): change either")
    return concurrency // step


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchOptions:
    """The options of a run. Raises ConfigurationError for options that exclude each other."""

    system: str = PBFT
    replicas: int = 4
    cluster: Path | None = None  # a cluster that runs already; None: one is made for the run
    clients: int = 4
    inflight: int = _INFLIGHT  # bundles that each client has in flight; operations if the SDK makes the bundles
    bundle: int | None = None  # operations in a signed request; None: the SDK bundles the waiting operations
    value_size: int = 100
    reads: float = 0.0  # share of the operations
    keys: int = 2000
    duration_s: float = 10.0
    warmup_s: float = 2.0
    durability: str = "fsync"
    faults: tuple[Fault, ...] = ()
    network: Profile | None = None  # delay and bandwidth of each link between replicas; None: no proxies
    disk: SlowDisk | None = None  # None: the disk as it is

    def __post_init__(self) -> None:
        if self.bundle is not None and self.inflight > _BUNDLES_MAX:
            raise ConfigurationError(
                f"a client has at most {_BUNDLES_MAX} bundles in flight: lower --concurrency or use more --clients"
            )
        if self.concurrency_per_client > _CLIENT_CONCURRENCY_MAX or self.concurrency > _CONCURRENCY_MAX:
            raise ConfigurationError(
                f"{self.concurrency} operations in flight are too many: at most {_CLIENT_CONCURRENCY_MAX} of each "
                f"client and {_CONCURRENCY_MAX} in all; lower --concurrency"
            )
        if self.cluster is not None and (self.faults or self.is_slowed or self.system != PBFT):
            raise ConfigurationError("--cluster runs already: leave out --system, --behaviour, --network and --disk")
        if self.system != PBFT:
            if self.faults or self.durability != "fsync":
                raise ConfigurationError(
                    f"--system {self.system} runs as it is: leave out --behaviour and --durability"
                )
            if not find(self.system).can_be_slowed and self.is_slowed:
                raise ConfigurationError(f"--system {self.system} cannot be slowed: leave out --network and --disk")
        check(self.faults, replicas=self.replicas, duration_s=self.duration_s)

    @property
    def is_slowed(self) -> bool:
        return self.network is not None or self.disk is not None

    @property
    def concurrency_per_client(self) -> int:
        """The operations that each client has in flight."""
        return self.inflight * (self.bundle or 1)

    @property
    def concurrency(self) -> int:
        return self.clients * self.concurrency_per_client

    def document(self) -> dict[str, Any]:
        """The options, for result.json."""
        return {
            "system": self.system,
            "replicas": self.replicas,
            "cluster": None if self.cluster is None else str(self.cluster),
            "clients": self.clients,
            "concurrency": self.concurrency,
            "bundle": "auto" if self.bundle is None else self.bundle,
            "value_size": self.value_size,
            "reads": self.reads,
            "keys": self.keys,
            "duration_s": self.duration_s,
            "warmup_s": self.warmup_s,
            "durability": self.durability,
            "behaviours": [str(fault) for fault in self.faults],
            "network": None if self.network is None else str(self.network),
            "disk": None if self.disk is None else str(self.disk),
        }
