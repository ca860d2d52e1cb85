"""The interface between the benchmark's commands and the system under test."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import ClassVar, Final, Protocol

from bft_bench.emulation.network import Links
from bft_bench.options import BenchOptions

BUNDLE: Final = 64  # writes in a signed request, or in a transaction of etcd, while a large store is filled
PATIENCE_S: Final = 600.0  # for anything that a large store does
POLL_S: Final = 0.1


class StoreSession(Protocol):
    """A client's connection, which many tasks use concurrently.

    Both operations are linearizable, and raise BftError when there is no answer: a write may then have happened, or may
    still happen.
    """

    async def put(self, key: bytes, value: bytes) -> object: ...

    async def get(self, key: bytes) -> bytes | None: ...


class BulkSession(StoreSession, Protocol):
    """A connection that can fill a large store."""

    async def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None: ...

    @property
    def is_before_checkpoint(self) -> bool:
        """Whether the last write came just before a checkpoint, when a restart has the most to replay.

        Always true of a system whose work does not come in such intervals.
        """
        ...


class System(ABC):
    """A key-value store on the local machine.  Methods raise BftError or OSError.

    `--system your.module:Class` measures a subclass; `bft_bench.systems.etcd` is an example.

    Each load process makes an object of its own for the same directory, and only opens sessions with it.
    """

    can_be_slowed: ClassVar[bool] = False  # whether `running` heeds `options.network` and `options.disk`

    def __init__(self, directory: Path, options: BenchOptions | None = None, *, store_bytes: int | None = None) -> None:
        self.directory = directory  # exists; everything that the system writes belongs here
        self.options = options or BenchOptions()
        self.store_bytes = store_bytes  # that the store must have space for; None: its default limit
        self.links: Links | None = None  # the proxies for `options.network`, while the system runs

    @abstractmethod
    def running(self) -> AbstractAsyncContextManager[None]:
        """Start the system. No server runs after the run.

        A server whose command line names the directory ends even if the run is killed.
        """

    @abstractmethod
    def session(self, client: int) -> AbstractAsyncContextManager[StoreSession]:
        """Connect the load's client number `client` to the running system."""

    def unmeasured_session(self) -> AbstractAsyncContextManager[StoreSession]:
        """Connect a client that writes the keys before the load, or reads them back after it."""
        return self.session(0)

    def pids(self) -> Sequence[int | None]:
        """The servers whose CPU time and memory are measured; None for one that does not run."""
        return ()


class ManagedSystem(System):
    """A system that `bft bench scale` can also back up, and of which it kills one member and brings it back."""

    @abstractmethod
    def running_at_scale(self) -> AbstractAsyncContextManager[BulkSession]:
        """Like `running`, and connect the client that fills the store."""

    @property
    @abstractmethod
    def victim_directory(self) -> Path:
        """The files of the member that is killed."""

    @abstractmethod
    async def kill_victim(self, *, wipe: bool) -> None:
        """`kill -9`; with `wipe` the member also loses its files."""

    @abstractmethod
    async def bring_back_victim(self) -> None:
        """Start the member, and return when it has the present state."""

    @abstractmethod
    async def leader_changes(self) -> int:
        """A number that grows with each view change or election."""

    @abstractmethod
    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        """The command lines for `backup`, `verify` and `restore`, in this order."""
