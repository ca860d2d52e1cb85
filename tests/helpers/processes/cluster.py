"""A cluster of real replica processes, managed as an operator would, and client load."""

import asyncio
import contextlib
import io
import json
import os
import random
import re
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import tomli_w

from bft.cli import main
from bft.client import Client
from bft.common.config import load_cluster
from bft.common.config.cluster import KEY_VALUE, cluster_id
from bft.common.config.settings import PROTOCOL
from bft.consensus.effects import ViewChangeCause
from bft.errors import BftError
from bft.governance.policy import Policy
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.repository import ROOT

_WAIT_MAX_S = 240
ENVIRONMENT = os.environ | {"PYTHONPATH": str(ROOT)}
ENVIRONMENT.pop("BFT_CLUSTER", None)
ENVIRONMENT.pop("PYTHONDONTWRITEBYTECODE", None)  # as under `make`, and on a user's machine
WEB_BIN = os.environ.get("WEB_BIN", "")  # the programs of a virtual environment with the web frameworks and gevent
WEB_ENVIRONMENT = ENVIRONMENT | {"PYTHONPATH": os.pathsep.join(map(str, (ROOT, ROOT / "crypto")))}
CONCURRENCY = 8

WAITING = re.compile(r"(?m)^trying to reach cluster .*\n")  # printed only on a busy machine


@dataclass(frozen=True)
class ProcessCluster:
    """A cluster of real processes, managed as an operator would."""

    directory: Path
    n: int = 4

    def bft(self, *arguments: str | Path, code: int = 0) -> str:
        """Run a command line, which must end with the given exit code; returns the output.

        The command runs in the test's process, because starting Python a hundred times would dominate the run time.
        """
        with redirected() as printed:
            ended = main.run([str(argument) for argument in arguments])
        assert ended == code, f"{arguments} ended with {ended}\n{printed()}"
        return WAITING.sub("", printed())

    def up(self, *arguments: str) -> str:
        return self.bft("cluster", "up", self.directory, *arguments)

    def status(self) -> dict[str, Any]:
        with redirected() as printed, contextlib.redirect_stderr(io.StringIO()):  # any client of the process logs there
            main.run(["cluster", "status", str(self.directory), "--json"])
        status: dict[str, Any] = json.loads(printed())
        return status

    def replica(self, replica: int) -> Path:
        return self.directory / f"replica-{replica}"

    def pid(self, replica: int) -> int:
        process = launcher.find(self.replica(replica))
        assert process is not None, f"replica {replica} does not run"
        return process.pid


def make(directory: Path, *options: str) -> ProcessCluster:
    """Create a cluster of four without starting it."""
    cluster = ProcessCluster(directory)
    cluster.bft("cluster", "init", directory, "--replicas", "4", "--base-port", str(free_base_port(7)), *options)
    return cluster


def make_lone(directory: Path, service: str = KEY_VALUE) -> ProcessCluster:
    """Create a cluster of one replica, which `bft cluster init` refuses to do, without starting it."""
    create_cluster(directory, MemberPlan(replicas=1, base_port=free_base_port(1)), Terms(service=service))
    return ProcessCluster(directory, 1)


def set_protocol(cluster: ProcessCluster, **parameters: int) -> None:
    """Change the protocol parameters of a cluster that has not run yet."""
    internal = {key: parameters.pop(key) for key in parameters.keys() - PROTOCOL.keys()}
    tables = tomli_w.dumps(
        {"protocol": parameters} | ({"internal": dict(sorted(internal.items()))} if internal else {})
    )
    found_again(cluster.directory, f"{(cluster.directory / 'cluster.toml').read_text()}\n{tables}")


def found_again(directory: Path, edited: str) -> None:
    """Give the cluster and its replicas another cluster.toml, with the id that its founders would have computed."""
    old_id = load_cluster(directory).cluster
    name = old_id.rpartition("-")[0]
    text = edited.replace(old_id, cluster_id(name, edited.replace(old_id, name).encode()))
    for home in (directory, *directory.glob("replica-*")):
        (home / "cluster.toml").write_text(text)


def issue_granted(cluster: ProcessCluster, *names: str) -> None:
    """Issue certificates in a cluster that has not run yet, and add the roles of `default` for them to its policy."""
    rules = []
    for name in names:
        cluster.bft("ca", "issue", cluster.directory, name)
        rules += [("grant", name, role) for role in load_cluster(cluster.directory).policy.roles_of("default")]
    made = load_cluster(cluster.directory)
    found_again(cluster.directory, replace(made, policy=Policy([*made.policy.rules, *rules])).dump())


def make_patient(cluster: ProcessCluster) -> None:
    """Lengthen the timeouts for a test that expects view 0, so that a stalled machine causes no view change."""
    set_protocol(cluster, request_timeout_ms=20_000)


def stop(cluster: ProcessCluster) -> None:
    """Stop every process of the cluster."""
    launcher.stop([*cluster.directory.glob("replica-*")], grace_s=5.0)


@contextlib.contextmanager
def redirected() -> Iterator[Callable[[], str]]:
    """Captures the block's output, which the yielded function returns."""
    buffer = io.BytesIO()
    stream = io.TextIOWrapper(buffer, write_through=True)

    def printed() -> str:
        stream.flush()  # and keeps the wrapper alive: a collected wrapper closes the buffer
        return buffer.getvalue().decode()

    with contextlib.redirect_stdout(stream), contextlib.redirect_stderr(stream):
        yield printed


def kill(cluster: ProcessCluster, replica: int) -> None:
    """`kill -9`; returns when the process is gone."""
    os.kill(cluster.pid(replica), signal.SIGKILL)
    wait_until(lambda: launcher.find(cluster.replica(replica)) is None)


def primary_of(cluster: ProcessCluster) -> int:
    """Ask who leads.  Under load, the first term ends within seconds."""
    return int(cluster.status()["primary"])


def _is_planned(causes: Collection[str]) -> bool:
    """Return whether the replicas' causes for a view change show nothing but the end of a term."""
    is_routine = not any(ViewChangeCause(cause).is_failure for cause in causes)
    return ViewChangeCause.TERM_OVER in causes and is_routine


def causes_of_view_changes(cluster: ProcessCluster) -> list[str]:
    """Return each replica's cause for each view change but the end of the first term, which any load brings about.

    A change without a failure is logged only when the view is entered.
    """
    logs = [(cluster.replica(replica) / launcher.LOG_FILE).read_text() for replica in range(cluster.n)]
    lines = [line for log in logs for line in log.splitlines()]
    changes = [json.loads(line) for line in lines if "view change started" in line or "view entered" in line]
    if _is_planned([each["cause"] for each in changes if each["view"] == 1]):
        changes = [each for each in changes if each["view"] != 1]
    return [cause for _, _, cause in dict.fromkeys((each["replica"], each["view"], each["cause"]) for each in changes)]


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until the condition holds.  The wait has its own limit, because the test's timeout cannot stop a thread."""
    deadline = time.monotonic() + _WAIT_MAX_S
    while True:
        began_s = time.thread_time()
        if condition():
            return
        if time.monotonic() > deadline:
            raise TimeoutError("the condition never held")
        # A costly condition, such as a status, would otherwise take the CPU time that the replicas need to meet it.
        cost_s = time.thread_time() - began_s
        time.sleep(min(0.1 + 10 * cost_s, 1))


@dataclass
class Load:
    """The workers' progress so far."""

    done: dict[bytes, bytes] = field(default_factory=dict)  # acknowledged, and read back
    errors: list[str] = field(default_factory=list)
    wanted: int = 0  # the number of writes that the test is waiting for

    async def grows(self, *, by: int) -> None:
        """Wait until `by` more writes have been acknowledged and read back without an error."""
        self.wanted = len(self.done) + by
        while len(self.done) < self.wanted:
            assert self.errors == []
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def load(client: Client, *, concurrency: int = CONCURRENCY, pause_s: float = 0) -> AsyncIterator[Load]:
    """Run workers that write values and read them back until the block ends.  Any error fails the test.

    With `pause_s`, each worker pauses that long on average after a write, unless the test is waiting in `grows`.  That
    leaves CPU time to starting processes.
    """
    seen = Load()
    stop = asyncio.Event()

    async def call(worker: int) -> None:
        number = 0
        while not stop.is_set():
            key, value = f"{worker}/{number:06}".encode(), f"value {number}".encode()
            number += 1
            try:
                await client.put(key, value)
                entry = await client.get(key)
            except BftError as error:
                seen.errors.append(f"{type(error).__name__}: {error}")
                return
            if entry is None or entry.value != value:
                seen.errors.append(f"{key!r} does not hold what was written")
            seen.done[key] = value
            if pause_s and len(seen.done) >= seen.wanted:
                await asyncio.sleep(random.uniform(0, 2 * pause_s))

    async with asyncio.TaskGroup() as tasks:
        for worker in range(concurrency):
            tasks.create_task(call(worker))
        try:
            yield seen
        finally:
            stop.set()
    assert seen.errors == []


async def read_back(client: Client) -> dict[bytes, bytes]:
    """Everything that the cluster holds."""
    return {key: entry.value async for key, entry in client.scan()}


@contextlib.contextmanager
def serving(folder: Path, *command: str) -> Iterator[None]:
    """Run a server, which prints a line once it listens."""
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout
            assert any(b"serving" in line.lower() for line in process.stdout)
            yield
        finally:
            process.terminate()
