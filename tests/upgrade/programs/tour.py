"""Uses every type and every probe of the depot once: `tour.py CLUSTER`.

Results and writes are part of the state, so replicas that disagree on any of them report a divergence at the next
checkpoint.  Both releases run this program, so it may use only the public names of 0.6.0.
"""

import asyncio
import sys
from collections.abc import Awaitable
from contextlib import suppress

from depot import Depot, probes, samples  # type: ignore[import-not-found]

import bft


async def _attempt(call: Awaitable[object]) -> None:
    """Some calls are refused on purpose.  The golden files pin which ones."""
    with suppress(bft.ApplicationError):
        await call


async def main(cluster: str) -> None:
    async with bft.connect(cluster, timeout=120) as client:
        depot = client.service(Depot)
        for name, sample in samples.SAMPLES.items():
            keep = getattr(depot, f"keep_{name}")
            kept = await asyncio.gather(*[keep(number, value) for number, value in enumerate(sample.values)])
            assert kept == sample.values, f"{name} came back as {kept}"
            await _attempt(getattr(depot, f"sort_{name}")(0, sample.values[0]))
        for group in (probes.WRITES, probes.READS, probes.OF_TYPES, probes.OF_PARCELS):
            await asyncio.gather(*[_attempt(depot.evaluate(probe)) for probe in group])


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
