"""`make account`: what a replica does for one lone operation, stage by stage, and how much it may do.

Four real replicas serve one caller that pauses between its writes, and count the calls of functions that they make.
On a machine that has time the number is nearly the same each time, so a slowdown shows here and has an address.
"""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from bench.janitor import workplace
from bft.client import connect
from bft.errors import ExitCode
from bft.ops import launcher
from bft.ops.ports import free_base_port
from bft.testing.run_counted import CALLS_FILE, LIBRARIES, SIGNAL

_OPERATIONS: Final = 200
_WARM_UP: Final = 50
_PAUSE_S: Final = 0.005  # after an answer, until the last replica has executed the operation
_VALUE: Final = bytes(100)
# Calls for an operation, at the primary or at a backup: about a tenth more than when they were last measured.
BUDGET: Final = {
    "links": 275,
    "messages": 340,
    "protocol": 790,
    "execution": 95,
    "log": 110,
    "shell": 260,
    LIBRARIES: 80,
}


async def _work(cluster: Path, pids: list[int]) -> None:
    """Write, and let the replicas count when they are warm."""
    async with connect(cluster) as client:
        for number in range(_WARM_UP + _OPERATIONS):
            if number == _WARM_UP:
                _signal(pids)
            await client.put(b"%d" % number, _VALUE)
            await asyncio.sleep(_PAUSE_S)
        _signal(pids)


def _signal(pids: list[int]) -> None:
    for pid in pids:
        os.kill(pid, SIGNAL)


def measure() -> list[dict[str, float]]:
    """The calls of each stage for one operation, by replica; replica 0 is the primary."""
    with workplace() as scratch:
        cluster = scratch / "cluster"
        arguments = ("cluster", "init", str(cluster), "--base-port", str(free_base_port(4)))
        subprocess.run([sys.executable, "-m", "bft.cli.main", *arguments], check=True, stdout=subprocess.DEVNULL)
        homes = sorted(cluster.glob("replica-*"))
        pids = [launcher.start(home, "bft.testing.run_counted").process.pid for home in homes]
        asyncio.run(_work(cluster, pids))
        launcher.stop(homes)  # a replica that has stopped has written its counts
        found = [json.loads((home / CALLS_FILE).read_text()) for home in homes]
    return [{stage: calls / _OPERATIONS for stage, calls in counts.items()} for counts in found]


def main() -> ExitCode:
    """Print the account; the exit code says whether every stage keeps its budget."""
    primary, backup, *_ = measure()
    over = [stage for stage, budget in BUDGET.items() if max(primary[stage], backup[stage]) > budget]
    rows = [(stage, primary[stage], backup[stage], budget) for stage, budget in BUDGET.items()]
    rows.append(("all", sum(primary.values()), sum(backup.values()), sum(BUDGET.values())))
    sys.stdout.write(f"{'calls for an operation':24}{'primary':>9}{'backup':>9}{'budget':>9}\n")
    for stage, at_primary, at_backup, budget in rows:
        mark = "  over" if stage in over else ""
        sys.stdout.write(f"{stage:24}{at_primary:9.0f}{at_backup:9.0f}{budget:9}{mark}\n")
    return ExitCode.VERIFICATION if over else ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
