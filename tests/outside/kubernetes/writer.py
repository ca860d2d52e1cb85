"""A client that writes until its standard input ends, and then checks that every acknowledged write is there.

    python -m tests.outside.kubernetes.writer CLUSTER_DIRECTORY

For each line of input it prints the number of writes since the last line, and the longest wait among them in seconds.
"""

import asyncio
import sys
import time
from pathlib import Path

from bft.client import connect
from tests.helpers.processes.cluster import read_back

_PAUSE_S = 0.1


async def main(directory: Path) -> None:
    """Raises if a write fails or is lost."""
    acknowledged: dict[bytes, bytes] = {}
    waits_s: list[float] = []
    stop = asyncio.Event()

    async def report() -> None:
        while await asyncio.to_thread(sys.stdin.readline):
            sys.stdout.write(f"{len(waits_s)} {max(waits_s, default=0):.1f}\n")
            sys.stdout.flush()
            waits_s.clear()
        stop.set()

    async with connect(directory, timeout=120) as client:
        reporting = asyncio.ensure_future(report())
        while not stop.is_set():
            key, value = b"written/%08d" % len(acknowledged), b"%d" % time.time_ns()
            began = time.monotonic()
            await client.put(key, value, timeout=120)
            waits_s.append(time.monotonic() - began)
            acknowledged[key] = value
            await asyncio.sleep(_PAUSE_S)
        await reporting
        held = await read_back(client)
    assert {key: held.get(key) for key in acknowledged} == acknowledged


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
