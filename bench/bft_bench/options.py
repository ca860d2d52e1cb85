"""The options of a run.  A combination that makes no sense is refused in one line before anything starts."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bft.errors import ConfigurationError
from bft_bench.faults import Fault, check
from bft_bench.network import Profile
from bft_bench.systems import PBFT, find

_BUNDLES_MAX: Final = 128  # under way in one session
_CALLERS_MAX: Final = 8192  # of a client, as in the SDK
_CALLERS_IN_ALL_MAX: Final = 32_768  # more would wait so long that replicas suspect the primary


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of a run. Raises ConfigurationError for options that exclude each other."""

    system: str = PBFT
    replicas: int = 4
    cluster: Path | None = None  # a cluster that runs already; None: one is made for the run
    clients: int = 4
    inflight: int = 16  # bundles that each client has under way; operations if the SDK makes the bundles
    bundle: int | None = None  # operations in a signed request; None: the SDK bundles the waiting operations
    value_size: int = 100
    reads: float = 0.0  # share of the operations
    keys: int = 2000
    duration_s: float = 10.0
    warmup_s: float = 2.0
    durability: str = "fsync"
    faults: tuple[Fault, ...] = ()
    network: Profile | None = None  # delay and bandwidth of each link between replicas; None: no proxies

    def __post_init__(self) -> None:
        if self.bundle is not None and self.inflight > _BUNDLES_MAX:
            raise ConfigurationError(f"--inflight is at most {_BUNDLES_MAX} with --bundle: use more --clients")
        if self.callers_per_client > _CALLERS_MAX or self.callers > _CALLERS_IN_ALL_MAX:
            raise ConfigurationError(
                f"{self.callers} operations under way are too many: at most {_CALLERS_MAX} of each client and "
                f"{_CALLERS_IN_ALL_MAX} in all; lower --inflight or --bundle"
            )
        if self.cluster is not None and (self.faults or self.network or self.system != PBFT):
            raise ConfigurationError("--cluster runs already: leave out --system, --behaviour and --network")
        if self.system != PBFT:
            if self.faults or self.network or self.durability != "fsync":
                raise ConfigurationError(
                    f"--system {self.system} runs as it is: leave out --behaviour, --network and --durability"
                )
            find(self.system)
        check(self.faults, replicas=self.replicas, duration_s=self.duration_s)

    @property
    def callers_per_client(self) -> int:
        """Each caller has one operation under way."""
        return self.inflight * (self.bundle or 1)

    @property
    def callers(self) -> int:
        return self.clients * self.callers_per_client

    def document(self) -> dict[str, Any]:
        """The options, for result.json."""
        return {
            "system": self.system,
            "replicas": self.replicas,
            "cluster": None if self.cluster is None else str(self.cluster),
            "clients": self.clients,
            "inflight": self.inflight,
            "bundle": "auto" if self.bundle is None else self.bundle,
            "value_size": self.value_size,
            "reads": self.reads,
            "keys": self.keys,
            "duration_s": self.duration_s,
            "warmup_s": self.warmup_s,
            "durability": self.durability,
            "behaviours": [str(fault) for fault in self.faults],
            "network": None if self.network is None else str(self.network),
        }
