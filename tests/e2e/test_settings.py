"""Real replicas compare their initial settings, change them by approval, and recover when nothing commits."""

import contextlib
import json
import re
from pathlib import Path
from urllib.request import urlopen

import pytest

from bft.errors import ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.e2e.each_member import blocks_of, by_each
from tests.e2e.wrong_services import BY_AGREED_CLOCK, BY_LOCAL_CLOCK, halt
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, set_protocol, stop, wait_until
from tests.helpers.processes.shop import SERVICE, WINDOW, ShopCode, call
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

MEMBERS = ("north", "south", "east", "west")


def shown(cluster: ProcessCluster) -> dict[str, int]:
    settings: dict[str, int] = json.loads(cluster.bft("settings", "show", "--json", "--cluster", cluster.directory))
    return settings


def request_timeouts_ms(cluster: ProcessCluster) -> list[int]:
    """Return the request timeout that each replica reports."""
    directory, found = ClusterDirectory.open(cluster.directory), []
    for replica in range(cluster.n):
        with urlopen(f"http://{directory.admin_address(replica)}/status") as page:
            found.append(json.load(page)["request_timeout_ms"])
    return found


def test_a_replica_with_a_mismatched_option_is_rejected_until_it_is_corrected(cluster: ProcessCluster):
    for file in cluster.directory.rglob("cluster.toml"):
        file.write_text(f"{file.read_text()}\n[service_options]\nhistory_seconds = 1\n")
    file = cluster.replica(3) / "cluster.toml"
    right = file.read_text()
    file.write_text(right.replace("history_seconds = 1", ""))
    for replica in range(4):
        launcher.start(cluster.replica(replica))
    cluster.bft("kv", "put", "key", "value", "--cluster", cluster.directory, "--timeout", "120")
    for named in (
        r"replica 0 reports no connection to replica 3: .*history_seconds is 1 here and not set there",
        r"replica 3 reports no connection to replica 0: .*history_seconds is not set here and 1 there",
    ):
        wait_until(lambda: re.search(named, "\n".join(cluster.status()["findings"])) is not None)  # noqa: B023
    status = cluster.status()
    assert (status["replicas"][3]["last_executed"], status["tolerates"]) == (0, 0)

    file.write_text(right)
    cluster.bft("cluster", "restart", cluster.directory, "--replica", "3", "--together")
    wait_until(lambda: cluster.status()["replicas"][3]["last_executed"] > 0)


@pytest.mark.slow
def test_a_settings_change_survives_downtime_a_restart_and_a_restore(cluster: ProcessCluster, tmp_path: Path):
    set_protocol(cluster, checkpoint_interval=2, window=4, archive_batches_max=2)
    cluster.up()
    assert (shown(cluster)["request_timeout_ms"], shown(cluster)["leases_per_tenant"]) == (2000, 20_000)
    cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
    set_ = ("settings", "set", "--cluster", cluster.directory)
    assert "from 500 to 60000" in cluster.bft(*set_, "request_timeout_ms=1", code=ExitCode.FAILED)
    assert "in force" in cluster.bft(*set_, "request_timeout_ms=9000", "leases_per_tenant=500")
    cluster.bft("backup", cluster.directory, "--fresh", "--out", tmp_path / "backup")
    settings = [shown(cluster) for _ in range(5)][-1]  # more batches than the peers keep for replica 3
    assert (settings["request_timeout_ms"], settings["leases_per_tenant"]) == (9000, 500)
    cluster.up()
    wait_until(lambda: request_timeouts_ms(cluster) == [9000] * 4)
    wait_until(lambda: cluster.status()["tolerates"] == 1)  # only once the state that replica 3 fetched is on its disk
    cluster.bft("cluster", "restart", cluster.directory, "--together")
    assert request_timeouts_ms(cluster) == [9000] * 4

    stop(cluster)
    restored = ProcessCluster(tmp_path / "restored")
    where = ("--cluster", cluster.directory, "--out", restored.directory, "--base-port", str(free_base_port(7)))
    cluster.bft("restore", tmp_path / "backup", *where)
    try:
        restored.up()
        assert (shown(restored), request_timeouts_ms(restored)) == (settings, [9000] * 4)
        assert "request_timeout_ms = 9000" in restored.bft("audit", "--cluster", restored.directory)
    finally:
        stop(restored)


@pytest.mark.slow
def test_a_local_timeout_override_lets_a_stalled_cluster_approve_longer_timeouts(cluster: ProcessCluster):
    set_protocol(cluster, request_timeout_ms=1, view_change_timeout_ms=0, timeout_doublings_max=0)
    for replica in range(4):
        launcher.start(cluster.replica(replica))
    set_ = ("settings", "set", "request_timeout_ms=4000", "view_change_timeout_ms=4000", "--cluster", cluster.directory)
    wait_until(lambda: cluster.status()["reachable"] == 4)
    cluster.bft(*set_, "--timeout", "5", code=ExitCode.UNAVAILABLE)

    files = {file: file.read_text() for file in cluster.directory.glob("replica-*/replica.toml")}
    for file, text in files.items():
        file.write_text(f"{text}timeout_min_ms = 8000\n")
    cluster.bft("cluster", "restart", cluster.directory, "--together")
    cluster.bft(*set_, "--timeout", "120")
    assert "replica 2 reports that it waits at least 8 s" in cluster.bft("doctor", cluster.directory)

    for file, text in files.items():
        file.write_text(text)
    cluster.bft("cluster", "restart", cluster.directory, "--together")
    cluster.bft("kv", "put", "key", "value", "--cluster", cluster.directory)
    assert "timeout_min_ms" not in cluster.bft("doctor", cluster.directory)


@pytest.mark.slow
def test_the_runbook_for_a_halted_service_works_as_written(
    tmp_path: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setitem(ENVIRONMENT, "PYTHONPATH", f"{code.directory}:{ROOT}")
    code.install(refund=BY_LOCAL_CLOCK)
    base = free_base_port(4)
    options = f"--service {SERVICE} --protocol checkpoint_interval={WINDOW // 2} --protocol window={WINDOW}"
    with contextlib.closing(Transcript(ROOT / "docs" / "operating" / "troubleshooting.md", tmp_path)) as page:
        for port, name in enumerate(MEMBERS, base):
            page.run(f"{name}$ bft member init {name} --base-port {port}\n{name}$ cp {name}/{name}.card ../public\n")
        for name in MEMBERS:
            page.run(f"{name}$ bft cluster found {name} ../public/*.card {options}\n{name}$ bft cluster up {name}\n")
        north, south, *_, west = [ProcessCluster(tmp_path / name / name) for name in MEMBERS]
        total = halt(north)
        code.install(refund=BY_AGREED_CLOCK)  # step 2, which the running replicas do not notice
        find, resume = blocks_of(page.sections["A halted service"])
        page.run(find)
        command = resume.removesuffix("waiting: ...\n")
        page.run(
            by_each(resume, ["north", "south"])
            + by_each(command + "the cluster has resumed: checkpoint ... is stable\n", ["east"])
            + by_each(command + "...checkpoint ... is stable\n", ["west"])
        )
        page.run("north$ bft cluster status north\ncluster ... makes progress...\n")
        assert int(call(west, "sell", "item=vase")) == total + 100

        north.bft("settings", "set", "request_timeout_ms=4000", "--cluster", north.directory)
        for member in ("south", "west"):
            assert shown(south)["request_timeout_ms"] == 2000
            page.run(f"{member}$ bft approve --cluster {member}\n...request_timeout_ms = 4000\napprove it? [y/N]: y\n")
        assert shown(south)["request_timeout_ms"] == 4000
