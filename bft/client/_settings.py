"""Settings of the SDK."""

from dataclasses import dataclass, field

from bft.client._retry import RetryPolicy
from bft.common.codec.sizes import WATCHES


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """A client's limits and timeouts. Times are in seconds, and invalid values raise ValueError."""

    timeout_s: float = 30.0  #: The timeout for opening the client, and the default timeout for calls.
    calls_max: int = 8_192  #: The maximum number of calls in flight, and of fast reads. Further ones wait.
    #: With this many requests in flight, further calls are queued to share the next request. Once 256 cheap calls are
    #: queued, the limit is the square of this number. Lease renewals are counted separately.
    bundles_max: int = 4
    bundle_operations_max: int = 256  #: The maximum number of operations that share one signed request.
    bundle_bytes_max: int = 256 << 10  #: The maximum total size of the operations that share one signed request.
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    tracing: bool = True  #: Whether to create spans for calls and reads, if the OpenTelemetry API is installed.
    watches_max: int = WATCHES  #: The maximum number of watches that can be open at the same time.

    def __post_init__(self) -> None:
        if not self.timeout_s > 0:
            raise ValueError(f"timeout_s must be positive, got {self.timeout_s}")
        if not 0 <= self.watches_max <= WATCHES:
            raise ValueError(f"watches_max must be between 0 and {WATCHES}, got {self.watches_max}")
        if min(self.calls_max, self.bundles_max, self.bundle_operations_max, self.bundle_bytes_max) < 1:
            raise ValueError("calls_max, bundles_max, bundle_operations_max and bundle_bytes_max must be positive")
