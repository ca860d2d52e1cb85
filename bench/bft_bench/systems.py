"""The systems that can be measured: PBFT and, behind a small interface, other stores."""

import asyncio
import contextlib
import importlib
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import ClassVar, Final, Protocol, TypeVar

from bft import kv
from bft.client import Client, ClientSettings, connect
from bft.errors import ApplicationError, ConfigurationError
from bft_bench.disk import SlowDisk
from bft_bench.network import Links, Profile

T = TypeVar("T")

PBFT: Final = "pbft"  # this project's
ETCD: Final = "etcd"
_OTHERS: Final = {ETCD: "bft_bench.etcd:EtcdSystem", "gateway": "bft_bench.etcd:GatewaySystem"}
_OPEN_S: Final = 30.0
_AT_ONCE: Final = 64


class StoreSession(Protocol):
    """A client's connection, which many tasks use concurrently.

    Both operations are linearizable, and raise BftError when there is no answer: a write may then have happened, or may
    still happen.
    """

    async def put(self, key: bytes, value: bytes) -> object: ...

    async def get(self, key: bytes) -> bytes | None: ...


class System(ABC):
    """A key-value store on the local machine.

    `--system your.module:Class` measures a subclass; `bft_bench.etcd` is an example.

    Each process of a run makes a separate object for the same directory.
    """

    can_be_slowed: ClassVar[bool] = False  # whether `running` heeds `network` and `disk`

    def __init__(self, directory: Path, *, network: Profile | None = None, disk: SlowDisk | None = None) -> None:
        self.directory = directory  # exists; everything that the system writes belongs here
        self.network = network
        self.disk = disk
        self.links: Links | None = None  # the proxies for `network`, while the system runs

    @abstractmethod
    def running(self) -> AbstractAsyncContextManager[list[int]]:
        """Start the system and give the process ids of the members. No member runs after the block.

        A member whose command line names the directory ends even if the run is killed.
        """

    @abstractmethod
    def session(self, client: int) -> AbstractAsyncContextManager[StoreSession]:
        """Connect client number `client` to the running system."""


def find(name: str) -> type[System]:
    """The class for a system other than PBFT. Modules in the current directory count. Raises ConfigurationError."""
    module, colon, attribute = _OTHERS.get(name, name).partition(":")
    if not colon:
        raise ConfigurationError(f'--system "{name}": write {PBFT}, {", ".join(_OTHERS)}, or module:Class of your own')
    if (here := str(Path.cwd())) not in sys.path:
        sys.path.append(here)
    try:
        found = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise ConfigurationError(f'--system "{name}": {error}') from error
    if not (isinstance(found, type) and issubclass(found, System)):
        raise ConfigurationError(f'--system "{name}" is no subclass of bft_bench.systems.System')
    return found


@contextlib.asynccontextmanager
async def session(
    name: str,
    directory: Path,
    *,
    client: int = 0,
    identity: str = "default",
    settings: ClientSettings | None = None,
    ordered_reads: bool = False,
) -> AsyncIterator[StoreSession]:
    """Connect a client to the system that keeps its files in `directory`. Raises BftError.

    Only PBFT heeds `identity`, `settings` and `ordered_reads`.
    """
    if name == PBFT:
        async with connect(directory, identity=identity, timeout=_OPEN_S, settings=settings) as own:
            yield SdkSession(own, ordered_reads=ordered_reads)
    else:
        async with find(name)(directory).session(client) as other:
            yield other


async def for_each(items: Iterable[T], call: Callable[[T], Awaitable[object]]) -> None:
    """Call the function with every item, many calls concurrently. An exception of a call is raised."""
    left = iter(items)

    async def work() -> None:
        for item in left:
            await call(item)

    await asyncio.gather(*(work() for _ in range(_AT_ONCE)))


class SdkSession:
    """The SDK of this project as a `StoreSession`."""

    def __init__(self, client: Client, *, ordered_reads: bool) -> None:
        self.put = client.put
        self._get = partial(client.get, ordered=True) if ordered_reads else client.get
        self._client = client

    @property
    def fast_reads(self) -> int:
        """The reads so far that were answered without being ordered."""
        return self._client.status().fast_reads

    async def get(self, key: bytes) -> bytes | None:
        entry = await self._get(key)
        return None if entry is None else entry.value

    async def has_lost_history(self, key: bytes) -> bool:
        """Whether the history of a key no longer reaches back to the first revision.

        Orders exactly one operation, which the verdict counts.  `Client.range` would make further reads of its own.
        """
        try:
            await self._client.query(kv.encode_range(key, key + b"\0", 1, revision=1), ordered=True)
        except ApplicationError as error:
            if error.code != "compacted":
                raise
            return True
        return False
