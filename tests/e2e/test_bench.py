"""`bft bench` on real processes: its figures and verdict are correct, and it leaves nothing behind."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bft.cli import main
from bft.client import connect
from bft.errors import ConfigurationError, EnvironmentFailure, ExitCode
from bft.ops.machines import launcher
from bft_bench.suites import suite
from bft_bench.suites.interfaces.callers import Blocking
from bft_bench.suites.scale import ROWS
from bft_bench.systems.pbft import PbftSystem
from bft_bench.systems.processes import ReplicaProcesses
from tests.e2e.loopback_hosts import LoopbackHosts, loopback_hosts
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, kill, redirected, wait_until
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e
LIGHT = ("--warmup", "0", "--clients", "1", "--concurrency", "4", "--keys", "50")
SHORT = (*LIGHT, "--duration", "1")


@pytest.fixture(autouse=True)
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory for the temporary files of a test's runs."""
    directory = tmp_path / "tmp"
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setitem(ENVIRONMENT, "TMPDIR", str(directory))
    return directory


def run(out: Path, *arguments: str, code: int = ExitCode.OK) -> dict[str, Any]:
    """Returns the result of a run in the test's process, which must end with the given exit code."""
    with redirected() as printed:
        ended = main.run(["bench", "run", "--out", str(out), *arguments])
    assert ended == code, printed()
    document: dict[str, Any] = json.loads((out / "result.json").read_text())
    return document


def replica_of(fault: dict[str, Any]) -> int:
    return int(fault["name"].removeprefix("replica ").partition(":")[0])


def run_tool(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = (sys.executable, ROOT / "bench" / "tools.py", *arguments)
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False)


def start(out: Path, *arguments: str) -> subprocess.Popen[str]:
    """A run in a separate process."""
    return subprocess.Popen(
        [sys.executable, "-m", "bft.cli.main", "bench", "run", "--out", str(out), *arguments],
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def assert_nothing_is_left(scratch: Path) -> None:
    """Assert that no file or process is left.  After a kill, allow a short delay."""

    def processes() -> list[str]:
        found = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout.splitlines()
        return [line for line in found if str(scratch) in line]

    wait_until(lambda: processes() == [] and list(scratch.iterdir()) == [])


def test_a_run_with_an_equivocating_primary_is_measured_and_found_safe(tmp_path, scratch):
    faulty = ("--behaviour", "0=equivocate@0.5s", "--network", "ms=1")
    document = run(tmp_path / "out", *LIGHT, "--duration", "4", "--reads", "0.5", *faulty)
    figures = document["figures"]
    assert document["safe"]
    (liar,) = figures["faults"]
    assert liar["was_primary"]
    assert ["equivocation"] in [change["causes"] for change in figures["view_changes"]]
    assert liar["messages"].keys() >= {"proposals", "replies"}
    assert f"proven faulty: {replica_of(liar)}" in [check["found"] for check in document["checks"]]
    assert sum(line["operations"] for line in figures["timeline"]) == figures["operations"] > 0
    assert (tmp_path / "out" / "run.png").read_bytes().startswith(b"\x89PNG")
    assert_nothing_is_left(scratch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replicas", "faults"),
    [(4, ["0=equivocate_split"]), (7, ["0=equivocate_split", "3=lying_replies"])],
)
def test_the_faults_count_from_the_replica_that_leads_by_then(tmp_path, monkeypatch, replicas, faults):
    start_replicas = PbftSystem._start

    async def start_in_a_later_view(system: PbftSystem) -> None:
        await start_replicas(system)
        processes = ReplicaProcesses(system.directory)
        async with connect(system.directory) as client:
            await processes.send_signal(0, signal.SIGSTOP)
            await client.get(b"key", ordered=True)
            await processes.send_signal(0, signal.SIGCONT)

    monkeypatch.setattr(PbftSystem, "_start", start_in_a_later_view)
    load = (*LIGHT, "--replicas", str(replicas), "--duration", "3")
    figures = run(tmp_path / "out", *load, *(f"--behaviour={fault}" for fault in faults))["figures"]
    leader, *others = figures["faults"]
    assert leader["was_primary"]
    assert replica_of(leader) != 0
    assert leader["convicted_after_s"] is not None
    assert [list(fault["messages"]) for fault in others] == [["replies"]] * len(others)


@pytest.mark.slow
def test_a_crashed_replica_is_restarted_before_the_safety_check(tmp_path):
    document = run(tmp_path / "out", *LIGHT, "--duration", "2", "--behaviour", "2=crash@0.2s..0.4s")
    (fault,) = document["figures"]["faults"]
    assert 0.2 <= fault["begin_s"] < fault["end_s"]
    assert f"replica {replica_of(fault)}" in document["checks"][1]["found"]


@pytest.mark.slow
@pytest.mark.parametrize("system", ["pbft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))])
def test_write_latency_includes_four_link_delays_and_one_sync_delay(tmp_path, scratch, system):
    link_ms, sync_ms = 30, 40
    slowed = ("--network", f"ms={link_ms}", "--disk", f"ms={sync_ms}")
    document = run(tmp_path / "out", *SHORT, "--system", system, *slowed)
    assert document["figures"]["latency_ms"]["p50"] >= 4 * link_ms + sync_ms
    assert_nothing_is_left(scratch)


@pytest.mark.slow
@pytest.mark.parametrize("system", ["pbft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))])
def test_read_latency_includes_the_delay_of_the_client_link(tmp_path, system):
    document = run(tmp_path / "out", *SHORT, "--system", system, "--network", "ms=30", "--reads", "1")
    assert document["figures"]["latency_ms"]["p50"] >= (2 if system == "pbft" else 4) * 30


@pytest.mark.slow
def test_a_run_of_several_tenants_with_a_full_history_is_found_safe(tmp_path):
    load = ("--clients", "3", "--identities", "3", "--concurrency", "32", "--bundle", "1", "--full-history", "1")
    figures = run(tmp_path / "out", "--warmup", "0", "--duration", "1", "--keys", "50", *load)["figures"]
    assert 0 < figures["busiest_cpu_us_per_operation"] < figures["cpu_us_per_operation"]


@pytest.mark.slow
async def test_two_concurrent_benchmarks_pass_their_checks_and_leave_no_keys_behind(tmp_path, running: ProcessCluster):
    outs = [tmp_path / "a", tmp_path / "b"]
    for process in [start(out, "--cluster", str(running.directory), *SHORT) for out in outs]:
        _, err = process.communicate()
        assert process.returncode == ExitCode.OK, err
    for out in outs:
        assert json.loads((out / "result.json").read_text())["figures"]["operations"] > 0
    async with connect(running.directory) as client:
        assert (await client.range()).items == ()


STORE = """
import asyncio
from contextlib import asynccontextmanager
from bft_bench.systems import System

class Files(System):
    @asynccontextmanager
    async def running(self):
        yield

    @asynccontextmanager
    async def session(self, client):
        yield self

    async def put(self, key, value):
        new = self.directory / f"{key.hex()}.{value.hex()}"
        new.write_bytes(value)
        new.rename(self.directory / key.hex())

    async def get(self, key):
        found = self.directory / key.hex()
        return found.read_bytes() if found.exists() else None
"""


@pytest.mark.slow
def test_a_custom_store_can_be_benchmarked_and_checked(tmp_path, monkeypatch):
    (tmp_path / "files_store.py").write_text(STORE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    document = run(tmp_path / "out", *SHORT, "--system", "files_store:Files", "--reads", "0.5")
    assert document["figures"]["operations"] > 0
    assert [check["holds"] for check in document["checks"]] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGINT])
def test_a_terminated_run_leaves_no_files_or_processes(tmp_path, scratch, how):
    process = start(tmp_path / "out", *LIGHT, "--duration", "60", "--network", "ms=1", "--disk", "ms=1")
    assert process.stderr is not None
    while "measured" not in (line := process.stderr.readline()):
        assert line, "it ended by itself"
    process.send_signal(how)
    process.communicate()
    assert process.returncode in (130, -how)
    assert_nothing_is_left(scratch)


def test_a_comparison_rejects_invalid_options_before_it_creates_anything(tmp_path):
    done = run_tool("compare", ROOT, ROOT, "--out", tmp_path / "out", "--clients", "0")
    (line,) = done.stderr.splitlines()
    assert done.returncode == ExitCode.USAGE
    assert "--clients" in line
    assert "see bft bench run --help" in line
    assert not (tmp_path / "out").exists()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_comparing_a_build_with_itself_measures_both_sides_in_every_round(tmp_path, scratch):
    done = run_tool("compare", ROOT, ROOT, "--out", tmp_path / "out", "--rounds", "6", "--json", *SHORT)
    assert done.returncode == ExitCode.OK, done.stderr
    document = json.loads(done.stdout)
    assert len(document["turns"]) == 6
    assert all(side["operations_per_s"] > 0 for pairs in document["turns"] for pair in pairs for side in pair)
    assert document["ratios"]["memory after start"]["b_to_a"] == pytest.approx(1, abs=0.1)
    assert_nothing_is_left(scratch)


def test_a_comparison_worker_without_a_pipe_fails_instead_of_waiting():
    command = [sys.executable, "-m", "bft_bench.turns"]
    done = subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    assert done.returncode == ConfigurationError.exit_code
    assert b"from a pipe" in done.stderr


@pytest.mark.slow
def test_the_scale_benchmark_covers_a_restart_a_disk_loss_and_a_backup(tmp_path: Path, scratch: Path) -> None:
    with redirected() as printed:
        ended = main.run(["bench", "scale", "--keys", "2000", "--duration", "1", "--out", str(tmp_path / "out")])
    assert ended == ExitCode.OK, printed()
    figures = json.loads((tmp_path / "out" / "scale.json").read_text())["figures"]["pbft"]
    assert all(figures[name] > 0 for name in ROWS if name != "leader_changes")
    assert_nothing_is_left(scratch)


@pytest.mark.slow
def test_the_gateway_is_measured_and_its_revisions_are_checked(tmp_path: Path) -> None:
    assert run(tmp_path / "out", *SHORT, "--system", "gateway", "--reads", "0.5")["safe"]


def test_a_typed_service_is_measured_at_an_offered_rate_with_its_history_unchecked(tmp_path):
    typed = ("--service", "bft_bench.invoices:Invoices", "--workload", "bft_bench.workloads:invoices")
    document = run(tmp_path / "out", *SHORT, *typed, "--rate", "50", "--reads", "0.5", "--protocol", "window=640")
    assert document["figures"]["outcomes"].keys() == {"ok"}
    assert [check["verdict"] for check in document["checks"]] == ["unchecked", "safe", "unchecked", "safe", "safe"]
    assert document["options"]["protocol"]["window"] == 640


def test_a_fault_that_never_acts_fails_the_run(tmp_path):
    document = run(tmp_path / "out", *SHORT, "--behaviour", "3=equivocate_split", code=ExitCode.FAILED)
    assert document["figures"]["faults"][0]["acted"] is False


@pytest.mark.slow
def test_a_remote_clusters_settings_view_change_and_cpu_time_are_reported(tmp_path, running: ProcessCluster):
    remote = shutil.copytree(running.directory, tmp_path / "remote", ignore=shutil.ignore_patterns("replica-*"))
    process = start(tmp_path / "out", "--cluster", str(remote), *LIGHT, "--duration", "10")
    primary = running.status()["primary"]
    wait_until(lambda: running.status()["replicas"][primary]["last_executed"] > 30)
    kill(running, primary)
    _, err = process.communicate()
    assert process.returncode == ExitCode.OK, err
    document = json.loads((tmp_path / "out" / "result.json").read_text())
    assert (document["options"]["replicas"], document["options"]["durability"]) == (4, "fsync")
    assert document["figures"]["view_changes"]
    assert sum(bool(replica["cores"]) for replica in document["figures"]["replicas"]) == 3


@pytest.mark.parametrize(
    ("workload", "says"), [("bft_bench.workloads:invoices", "does not fit"), ("mine:call", "mine.py, line 3")]
)
@one_replica
def test_an_unfit_workload_fails_before_the_measurement(tmp_path, monkeypatch, running: ProcessCluster, workload, says):
    (tmp_path / "mine.py").write_text("async def call(caller):\n    print('hello')\n    await caller.put('key')\n")
    monkeypatch.chdir(tmp_path)
    process = start(tmp_path / "out", "--cluster", str(running.directory), "--workload", workload, *SHORT)
    (line,) = process.communicate()[1].splitlines()
    assert process.returncode == ExitCode.CONFIGURATION
    assert says in line


@pytest.mark.slow
@pytest.mark.needs("etcd", "etcdctl")
async def test_the_suite_measures_a_group_and_a_command_on_both_systems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suite, "GROUPS", [suite.GROUPS[3][:2]])
    monkeypatch.setattr("bft_bench.suites.scale.SYSTEMS", ())
    document = await suite.measure(suite.SuiteOptions(("pbft", "etcd"), turns=1, keys=0), tmp_path, lambda _: None)
    assert len(document.cases) == 3
    assert all(
        case.figures[system][name] for case in document.cases for system in ("pbft", "etcd") for name in case.rows
    )


@pytest.mark.slow
@pytest.mark.needs("etcd")
@pytest.mark.parametrize("system", ["pbft", "etcd"])
@pytest.mark.parametrize("fault", ["0=crash@0.5s..1s", "0=freeze@0.5s..1s"])
def test_the_leader_of_either_system_can_be_taken_down_and_brought_back(
    tmp_path: Path, system: str, fault: str
) -> None:
    document = run(tmp_path / "out", "--system", system, "--rate", "50", "--duration", "2", "--behaviour", fault)
    assert document["verdict"] != "violated"
    assert document["figures"]["faults"][0]["end_s"] is not None


@pytest.mark.slow
@pytest.mark.parametrize("system", ["pbft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))])
def test_the_keys_are_read_back_from_the_others_if_the_leader_stays_down(tmp_path: Path, system: str) -> None:
    load = ("--rate", "50", "--duration", "4")
    document = run(tmp_path / "out", "--system", system, *load, "--behaviour", "primary=crash@0.5s")
    assert "could not be read back" not in json.dumps(document["checks"])


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LoopbackHosts]:
    with loopback_hosts(tmp_path / "hosts") as hosts:
        monkeypatch.setitem(ENVIRONMENT, "PATH", hosts.path)
        yield hosts


@pytest.mark.slow
def test_a_sweep_on_hosts_installs_a_custom_service_once_and_recovers_from_outages(tmp_path, monkeypatch, hosts):
    shutil.copy(ROOT / "docs/examples/counter.py", tmp_path)
    workload = "from counter import Counter\nasync def add(caller): await caller.service(Counter).add('n', 1)\n"
    (tmp_path / "mine.py").write_text(workload)
    monkeypatch.chdir(tmp_path)
    own = ("--service", "counter:Counter", "--workload", "mine:add", "--disk", "ms=1")
    outages = "behaviour=2=crash@0.2s..0.4s,2=freeze@0.2s..0.4s"
    process = start(tmp_path / "out", "--hosts", "a,a,a,a", *SHORT, *own, "--vary", outages)
    _, err = process.communicate()
    assert process.returncode == ExitCode.OK, err
    assert err.count("installing") == 1
    for point in (1, 2):
        same_state = json.loads((tmp_path / f"out/point-{point}/run-1/result.json").read_text())["checks"][1]
        assert same_state["holds"]
        assert "replica 2" in same_state["found"]
    wait_until(lambda: not hosts.leftovers())  # the command waits only briefly for a busy host


@pytest.mark.slow
@pytest.mark.parametrize(("how", "code"), [("SIGINT", 130), ("SIGKILL", -9), ("lost", EnvironmentFailure.exit_code)])
def test_a_terminated_run_leaves_no_frozen_replica_on_its_hosts(tmp_path, scratch, hosts, how, code):
    process = start(tmp_path / "out", "--hosts", "a,a,a,a", *LIGHT, "--duration", "600", "--behaviour", "3=freeze@0s")

    def is_frozen() -> bool:
        assert process.poll() is None, process.communicate()
        replicas = map(launcher.find, hosts.scratch.glob("*/bft-bench-*/replica-3"))
        return any(replica and launcher.is_stopped(replica) for replica in replicas)

    try:
        wait_until(is_frozen)
        assert [key.name for key in hosts.scratch.rglob("*.key")] == ["replica.key"] * 4
        if how == "lost":
            os.kill(next(pid for pid, line in hosts.processes().items() if "BatchMode" in line), signal.SIGKILL)
        else:
            process.send_signal(signal.Signals[how])
        _, err = process.communicate()
    finally:
        process.kill()
    assert process.returncode == code, err
    assert "Traceback" not in err
    wait_until(lambda: hosts.leftovers() == [])
    assert_nothing_is_left(scratch)


def interfaces(out: Path, *features: str) -> tuple[int, str]:
    chosen = [f"--feature={feature}" for feature in features]
    with redirected() as printed:
        ended = main.run(["bench", "interfaces", "--items", "2", "--out", str(out), *chosen])
    return ended, printed()


@pytest.mark.slow
def test_a_feature_is_timed_through_each_interface_at_three_sizes(tmp_path: Path, scratch: Path) -> None:
    ended, table = interfaces(tmp_path / "out", "scan", "call")
    assert ended == ExitCode.OK
    assert "| scan | etcd JSON | 20 |" in table
    rows = json.loads((tmp_path / "out" / "interfaces.json").read_text())["rows"]
    scans = {row["interface"]: row["costs"] for row in rows if row["feature"] == "scan"}
    assert list(scans) == ["asyncio", "blocking", "shell", "etcd gRPC", "etcd JSON"]
    assert all([cost["items"] for cost in costs] == [1, 2, 20] for costs in scans.values())
    assert scans["etcd gRPC"][-1]["gateway_us"] > scans["asyncio"][-1]["gateway_us"]
    assert [row["interface"] for row in rows if row["feature"] == "call"] == ["asyncio", "blocking", "shell", "HTTP"]
    assert not list(scratch.iterdir())


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_interface_gives_the_right_answer_for_every_feature(tmp_path: Path) -> None:
    assert interfaces(tmp_path / "out")[0] == ExitCode.OK


def test_a_partial_answer_of_an_interface_fails_the_run(
    tmp_path: Path, scratch: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Blocking, "scan", lambda _, work: work.pairs[1:])
    ended, printed = interfaces(tmp_path / "out", "scan")
    assert ended == ExitCode.VERIFICATION
    assert "the answer of scan through blocking was wrong or partial" in printed
    assert "| scan" not in printed
    assert not list(scratch.iterdir())
