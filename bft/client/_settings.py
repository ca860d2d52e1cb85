"""Settings of the SDK."""

from dataclasses import dataclass, field

from bft.client._retry import RetryPolicy
from bft.codec.sizes import WATCHES


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """Limits and timeouts of a client; times in seconds. Raises ValueError for values that cannot work."""

    timeout_s: float = 30.0  #: for opening the client, and the default for calls
    calls_max: int = 8_192  #: calls in flight; further calls wait
    bundles_max: int = 4  #: requests in flight; further calls gather for the next request
    bundle_operations_max: int = 256  #: operations that share one signed request
    bundle_bytes_max: int = 256 << 10  #: bytes of the operations that share one signed request
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    tracing: bool = True  #: spans of the calls and reads, if OpenTelemetry's API is installed
    watches_max: int = WATCHES  #: watches open at the same time

    def __post_init__(self) -> None:
        if not self.timeout_s > 0:
            raise ValueError("timeout_s must be positive")
        if not 0 <= self.watches_max <= WATCHES:
            raise ValueError(f"watches_max is 0 to {WATCHES}")
        if min(self.calls_max, self.bundles_max, self.bundle_operations_max, self.bundle_bytes_max) < 1:
            raise ValueError("calls_max, bundles_max, bundle_operations_max and bundle_bytes_max must be positive")
