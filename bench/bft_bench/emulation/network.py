"""Network links to replicas that can be slow, narrow or cut, without root.

A replica dials each peer and sends only on the dialled connection.  So each link can lead through a separate proxy:
only the sender's copy of cluster.toml has to name the proxies.  The clients' copy does the same for their links.
The proxies see TLS and nothing inside.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

from bft.config import Address, load_cluster
from bft.errors import ConfigurationError
from bft_bench import helper
from bft_bench.helper import Helper

CLIENTS: Final = -1  # in a link, in place of the replica that dials
_NAMED: Final = {"lan": "ms=0,mbit=1000", "wan": "ms=20,mbit=100"}  # the proxy adds as much delay as a switch


@dataclass(frozen=True, slots=True)
class Profile:
    """The delay of a link in each direction, and the bandwidth that all connections of a server share for sending."""

    delay_ms: float = 0.0
    mbit: float = 0.0  # a second; 0: no limit

    @classmethod
    def parse(cls, text: str) -> Self:
        """`lan`, `wan`, `ms=20`, `ms=20,mbit=50`.  Raises ConfigurationError."""
        try:
            values = dict(part.split("=") for part in _NAMED.get(text, text).split(","))
            numbers = {name: float(value) for name, value in values.items()}
        except ValueError:
            numbers = {"": 0.0}
        if not numbers.keys() <= {"ms", "mbit"} or not all(0 <= n < 100_000 for n in numbers.values()):
            raise ConfigurationError(f'--network "{text}": write lan, wan, ms=20 or ms=20,mbit=50')
        return cls(numbers.get("ms", 0.0), numbers.get("mbit", 0.0))

    def __str__(self) -> str:
        return f"ms={self.delay_ms:g}" + (f",mbit={self.mbit:g}" if self.mbit else "")


class Links:
    """The running proxies; a link is (from, to)."""

    def __init__(self, proxies: Helper, ports: Mapping[tuple[int, int], int]) -> None:
        self._proxies = proxies
        self.ports: Final = ports  # on loopback, where the proxy of each link listens
        self.pid: Final = proxies.pid

    async def cut(self, links: Iterable[tuple[int, int]]) -> None:
        """Let nothing pass on the links. Waiting data is kept, as in TCP."""
        await self._proxies.ask({"cut": sorted(links)})

    async def heal(self, links: Iterable[tuple[int, int]]) -> None:
        """Let everything pass again."""
        await self._proxies.ask({"heal": sorted(links)})


@contextlib.asynccontextmanager
async def links_to(
    targets: Mapping[tuple[int, int], Address], profile: Profile, directory: Path
) -> AsyncIterator[Links]:
    """Run a proxy for each link to the link's target, until the block ends."""
    # The argument tells `bft_bench.janitor` to which run the process belongs.
    async with helper.started("bft_bench.emulation.proxy", str(directory)) as proxies:
        wanted = [[*link, target.host, target.port] for link, target in targets.items()]
        answers = await proxies.ask({"delay_ms": profile.delay_ms, "mbit": profile.mbit, "links": wanted})
        yield Links(proxies, {(sender, receiver): port for sender, receiver, port in answers})


@contextlib.asynccontextmanager
async def proxied(directory: Path, profile: Profile) -> AsyncIterator[Links]:
    """Put proxies before the replicas of a cluster that does not run yet; the proxies end with the block."""
    config = load_cluster(directory)
    peers = {replica.id: replica.peer for replica in config.replicas}
    targets = {(a, b): peers[b] for a in peers for b in peers if a != b}
    targets |= {(CLIENTS, replica.id): replica.client for replica in config.replicas}
    async with links_to(targets, profile, directory) as links:
        entries = tuple(
            replace(entry, client=Address("127.0.0.1", links.ports[CLIENTS, entry.id])) for entry in config.replicas
        )
        await asyncio.to_thread((directory / "cluster.toml").write_text, replace(config, replicas=entries).dump())
        for own in peers:
            entries = tuple(
                entry if entry.id == own else replace(entry, peer=Address("127.0.0.1", links.ports[own, entry.id]))
                for entry in config.replicas
            )
            text = replace(config, replicas=entries).dump()
            await asyncio.to_thread((directory / f"replica-{own}" / "cluster.toml").write_text, text)
        yield links
