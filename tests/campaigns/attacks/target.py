"""The cluster of one attack: four replica processes, the victim, and a process of neighbours."""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from mmap import PAGESIZE
from pathlib import Path
from subprocess import PIPE
from typing import Any, Final, cast

import bft
from bft.governance.policy import Policy
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.status.observation import fetch_json
from bft.protocol.parameters import SECOND
from bft.replica.memory import memory_bytes
from bft_crypto.certificates import Role
from tests.campaigns.attacks.neighbours import VALUE, WAIT_MAX_S, keys_of
from tests.campaigns.attacks.table import ATTACKS, VICTIM
from tests.helpers.nodes.cluster import add_client
from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.repository import ROOT

BOUND_TIMEOUTS: Final = 3  # a small request is executed within this many request timeouts


@dataclass(slots=True)
class Phase:
    """The victim's calls alongside one kind of neighbour."""

    calls: list[int] = field(default_factory=list)  # calls completed in each second
    slowest_s: float = 0.0
    unanswered: int = 0  # calls abandoned after the phase
    peak_bytes: int = 0  # the maximum over the correct replicas
    neighbours_cpu: float = 0.0  # in cores


class Target:
    """A cluster for the attack with this name."""

    def __init__(self, directory: Path, name: str) -> None:
        self.directory, self._name = directory, name
        self.attack = attack = ATTACKS[name]
        names = [VICTIM, *attack.ordinary_names, *attack.hostile_names]
        self._cluster = create_cluster(directory, MemberPlan(base_port=free_base_port(4)), Terms(policy=Policy()))
        self.bound_s = BOUND_TIMEOUTS * self._cluster.parameters.request_timeout_ns / SECOND
        self.memory_bytes = sum(memory_bytes(self._cluster.parameters).values())
        for client in names:
            add_client(directory, client, Role.ADMIN if attack.administrators else Role.CLIENT)
        self.replicas = [directory / f"replica-{number}" for number in range(4)]
        self.attacked_view: int | None = None  # in which the primary has become faulty
        self._faulty = 3 if attack.has_faulty_replica and not attack.primary else None

    @property
    def correct(self) -> list[Path]:
        return [replica for number, replica in enumerate(self.replicas) if number != self._faulty]

    @contextmanager
    def running(self, module: str = launcher.REPLICA_MODULE) -> Iterator[None]:
        """Run the replicas.  Those that will never be faulty run `module`."""
        try:
            for replica in self.replicas:
                is_correct = replica in self.correct
                # Any replica may lead by the time of the attack.
                if behaviour := self.attack.primary if is_correct else self.attack.backup:
                    launcher.start(replica, "tests.campaigns.attacks.replicas", [behaviour], {"PYTHONPATH": str(ROOT)})
                elif is_correct:
                    launcher.start(replica, module, settings={"PYTHONPATH": str(ROOT)})
            for number, replica in enumerate(self.replicas):  # a primary that starts late would be deposed
                while launcher.find(replica) is not None and not self._is_ready(number):
                    time.sleep(0.1)
            yield
        finally:
            launcher.stop(self.replicas, grace_s=0.0)

    def _is_ready(self, replica: int) -> bool:
        try:
            return not self.status(replica)["recovery_state"]
        except OSError, ValueError:
            return False

    def status(self, replica: int) -> Any:
        return fetch_json(self._cluster.replicas[replica].admin, "/status", timeout_s=WAIT_MAX_S)

    def victim(self) -> bft.Client:
        return bft.connect(self.directory, identity=VICTIM, timeout=WAIT_MAX_S)

    @asynccontextmanager
    async def neighbours(self, phase: Phase, *, hostile: bool) -> AsyncIterator[None]:
        """Run the attackers, or the same number of ordinary tenants, during the block."""
        arguments = [
            "-m",
            "tests.campaigns.attacks.neighbours",
            self.directory,
            self._name,
            "hostile" if hostile else "ordinary",
        ]
        process = await asyncio.create_subprocess_exec(
            sys.executable, *map(str, arguments), stdin=PIPE, stdout=PIPE, env=ENVIRONMENT
        )
        commands, answers = cast("asyncio.StreamWriter", process.stdin), cast("asyncio.StreamReader", process.stdout)
        try:
            assert await asyncio.wait_for(answers.readline(), WAIT_MAX_S), "the neighbours failed to prepare"
            if hostile:
                self._switch_faulty_replica()
            commands.write(b"begin\n")
            began_s = time.monotonic()
            yield
            commands.close()
            cpu_s = await answers.readline()
            assert cpu_s, "the neighbours failed"
            phase.neighbours_cpu = float(cpu_s) / (time.monotonic() - began_s)
            if hostile:
                self._switch_faulty_replica()
        except BaseException:
            if process.returncode is None:
                process.kill()
            raise
        finally:
            await process.wait()

    def _switch_faulty_replica(self) -> None:
        if self.attack.primary and self._faulty is None:
            self.attacked_view = max(self.status(replica)["view"] for replica in range(4))
            self._faulty = self.attacked_view % 4
        if self.attack.primary or self.attack.backup:
            process = launcher.find(self.replicas[self._faulty or 0])
            assert process is not None, "the faulty replica has ended"
            os.kill(process.pid, signal.SIGUSR1)

    async def measure(self, victim: bft.Client, seconds: int, *, hostile: bool) -> Phase:
        """Measure the victim's writes.  The neighbours continue until the last call completes or is overdue."""
        phase = Phase([0] * seconds)

        async def work(key: bytes) -> None:
            while (called_s := time.monotonic()) < began_s + seconds:
                try:
                    await victim.put(key, VALUE, timeout=began_s + seconds + self.bound_s - called_s)
                except bft.Timeout:
                    phase.unanswered += 1
                ended_s = time.monotonic()
                phase.slowest_s = max(phase.slowest_s, ended_s - called_s)
                if ended_s < began_s + seconds:
                    phase.calls[int(ended_s - began_s)] += 1

        async def arrive() -> None:
            """Once a second, send a probe and connect as a new victim process.  Each counts as a call."""
            while (called_s := time.monotonic()) < began_s + seconds:
                await asyncio.to_thread(fetch_json, self._cluster.replicas[1].admin, "/healthz", timeout_s=WAIT_MAX_S)
                phase.slowest_s, called_s = max(phase.slowest_s, time.monotonic() - called_s), time.monotonic()
                async with self.victim() as newcomer:
                    await newcomer.put(f"{VICTIM}/new".encode(), VALUE)
                    phase.slowest_s = max(phase.slowest_s, time.monotonic() - called_s)
                await asyncio.sleep(1)

        async def sample() -> None:
            while time.monotonic() < began_s + seconds:
                phase.peak_bytes = max(phase.peak_bytes, *self.memory().values())
                await asyncio.sleep(0.1)

        async with self.neighbours(phase, hostile=hostile):
            if hostile:
                await asyncio.sleep(self.attack.unaccompanied_s)
            began_s = time.monotonic()
            await asyncio.gather(*map(work, keys_of(VICTIM)), sample(), *([arrive()] if self.attack.strangers else []))
        return phase

    def view_changes(self) -> dict[int, set[str]]:
        """Each view that a correct replica asked for, with the causes."""
        causes: dict[int, set[str]] = {}
        for replica in self.correct:
            for line in (replica / launcher.LOG_FILE).read_text().splitlines():
                if "view change started" in line or "view entered" in line:
                    started = json.loads(line)
                    causes.setdefault(started["view"], set()).add(started["cause"])
        return causes

    def memory(self) -> dict[Path, int]:
        """Anonymous bytes of each correct replica; the system drops file-backed pages when memory is short."""
        sizes = {}
        for replica in self.correct:
            if process := launcher.find(replica):
                _, resident, shared, *_ = Path(f"/proc/{process.pid}/statm").read_text().split()
                sizes[replica] = (int(resident) - int(shared)) * PAGESIZE
        return sizes
