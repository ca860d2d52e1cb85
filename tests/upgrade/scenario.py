"""The life of a cluster that release 0.6.0 founds, and that today's code takes over."""

import json
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.common.config import load_cluster
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.protocol.rules.versions import NEWEST
from tests.helpers.processes.cluster import ProcessCluster, set_protocol, stop
from tests.helpers.processes.old_releases import NEW, OLD_EXECUTION, Release, set_execution
from tests.helpers.services import depot
from tests.upgrade.depot_copy import copy_depot
from tests.upgrade.load import PROGRAMS, Load
from tests.upgrade.mixed_cluster import PATIENT, REPLICAS, MixedCluster, status_at
from tests.upgrade.workloads import TYPED, Workload

_VIEW_CHANGES_MAX: Final = 8


@dataclass(frozen=True)
class Form:
    """How thorough a run is."""

    protocol: dict[str, int]  # the parameters that differ from the defaults
    pause_s: float  # after each of a client's rounds of calls, unless the test is waiting for them
    first_upgraded: list[tuple[int, int]]  # for each round, the two replicas that get today's code first


def run(old: Release, workload: Workload, form: Form, folder: Path) -> None:
    code = folder / "code"
    copy_depot(code)
    old = old.with_service(code)
    new = NEW.with_service(code)
    with ExitStack() as stack:
        cluster = ProcessCluster(folder / "cluster")
        stack.callback(stop, cluster)
        port = str(free_base_port(len(REPLICAS)))
        old.bft("cluster", "init", cluster.directory, "--service", workload.implementation, "--base-port", port)
        set_protocol(cluster, **form.protocol)
        set_execution(cluster.directory, workload.execution)
        old.bft("cluster", "up", cluster.directory, *PATIENT)
        if workload is TYPED:  # under the initial policy, the depot would not let the clients subscribe
            policy = folder / "policy.toml"
            policy.write_text("access_control = false")
            old.bft("policy", "apply", policy, "--cluster", cluster.directory, *PATIENT)

        load = stack.enter_context(closing(Load(workload, folder, form.pause_s)))
        load.start(old, cluster.directory)
        load.start(new, cluster.directory)
        mixed = MixedCluster(cluster, old, load)
        mixed.settle()
        files = OldFiles(old, new, workload, cluster.directory, folder)
        files.make()
        if workload is TYPED:
            _fill_depot(mixed, old)

        for number, pair in enumerate(form.first_upgraded):
            for replica in pair:
                mixed.install(replica, new)
            if workload is TYPED and number == 0:
                _migrate(mixed, old, new, code)
            _work_half_and_half(mixed, load, old, new)
            for replica in mixed.replicas_of(old):
                mixed.install(replica, new)
            mixed.install_everywhere(old)  # the rollback
        mixed.install_everywhere(new)
        assert mixed.status()["execution"]["active"].startswith(f"{workload.execution}.")
        _switch_to_newest_execution(mixed, old, new)

        _finish_load(mixed, load)
        files.assert_archive_continues(mixed.status()["execution"]["active"])
        files.assert_proofs_verify()
    _select_release(code, "first")
    files.assert_backup_restores(f"{workload.execution}.1")


def _select_release(code: Path, module: str) -> None:
    source = Path(depot.__file__).read_text()
    (code / "depot" / "__init__.py").write_text(source.replace("from .first ", f"from .{module} "))


def _fill_depot(mixed: MixedCluster, old: Release) -> None:
    """Store the rows for the migration, which will have to set row 20 aside."""
    options = ("--cluster", mixed.directory, *PATIENT)
    old.bft("call", "stock", "count=300", *options)
    old.bft("call", "accept", "number=20", 'parcel={"owner":"bob","tons":20,"note":"stolen"}', *options)
    old.run(PROGRAMS / "tour.py", mixed.directory)


def _migrate(mixed: MixedCluster, old: Release, new: Release, code: Path) -> None:
    """Both releases of bft migrate to the depot's second release, and execute the tour with and without row 20."""
    options = ("--cluster", mixed.directory, *PATIENT)

    def is_migrating() -> bool:
        return "migrating" in new.bft("query", "inspect", "probe=self.by_tons.count(ctx)", *options)

    mixed.stop(3)  # otherwise the next command would restart all replicas with its own bft
    _select_release(code, "second")
    old.bft("cluster", "upgrade", mixed.directory, "--no-trial", *PATIENT)
    mixed.start(3)
    for replica in (0, 1, 2):
        mixed.install(replica, old if replica in mixed.replicas_of(old) else new)
    mixed.wait_until("the second release is in force", lambda: mixed.status()["execution"]["active"].endswith(".3"))
    mixed.wait_until("the migration has finished", lambda: not is_migrating())

    new.run(PROGRAMS / "tour.py", mixed.directory)
    new.bft("call", "discard", "number=20", *options)
    assert json.loads(new.bft("query", "heaviest", *options)) == [598, 596, 594]
    old.run(PROGRAMS / "tour.py", mixed.directory)
    mixed.settle()


def _work_half_and_half(mixed: MixedCluster, load: Load, old: Release, new: Release) -> None:
    """With two replicas of each release, every quorum includes both releases."""
    since_ns = time.monotonic_ns()
    mixed.wait_until("both SDKs have made a fast read", lambda: load.has_every_sdk_read_fast(since_ns))

    new_primaries: list[Release] = []
    while set(new_primaries) != {old, new}:
        assert len(new_primaries) < _VIEW_CHANGES_MAX, f"only {new_primaries[0].version} ever becomes the primary"
        new_primaries.append(mixed.kill_primary())

    for release in (old, new):
        mixed.transfer_state(to=release)
    for release in (old, new):
        mixed.replace(mixed.replicas_of(release)[0])


def _switch_to_newest_execution(mixed: MixedCluster, old: Release, new: Release) -> None:
    """After the switch, the old release runs a replica only if it knows the newest version too."""
    new.bft("cluster", "upgrade", mixed.directory, *PATIENT)
    assert mixed.settle()["execution"]["active"].startswith(f"{NEWEST}.")

    if NEWEST == OLD_EXECUTION:
        mixed.install(3, old)
        mixed.install(3, new)
        return
    mixed.stop(3)
    error = old.bft_error("replica", "run", mixed.directory / "replica-3", code=ExitCode.OUTDATED)
    assert f"version {NEWEST}." in error
    mixed.start(3)
    mixed.settle()


def _finish_load(mixed: MixedCluster, load: Load) -> None:
    expected = load.expected_events()
    mixed.wait_until("both SDKs have all events", lambda: all(expected <= {*load.events_of(sdk)} for sdk in load.sdks))
    load.finish()
    load.assert_refusals()
    load.assert_events_agree()
    load.assert_linearizable()


class OldFiles:
    """Files that 0.6.0 makes while it runs all replicas, and that today's code has to accept after the upgrade."""

    def __init__(self, old: Release, new: Release, workload: Workload, cluster: Path, folder: Path) -> None:
        self._old = old
        self._new = new
        self._workload = workload
        self._cluster = cluster
        self._of_cluster = ("--cluster", cluster)
        self._call_receipt = folder / "call.receipt"
        self._later_receipt = folder / "later.receipt"
        self._archive = folder / "archive"
        self._backup = folder / "old.backup"
        self._restored = ProcessCluster(folder / "restored")

    def make(self) -> None:
        options = (*self._of_cluster, *PATIENT)
        written = self._old.bft(*self._workload.write, "--receipt", self._call_receipt, "--json", *options)
        seq = str(json.loads(written)["seq"])
        # A receipt that is fetched afterwards has another format, because it is proven by the journal.
        self._old.bft("receipt", "get", "--seq", seq, "--choose", "1", "--out", self._later_receipt, *options)
        self._old.bft("backup", self._cluster, "--fresh", "--out", self._backup)
        self._old.bft("journal", "sync", self._archive, *options)

    def assert_archive_continues(self, version: str) -> None:
        begun = json.loads(self._new.bft("journal", "verify", self._archive, "--json", *self._of_cluster))
        self._new.bft("journal", "sync", self._archive, "--fresh", *self._of_cluster, *PATIENT)
        verified = json.loads(self._new.bft("journal", "verify", self._archive, "--json", *self._of_cluster))
        assert 0 < begun["size"] < verified["size"]
        options: list[str | Path] = ["--json", *self._of_cluster]
        if self._workload is TYPED:
            releases = self._archive.with_name("releases")
            self._new.bft("journal", "releases", self._archive, "--out", releases, *self._of_cluster)
            options += ["--releases", releases]
        replayed = json.loads(self._new.bft("journal", "replay", self._archive, *options))
        assert replayed["equal"]
        assert (replayed["first"], replayed["last"], replayed["version"]) == (1, verified["size"], version)

    def assert_proofs_verify(self) -> None:
        for receipt in (self._call_receipt, self._later_receipt):
            assert self._new.bft("receipt", "verify", receipt, *self._of_cluster).startswith("valid")

    def assert_backup_restores(self, version: str) -> None:
        """The restored cluster has the data, and keeps the backup's version of execution."""
        directory = self._restored.directory
        port = str(free_base_port(len(REPLICAS)))
        self._new.bft("restore", self._backup, "--out", directory, "--base-port", port, *self._of_cluster)
        try:
            self._new.bft("cluster", "up", directory, *PATIENT)
            assert "kept" in self._new.bft(*self._workload.read, "--cluster", directory, *PATIENT)
            statuses = [status_at(replica.admin) for replica in load_cluster(directory).replicas]
            versions = {(status["version"], status["execution"]["active"]) for status in statuses if status}
            assert versions == {(NEW.version, version)}
        finally:
            stop(self._restored)
