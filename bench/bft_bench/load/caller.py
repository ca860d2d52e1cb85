"""What a workload can use to make its call."""

import inspect
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, TypeAlias, TypeVar

from bft.client import Client
from bft.errors import ConfigurationError
from bft.service import Service
from bft_bench.load.operations import OperationLog, name_of, value_of
from bft_bench.options import BenchOptions
from bft_bench.systems import StoreSession
from bft_bench.systems.pbft import SdkSession
from bft_bench.user_code import imported

S = TypeVar("S", bound=Service)
Workload: TypeAlias = Callable[["Caller"], Awaitable[object]]


@dataclass(slots=True)
class SharedState:
    """The state that all callers of one load process share."""

    options: BenchOptions
    prefix: str  # of the keys
    log: OperationLog
    random: Random
    begun: int = 0  # puts and gets
    acknowledged: int = 0
    has_used_sdk: bool = False  # whether the workload has made calls that are not in the log
    proxies: dict[tuple[int, type], Any] = field(default_factory=dict)  # by client and service


class Caller:
    """The argument of a workload.  `put` and `get` work on every store, and their history is checked."""

    __slots__ = ("_session", "_shared", "keys", "number", "operation", "random", "reads")

    def __init__(self, shared: SharedState, number: int, session: StoreSession) -> None:
        self._shared = shared
        self._session = session
        self.number = number  #: The client's number, from 0.
        self.random = shared.random
        self.keys = shared.options.keys  #: The value of `--keys`.
        self.reads = shared.options.reads  #: The value of `--reads`.
        self.operation = ""  #: The name of the call in the records.  A workload may set it.

    @property
    def client(self) -> Client:
        """The SDK's open client.  Raises TypeError if the system is not bft."""
        if not isinstance(self._session, SdkSession):
            raise TypeError(f"--system {self._shared.options.system} supports only caller.put and caller.get")
        self._shared.has_used_sdk = True
        return self._session.client

    def service(self, service: type[S]) -> S:
        """Return the client's proxy for a typed service, which is created only once."""
        proxies = self._shared.proxies
        if (self.number, service) not in proxies:
            proxies[self.number, service] = self.client.service(service)
        proxy: S = proxies[self.number, service]
        return proxy

    async def put(self, key: int) -> None:
        """Write a unique value of `--value-size` bytes to the key with this number, which must be below `keys`."""
        shared = self._shared
        stored = self._begin("put", key)
        name = f"{self.number}.{shared.begun}"
        invoked_ns = time.monotonic_ns()
        returned_ns = None
        try:
            await self._session.put(stored, value_of(name, shared.options.value_size))
            returned_ns = time.monotonic_ns()
            shared.acknowledged += 1
        finally:
            shared.log.add((key, self.number, name, None, invoked_ns, returned_ns))

    async def get(self, key: int) -> None:
        """Read the key with this number linearizably."""
        shared = self._shared
        invoked_ns = time.monotonic_ns()
        found = name_of(await self._session.get(self._begin("get", key)), shared.options.value_size)
        shared.acknowledged += 1
        shared.log.add((key, self.number, None, found, invoked_ns, time.monotonic_ns()))

    def _begin(self, operation: str, key: int) -> bytes:
        """Count an operation, and return its key in the store."""
        if type(key) is not int or not 0 <= key < self.keys:
            raise ValueError(f"expected a key number from 0 to {self.keys - 1}, got {key!r}")
        self.operation = self.operation or operation
        self._shared.begun += 1
        return f"{self._shared.prefix}{key}".encode()


def workload_named(name: str) -> Workload:
    """Import the function that `--workload` names.  Raises ConfigurationError."""
    found: Workload = imported("--workload", name)
    try:
        inspect.signature(found).bind(None)
    except (TypeError, ValueError):
        raise ConfigurationError(f'invalid --workload "{name}": expected `async def function(caller)`') from None
    return found
