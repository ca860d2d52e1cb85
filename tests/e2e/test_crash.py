"""`kill -9` at random moments under load, and disks that fail: nothing is lost, no vote is contradicted."""

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from bft.client import Client, connect
from bft.common.codec import Limits
from bft.common.config import load_cluster
from bft.consensus.effects import Accepted, AcceptedAgain, CheckpointTaken, Prepared
from bft.errors import ExitCode
from bft.ops.machines import launcher
from bft.protocol.messages import Commit, Prepare, PrePrepare, Statement
from bft.storage import wal_segments as segments
from bft.storage.records import decode_record
from bft.storage.wal_format import PAGE, Identity, read_content
from tests.e2e.recording_replica import FRAMES, contradictions, statements
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, load, read_back, wait_until
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e
RECORDER = "tests.e2e.recording_replica"
ROUNDS = int(os.environ.get("CRASH_ROUNDS", "50"))


@pytest.fixture
def recorded(cluster: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> ProcessCluster:
    """A running cluster in which each replica records the frames from the peers."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    start(cluster, range(cluster.n))
    wait_until(lambda: cluster.status()["progress"])
    return cluster


def start(cluster: ProcessCluster, replicas: Sequence[int]) -> None:
    for replica in replicas:
        launcher.start(cluster.replica(replica), RECORDER)


def kill_at_once(cluster: ProcessCluster, replicas: Sequence[int]) -> None:
    for pid in [cluster.pid(replica) for replica in replicas]:
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not any(launcher.find(cluster.replica(replica)) for replica in replicas))


def limits_of(cluster: ProcessCluster) -> Limits:
    return Limits.of(load_cluster(cluster.directory).parameters)


def said(cluster: ProcessCluster) -> list[Statement]:
    """Return every statement that any replica received from another."""
    limits = limits_of(cluster)
    return [
        statement for replica in range(cluster.n) for statement in statements(cluster.replica(replica) / FRAMES, limits)
    ]


async def crash_again_and_again(cluster: ProcessCluster, rounds: int, seed: int) -> None:
    chance = random.Random(seed)
    kinds = {"one": 1, "f+1": 2, "all": cluster.n}
    took: dict[str, list[float]] = {kind: [] for kind in kinds}
    async with connect(cluster.directory, timeout=100.0) as client, load(client) as work:
        for number in range(rounds):
            kind = list(kinds)[number % len(kinds)]
            victims = chance.sample(range(cluster.n), kinds[kind])
            await work.grows(by=1)
            await asyncio.sleep(chance.uniform(0.0, 1.0))
            await asyncio.to_thread(kill_at_once, cluster, victims)
            acknowledged = dict(work.done)
            await asyncio.sleep(chance.choice((0.0, 0.5)))
            await asyncio.to_thread(start, cluster, victims)
            began = time.monotonic()
            await work.grows(by=len(work.done) - len(acknowledged) + 1)
            took[kind].append(time.monotonic() - began)
            held = await read_back(client)
            assert {key: held.get(key) for key in acknowledged} == acknowledged, f"round {number}: killed {victims}"
    statements_made = said(cluster)
    assert contradictions(statements_made) == []
    assert not any(replica.get("evidence") for replica in cluster.status()["replicas"])
    for kind, seconds in took.items():
        if seconds:
            median = sorted(seconds)[len(seconds) // 2]
            sys.stderr.write(
                f"killed {kind}: {len(seconds)} times, serving after {median:.1f} s, {max(seconds):.1f} at most\n"
            )
    sys.stderr.write(f"{len(work.done)} writes acknowledged, {len(statements_made)} statements received\n")


async def test_random_kills_cause_no_lost_writes_or_contradictory_votes(recorded):
    await crash_again_and_again(recorded, rounds=3, seed=1)


@pytest.mark.slow
@pytest.mark.timeout(120 + 30 * ROUNDS)
async def test_the_cluster_survives_many_rounds_of_random_kills(recorded):
    """`make crash ROUNDS=50`."""
    await crash_again_and_again(recorded, rounds=ROUNDS, seed=random.SystemRandom().randrange(1 << 32))


def test_the_contradiction_check_detects_contradictory_statements() -> None:
    votes = [Commit(view, 7, digest, replica) for view, digest, replica in ((0, b"a", 1), (1, b"b", 1), (0, b"b", 2))]
    assert contradictions(votes) == []
    assert contradictions([*votes, Commit(0, 7, b"b", 1)]) == [(votes[0], Commit(0, 7, b"b", 1))]


# --- a disk that fails


@contextlib.contextmanager
def process_of(command: Sequence[str]) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(command, cwd=ROOT, env=ENVIRONMENT, stderr=subprocess.PIPE, text=True)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def ended(process: subprocess.Popen[str]) -> tuple[int, list[str]]:
    _, said_by_it = process.communicate(timeout=100)
    return process.returncode, [line for line in said_by_it.splitlines() if line.startswith("error: ")]


def statements_of_last_group(data: Path, cluster: ProcessCluster, replica: int) -> list[Statement]:
    """The statements in the last group of records that the replica wrote; none if that group is a seal."""
    identity = Identity(load_cluster(cluster.directory).cluster, replica)
    files = [(path.read_bytes(), path) for _, path in segments.numbered(data, segments.SEGMENT)]
    contents = [(content, path) for whole, path in files if (content := read_content(whole, path, identity)).groups]
    content, path = contents[-1]
    last = [position for position in content.positions if position.offset > content.last]
    found: list[Statement] = []
    for entry in segments.read_entries(path, last):
        match record := decode_record(entry, limits_of(cluster)):
            case Accepted() | AcceptedAgain():
                found += [statement.message for statement in (record.header, record.prepare) if statement is not None]
            case Prepared(_, commit):
                found.append(commit.message)
            case CheckpointTaken(checkpoint):
                found.append(checkpoint.message)
    return [statement for statement in found if statement.replica == replica]


def has_started(cluster: ProcessCluster, replica: int, process: subprocess.Popen[str]) -> bool:
    return process.poll() is not None or cluster.status()["replicas"][replica]["reachable"]


def is_late_vote(statement: Statement, heard: set[Statement]) -> bool:
    """Whether the statement is a PRE-PREPARE or PREPARE that follows its sender's COMMIT, and so needs no sync."""
    if not isinstance(statement, PrePrepare | Prepare):
        return False
    before = (statement.replica, statement.view, statement.seq - 1)
    return any(isinstance(other, Commit) and (other.replica, other.view, other.seq) == before for other in heard)


@pytest.mark.needs("strace")
async def test_a_failed_fsync_stops_the_replica_before_it_sends_dependent_messages(recorded: ProcessCluster) -> None:
    """The last group is in the file, because only the sync failed.  Peers received only its late votes."""
    victim = 0
    replica_dir = recorded.replica(victim)
    unsaid: list[Statement] = []
    heard: set[Statement] = set()
    async with connect(recorded.directory, timeout=100.0) as client, load(client, pause_s=0.25) as work:
        for number in range(60, 70):  # until a group other than a seal fails
            await asyncio.to_thread(kill_at_once, recorded, [victim])
            trace = recorded.directory / "trace"
            inject = ("-e", "trace=fdatasync", "-e", f"inject=fdatasync:error=EIO:when={number}+")
            command = [
                "strace",
                "-f",
                "-D",
                "-o",
                str(trace),
                *inject,
                sys.executable,
                "-m",
                RECORDER,
                str(replica_dir),
            ]
            with process_of(command) as process:
                await asyncio.to_thread(wait_until, partial(has_started, recorded, victim, process))
                async with busy(client):
                    code, lines = await asyncio.to_thread(ended, process)
            assert (code, len(lines)) == (ExitCode.STORAGE, 1)
            assert "Input/output error" in lines[0]
            assert "the replica stops" in lines[0]
            assert "(INJECTED)" in trace.read_text()
            await work.grows(by=50)  # the cluster keeps working
            heard = set(said(recorded))
            last_group = statements_of_last_group(replica_dir / "data", recorded, victim)
            unsaid = [statement for statement in last_group if not is_late_vote(statement, heard)]
            start(recorded, [victim])
            await work.grows(by=50)
            if unsaid:
                break
    assert unsaid
    assert heard.isdisjoint(unsaid)
    await asyncio.to_thread(wait_until, lambda: caught_up(recorded, victim))
    assert contradictions(said(recorded)) == []


@contextlib.asynccontextmanager
async def busy(client: Client) -> AsyncIterator[None]:
    """Run enough concurrent writes that the WAL is hardly ever idle."""

    async def write(number: int) -> None:
        while not done.is_set():
            await client.put(b"busy/%d" % number, b"")

    done = asyncio.Event()
    async with asyncio.TaskGroup() as writers:
        for number in range(40):
            writers.create_task(write(number))
        try:
            yield
        finally:
            done.set()


@pytest.fixture
def small_disk(cluster: ProcessCluster) -> Iterator[Path]:
    """The data directory of replica 3 on a separate file system."""
    data = cluster.replica(3) / "data"
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "none", data], capture_output=True, check=False)
    if mounted.returncode:
        pytest.skip(f"mount is not allowed here: {mounted.stderr.decode().strip()}")
    yield data
    launcher.stop([cluster.replica(3)], grace_s=5.0)
    subprocess.run(["umount", data], check=True)


@pytest.mark.slow
async def test_a_replica_stopped_by_a_full_disk_restarts_once_space_is_freed(
    small_disk: Path, recorded: ProcessCluster
) -> None:
    kill_at_once(recorded, [3])
    async with connect(recorded.directory, timeout=100.0) as client, load(client) as work:
        with process_of([sys.executable, "-m", RECORDER, str(recorded.replica(3))]) as process:
            await asyncio.to_thread(wait_until, lambda: recorded.status()["replicas"][3]["reachable"])
            filler = small_disk / "filler"
            with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
                while True:
                    file.write(bytes(4096))
            stopping = asyncio.ensure_future(asyncio.to_thread(ended, process))
            while not stopping.done():
                await client.put(b"large", bytes(100_000))
            code, lines = await stopping
        assert (code, len(lines)) == (ExitCode.STORAGE, 1)
        assert "No space left on device" in lines[0]
        await work.grows(by=50)  # the cluster keeps working
        filler.unlink()
        start(recorded, [3])
        await work.grows(by=50)
    await asyncio.to_thread(wait_until, lambda: caught_up(recorded, 3))
    assert contradictions(said(recorded)) == []


def caught_up(cluster: ProcessCluster, replica: int) -> bool:
    replicas = cluster.status()["replicas"]
    executed = [each.get("last_executed") for each in replicas]
    return executed[replica] is not None and executed[replica] == max(filter(None, executed))


# --- a damaged disk


def has_sent_a_commit(cluster: ProcessCluster, replica: int) -> bool:
    """Whether a peer has received a COMMIT from the replica, which logs it after its startup group of records."""
    return any(isinstance(statement, Commit) and statement.replica == replica for statement in said(cluster))


@pytest.mark.slow
async def test_a_replica_with_a_damaged_wal_starts_only_after_a_repair(
    recorded: ProcessCluster,
) -> None:
    victim = 2
    replica_dir = recorded.replica(victim)
    async with connect(recorded.directory, timeout=100.0) as client, load(client) as work:
        await work.grows(by=50)
        # The other three may have done all the work, and damage to a log's only group looks like a torn write.
        await asyncio.to_thread(wait_until, lambda: has_sent_a_commit(recorded, victim))
        await asyncio.to_thread(kill_at_once, recorded, [victim])
        segment = replica_dir / "data" / "log-0000000001"
        with segment.open("r+b") as file:
            file.seek(PAGE)
            file.write(b"\xff")
        with process_of([sys.executable, "-m", RECORDER, str(replica_dir)]) as process:
            code, lines = await asyncio.to_thread(ended, process)
        assert (code, len(lines)) == (ExitCode.DATA_DIRECTORY, 1)
        assert f"{segment}: damaged at byte {PAGE}" in lines[0]
        said_by_repair = await asyncio.to_thread(recorded.bft, "replica", "repair", replica_dir)
        assert f"wal: damaged: {segment}" in said_by_repair
        await asyncio.to_thread(start, recorded, [victim])
        await work.grows(by=200)
    await asyncio.to_thread(wait_until, lambda: caught_up(recorded, victim))
    assert contradictions(said(recorded)) == []
