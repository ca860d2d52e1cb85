"""`python -m tests.attacks.run [KIND...]`: the throughput that a client keeps beside a hostile client or replica.

Each attack takes a minute on four replicas of this machine.  An ordinary client works all the time.  A second ordinary
client and the attacker work in turn, so that other load on the machine counts for both.  The exit code is 1 if the
ordinary client keeps less than 40 % of the throughput beside the second ordinary client, if a view changes, or if a
replica has more than 1.5 times the earlier memory when two checkpoints have passed and 20 s were left to save the
checkpoints.
"""

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import IO, Final, cast

import bft
from bft.kv.service import HISTORY_BYTES
from bft.ops import launcher
from bft.protocol.parameters import Parameters
from tests.integration.harness import add_client, make_cluster

CLIENTS: Final = (
    "bundles",
    "flood",
    "large",
    "transactions",
    "deletions",
    "queries",
    "scans",
    "proofs",
    "registers",
    "watches",
    "results",
)
BACKUPS: Final = {"state": "state=1", "batches": "state=0"}
GREEDY: Final = "tests.attacks.greedy_backup:GreedyBackup"
WORKER: Final = "tests.attacks.worker"
SHARE_MIN: Final = 0.4
PHASE_S: Final = 3.5
PHASES: Final = 12  # in turn: the second ordinary client, the attacker, and time for the attacker's backlog
MEMORY_MAX: Final = 1.5
SAVING_S: Final = 20.0
LARGE_BYTES: Final = 900_000


class Worker:
    """A client in a separate process."""

    def __init__(self, directory: Path, name: str, kind: str, turn: int) -> None:
        arguments = [str(directory), name, kind, str(PHASE_S), str(PHASES), str(turn)]
        self._process = subprocess.Popen(
            [sys.executable, "-m", WORKER, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._in, self._out = cast("IO[str]", self._process.stdin), cast("IO[str]", self._process.stdout)

    def wait_until_ready(self) -> None:
        self._out.readline()

    def begin(self, at_s: float) -> None:
        self._in.write(f"{at_s}\n")
        self._in.close()

    def done(self) -> list[int]:
        """The operations of each phase."""
        counts = self._out.read().strip("[]\n").split(",")
        self._process.wait()
        return list(map(int, counts))


def memory(replicas: list[Path]) -> list[int]:
    """Anonymous pages of each replica; the system drops file-backed pages when memory is short."""
    processes = [launcher.find(replica) for replica in replicas]
    numbers = [Path(f"/proc/{process.pid}/statm").read_text().split() for process in processes if process]
    return [int(resident) - int(shared) for _, resident, shared, *_ in numbers]


def lasting_growth(replicas: list[Path], before: list[int]) -> float:
    """The factor by which the memory of the largest replica has grown.

    A replica returns free memory after saving a checkpoint, which may be seconds after the last write.
    """
    until = time.monotonic() + SAVING_S
    while True:
        growth = max(now / then for now, then in zip(memory(replicas), before, strict=True))
        if growth <= MEMORY_MAX or time.monotonic() > until:
            return growth
        time.sleep(1)


async def write(directory: Path, *, large: int = 0) -> None:
    """Write so many large values, and pass two checkpoints: until then replicas keep the earlier batches."""
    async with bft.connect(directory, identity="test", timeout=60) as client:
        for _ in range(large):
            await client.put(b"large", bytes(LARGE_BYTES))
        for _ in range(2 * Parameters(n=4).checkpoint_interval):
            await client.put(b"small", b"")


def attack(kind: str, directory: Path) -> tuple[float, int, float]:
    """The share of throughput that the ordinary client keeps, the number of view changes, and the memory growth."""
    make_cluster(directory)
    replicas = [directory / f"replica-{number}" for number in range(4)]
    for replica in replicas[:3]:
        launcher.start(replica)
    behaviour = f"on_signal({GREEDY}({BACKUPS[kind]}))" if kind in BACKUPS else ""
    if behaviour:
        launcher.start(replicas[3], "bft.sim.run_byzantine", ["--behaviour", behaviour])
    else:
        launcher.start(replicas[3])
    try:
        # Any client may leave a full history behind, so that counts as memory of before.
        asyncio.run(write(directory, large=HISTORY_BYTES // LARGE_BYTES + 1))
        before = memory(replicas)
        workers = []
        for name, what, turn in (("victim", "ordinary", -1), ("other", "ordinary", 0), ("hostile", kind, 1)):
            if what not in BACKUPS:
                add_client(directory, name)
                workers.append(Worker(directory, name, what, turn))
        for worker in workers:
            worker.wait_until_ready()
        begin = time.monotonic() + 0.5
        for worker in workers:
            worker.begin(begin)
        for phase in range(1, PHASES):
            time.sleep(max(0.0, begin + phase * PHASE_S - time.monotonic()))
            if behaviour and phase % 3 and (backup := launcher.find(replicas[3])) is not None:
                os.kill(backup.pid, signal.SIGUSR1)  # the attack begins, or ends
        counts = [worker.done() for worker in workers]
        asyncio.run(write(directory))
        growth = lasting_growth(replicas, before)
    finally:
        launcher.stop(replicas, grace_s=5.0)
    logs = [(replica / launcher.LOG_FILE).read_text() for replica in replicas]
    if os.environ.get("VERBOSE"):
        sys.stderr.write(f"{counts}\n{''.join(logs)}")
    victim = counts[0]
    share = sum(victim[1::3]) / max(1, sum(victim[::3]))
    correct = logs[:3] if behaviour else logs  # a hostile backup may leave the view alone, with no effect on peers
    return share, max(log.count("view change started") for log in correct), growth


def main(kinds: list[str]) -> int:
    """Run these attacks, or all."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # replicas are stopped also then
    if unknown := sorted({*kinds} - {*CLIENTS, *BACKUPS}):
        sys.stderr.write(f"no such attack: {', '.join(unknown)}; there are {', '.join((*CLIENTS, *BACKUPS))}\n")
        return 2
    failed = False
    for kind in kinds or (*CLIENTS, *BACKUPS):
        with tempfile.TemporaryDirectory() as directory:
            share, view_changes, growth = attack(kind, Path(directory))
        failed = failed or share < SHARE_MIN or view_changes > 0 or growth > MEMORY_MAX
        sys.stdout.write(f"{kind:10} {share:5.0%}, {view_changes} view changes, {growth:.1f} times the memory\n")
        sys.stdout.flush()
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
