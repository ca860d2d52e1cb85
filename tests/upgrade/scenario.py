"""The life of a cluster that release 0.1.0 founds, and that today's code takes over."""

import json
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.config import load_cluster
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.e2e.harness import Cluster, set_protocol, stop
from tests.upgrade.load import Load
from tests.upgrade.mixed_cluster import PATIENT, REPLICAS, MixedCluster, status_at
from tests.upgrade.releases import NEW, Release
from tests.upgrade.workloads import STORE, Workload

_VIEW_CHANGES_MAX: Final = 8


@dataclass(frozen=True)
class Form:
    """How thorough a run is."""

    protocol: dict[str, int]  # the parameters that differ from the defaults
    pause_s: float  # after each of a client's rounds of calls
    first_upgraded: list[tuple[int, int]]  # for each round, the two replicas that get today's code first


def run(old: Release, workload: Workload, form: Form, folder: Path) -> None:
    with ExitStack() as stack:
        cluster = Cluster(folder / "cluster")
        stack.callback(stop, cluster)
        port = str(free_base_port(len(REPLICAS)))
        old.bft("cluster", "init", cluster.directory, "--service", workload.implementation, "--base-port", port)
        set_protocol(cluster, **form.protocol)
        old.bft("cluster", "up", cluster.directory, *PATIENT)

        load = stack.enter_context(closing(Load(workload, folder, form.pause_s)))
        load.start(old, cluster.directory)
        load.start(NEW, cluster.directory)
        mixed = MixedCluster(cluster, old, load)
        mixed.settle()
        files = OldFiles(old, workload, cluster.directory, folder)
        files.make()
        if workload is STORE:  # with a typed service, the command would approve the code
            _assert_the_restart_is_missed(cluster.directory)

        for pair in form.first_upgraded:
            for replica in pair:
                mixed.install(replica, NEW)
            _work_half_and_half(mixed, load, old)
            for replica in mixed.replicas_of(old):
                mixed.install(replica, NEW)
            mixed.install_everywhere(old)  # the rollback
        mixed.install_everywhere(NEW)
        load.assert_refusals_of_version_1()

        _switch_to_version_2(mixed, load, old)
        _finish_load(mixed, load)
        files.assert_archive_continues()
        files.assert_proofs_verify()
    files.assert_backup_restores()


def _assert_the_restart_is_missed(cluster: Path) -> None:
    """Today's commands notice that the replicas still run the old release."""
    error = NEW.bft_error("cluster", "upgrade", cluster, code=ExitCode.UNAVAILABLE)
    assert "newer than the one running at replica 0, 1, 2, 3" in error


def _work_half_and_half(mixed: MixedCluster, load: Load, old: Release) -> None:
    """With two replicas of each release, every quorum includes both releases."""
    since_ns = time.monotonic_ns()
    mixed.wait_until("both SDKs have made a fast read", lambda: load.has_every_sdk_read_fast(since_ns))

    new_primaries: list[Release] = []
    while set(new_primaries) != {old, NEW}:
        assert len(new_primaries) < _VIEW_CHANGES_MAX, f"only {new_primaries[0].version} ever becomes the primary"
        new_primaries.append(mixed.kill_primary())

    for release in (old, NEW):
        mixed.transfer_state(to=release)
    for release in (old, NEW):
        mixed.replace(mixed.replicas_of(release)[0])


def _switch_to_version_2(mixed: MixedCluster, load: Load, old: Release) -> None:
    assert mixed.status()["execution"]["active"] == "1.1"
    NEW.bft("cluster", "upgrade", mixed.directory, *PATIENT)
    upgraded_ns = time.monotonic_ns()
    assert mixed.settle()["execution"]["active"] == "2.1"

    mixed.stop(3)
    error = old.bft_error("replica", "run", mixed.directory / "replica-3", code=ExitCode.OUTDATED)
    assert "the cluster executes by version 2.1, this replica knows 1.1" in error
    mixed.start(3)
    mixed.settle()
    load.assert_refusals_of_version_2(upgraded_ns)


def _finish_load(mixed: MixedCluster, load: Load) -> None:
    expected = load.expected_events()
    mixed.wait_until("both SDKs have all events", lambda: all(expected <= {*load.events_of(sdk)} for sdk in load.sdks))
    load.finish()
    load.assert_events_agree()
    load.assert_linearizable()


class OldFiles:
    """Files that 0.1.0 makes while it runs all replicas, and that today's code has to accept after the upgrade."""

    def __init__(self, old: Release, workload: Workload, cluster: Path, folder: Path) -> None:
        self._old = old
        self._workload = workload
        self._cluster = cluster
        self._of_cluster = ("--cluster", cluster)
        self._call_receipt = folder / "call.receipt"
        self._later_receipt = folder / "later.receipt"
        self._archive = folder / "archive"
        self._backup = folder / "old.backup"
        self._restored = Cluster(folder / "restored")

    def make(self) -> None:
        options = (*self._of_cluster, *PATIENT)
        written = self._old.bft(*self._workload.write, "--receipt", self._call_receipt, "--json", *options)
        seq = str(json.loads(written)["seq"])
        # A receipt that is fetched afterwards has another format, because it is proven by the journal.
        self._old.bft("receipt", "get", "--seq", seq, "--choose", "1", "--out", self._later_receipt, *options)
        self._old.bft("backup", self._cluster, "--fresh", "--out", self._backup)
        self._old.bft("journal", "sync", self._archive, *options)

    def assert_archive_continues(self) -> None:
        begun = json.loads(NEW.bft("journal", "verify", self._archive, "--json", *self._of_cluster))
        NEW.bft("journal", "sync", self._archive, "--fresh", *self._of_cluster, *PATIENT)
        verified = json.loads(NEW.bft("journal", "verify", self._archive, "--json", *self._of_cluster))
        assert 0 < begun["size"] < verified["size"]
        replayed = json.loads(NEW.bft("journal", "replay", self._archive, "--json", *self._of_cluster))
        assert replayed["equal"]
        assert (replayed["first"], replayed["last"], replayed["version"]) == (1, verified["size"], "2.1")

    def assert_proofs_verify(self) -> None:
        for receipt in (self._call_receipt, self._later_receipt):
            assert NEW.bft("receipt", "verify", receipt, *self._of_cluster).startswith("valid")

    def assert_backup_restores(self) -> None:
        """The restored cluster has the data, and keeps the backup's version of execution."""
        directory = self._restored.directory
        port = str(free_base_port(len(REPLICAS)))
        NEW.bft("restore", self._backup, "--out", directory, "--base-port", port, *self._of_cluster)
        try:
            NEW.bft("cluster", "up", directory, *PATIENT)
            assert "kept" in NEW.bft(*self._workload.read, "--cluster", directory, *PATIENT)
            statuses = [status_at(replica.admin) for replica in load_cluster(directory).replicas]
            versions = {(status["version"], status["execution"]["active"]) for status in statuses if status}
            assert versions == {(NEW.version, "1.1")}
        finally:
            stop(self._restored)
