"""Network links between replicas that can be slow, narrow or cut, without root.

A replica dials each peer and sends only on the dialled connection.  So each link can lead through a separate proxy:
only the sender's copy of cluster.toml has to name the proxies.  The proxies see TLS and nothing inside.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

from bft.config import Address, load_cluster
from bft.errors import ConfigurationError
from bft_bench import helper
from bft_bench.helper import Helper

_NAMED: Final = {"lan": "ms=0,mbit=1000", "wan": "ms=20,mbit=100"}  # the proxy adds as much delay as a switch


@dataclass(frozen=True, slots=True)
class Profile:
    """Delay and bandwidth of a link, in each direction."""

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

    def __init__(self, proxies: Helper) -> None:
        self._proxies = proxies
        self.pid: Final = proxies.pid

    async def cut(self, links: Iterable[tuple[int, int]]) -> None:
        """Let nothing pass on the links. Waiting data is kept, as in TCP."""
        await self._proxies.ask({"cut": sorted(links)})

    async def heal(self, links: Iterable[tuple[int, int]]) -> None:
        """Let everything pass again."""
        await self._proxies.ask({"heal": sorted(links)})


@contextlib.asynccontextmanager
async def proxied(directory: Path, profile: Profile) -> AsyncIterator[Links]:
    """Put proxies between the replicas of a cluster that does not run yet; the proxies end with the block."""
    config = load_cluster(directory)
    # The argument tells `bft_bench.janitor` to which run the process belongs.
    async with helper.started("bft_bench.proxy", str(directory)) as proxies:
        peers = {replica.id: replica.peer for replica in config.replicas}
        wanted = [[a, b, peers[b].host, peers[b].port] for a in peers for b in peers if a != b]
        answers = await proxies.ask({"delay_ms": profile.delay_ms, "mbit": profile.mbit, "links": wanted})
        ports = {(sender, receiver): port for sender, receiver, port in answers}
        for own in peers:
            entries = tuple(
                entry if entry.id == own else replace(entry, peer=Address("127.0.0.1", ports[own, entry.id]))
                for entry in config.replicas
            )
            text = replace(config, replicas=entries).dump()
            await asyncio.to_thread((directory / f"replica-{own}" / "cluster.toml").write_text, text)
        yield Links(proxies)
