"""A cluster of four under load, whose replicas run either of two releases.

Each step ends only when every client has made all its kinds of calls, and all running replicas have agreed on a
checkpoint after those calls.  So a difference between the releases shows in the step that exposes it.
"""

import http.client
import json
import sys
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

from bft.common.config import Address, load_cluster
from bft.ops.directory import ClusterDirectory
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ProcessCluster, kill
from tests.helpers.processes.old_releases import Release
from tests.upgrade.load import Load

Status = dict[str, Any]

REPLICAS: Final = range(4)
PATIENT: Final = ("--timeout", "120")  # for commands, on a busy machine
_WAIT_MAX_S: Final = 120
_POLL_S: Final = 0.4


def status_at(address: Address) -> Status | None:
    """The status that a replica reports at its admin address; None if it does not answer."""
    try:
        with closing(http.client.HTTPConnection(str(address), timeout=30)) as connection:
            connection.request("GET", "/status")
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
    except OSError, http.client.HTTPException:
        return None


class MixedCluster:
    """Each replica is handled with the `bft` command of its own release, as on a machine of its own."""

    def __init__(self, cluster: ProcessCluster, founder: Release, load: Load) -> None:
        self.directory: Final = cluster.directory
        self._cluster = cluster
        self._config = load_cluster(cluster.directory)
        self._load = load
        self._releases = dict.fromkeys(REPLICAS, founder)
        self._running = set(REPLICAS)

    def replicas_of(self, release: Release) -> list[int]:
        return [replica for replica in REPLICAS if self._releases[replica] == release]

    # --- steps

    def install(self, replica: int, release: Release) -> None:
        """Restart the replica with another release, as the manual says."""
        self._announce(f"replica {replica} changes to {release.version}")
        release.bft("cluster", "restart", self.directory, "--replica", str(replica), *PATIENT)
        self._releases[replica] = release
        self.settle()

    def install_everywhere(self, release: Release) -> None:
        """Restart all replicas with another release, one after the other."""
        self._announce(f"all replicas change to {release.version}")
        release.bft("cluster", "restart", self.directory, *PATIENT)
        self._releases = dict.fromkeys(REPLICAS, release)
        self.settle()

    def kill_primary(self) -> Release:
        """Force a view change, and return the release of the primary that the other replicas then work with."""
        primary = self.status()["primary"]
        self._announce(f"primary {primary} of {self._releases[primary].version} is killed")
        self._running.remove(primary)
        kill(self._cluster, primary)
        successor = self.settle()["primary"]
        self.start(primary)
        self.settle()
        return self._releases[successor]

    def transfer_state(self, *, to: Release) -> None:
        """Make a replica of that release fetch the state while only replicas of the other release are running."""
        lagging, sibling = self.replicas_of(to)
        self._announce(f"replica {lagging} of {to.version} fetches the state from the other release")
        self.stop(lagging)
        status = self.status()
        parameters = self._config.parameters
        # Beyond this checkpoint no peer has the batches that the replica missed.
        wanted = status["last_executed"] + parameters.archive_batches_max + parameters.window
        self.wait_until("the peers have dropped the missed batches", lambda: self._is_stable(beyond=wanted))

        self.stop(sibling)  # clients now wait until the lagging replica has the state
        log = self._cluster.replica(lagging) / launcher.LOG_FILE
        log_offset = log.stat().st_size
        self.start(lagging)
        self.settle()
        assert b'"state received"' in log.read_bytes()[log_offset:]
        self.start(sibling)
        self.settle()

    def replace(self, replica: int) -> None:
        """Change the members: a new replica of the same release, with new keys and ports, takes this one's place."""
        release = self._releases[replica]
        self._announce(f"replica {replica} of {release.version} is replaced")
        epoch = self.status()["epoch"]
        port = str(free_base_port(1))
        release.bft("cluster", "reconfigure", self.directory, "--replace", str(replica), "--base-port", port)
        self._config = ClusterDirectory.open(self.directory).config
        assert self.settle()["epoch"] == epoch + 1

    def stop(self, replica: int) -> None:
        self._running.remove(replica)
        launcher.stop([self._cluster.replica(replica)], grace_s=20)

    def start(self, replica: int) -> None:
        self._releases[replica].bft("cluster", "up", self.directory, "--replica", str(replica), *PATIENT)
        self._running.add(replica)

    # --- waiting

    def settle(self) -> Status:
        """Wait until the clients have worked and the running replicas agree on the outcome; return one's status."""
        since_ns = time.monotonic_ns()
        self.wait_until("every client has worked", lambda: self._load.has_every_client_worked(since_ns))
        executed = max(status["last_executed"] for status in self._await_common_view())
        self.wait_until("a later checkpoint is stable everywhere", lambda: self._is_stable(beyond=executed))
        return self.status()

    def status(self) -> Status:
        """The status of a running replica, once all of them vote in one view."""
        return self._await_common_view()[0]

    def wait_until(self, description: str, condition: Callable[[], bool]) -> None:
        """Wait for the condition, but fail as soon as a call fails or a replica reports a fault."""
        deadline = time.monotonic() + _WAIT_MAX_S
        while not condition():
            self._load.assert_running()
            self._load.hurry()
            statuses = self._statuses()
            assert time.monotonic() < deadline, f"waited in vain until {description}: {_summary(statuses)}"
            time.sleep(_POLL_S)

    def _await_common_view(self) -> list[Status]:
        statuses: list[Status] = []

        def is_common() -> bool:
            statuses[:] = self._statuses()
            voting = [status for status in statuses if status["active"] and not status["recovery_state"]]
            views = {(status["epoch"], status["view"]) for status in voting}
            return len(voting) == len(self._running) and len(views) == 1

        self.wait_until("all running replicas vote in one view", is_common)
        return statuses

    def _is_stable(self, *, beyond: int) -> bool:
        """Whether every running replica has executed up to a stable checkpoint after that batch."""
        reached = [min(each["stable_checkpoint"]["seq"], each["last_executed"]) for each in self._statuses()]
        return len(reached) == len(self._running) and min(reached) > beyond

    def _statuses(self) -> list[Status]:
        """The statuses of the running replicas that answer, none of which may report a fault."""
        statuses = []
        for replica in sorted(self._running):
            name = f"replica {replica} of {self._releases[replica].version}"
            directory = self._cluster.replica(replica)
            assert launcher.find(directory), f"{name} has stopped: {launcher.tail(directory / launcher.LOG_FILE, 3)}"
            if status := status_at(self._config.replicas[replica].admin):
                assert status["version"] == self._releases[replica].version
                # A replica repairs a wrong state from its peers, so clients alone would not notice a divergence.
                for fault in ("divergences", "invalid_frames", "evidence"):
                    assert not status[fault], f"{name} reports {fault}: {status[fault]}"
                statuses.append(status)
        return statuses

    def _announce(self, step: str) -> None:
        """Pytest shows these lines if the test fails."""
        sys.stderr.write(f"{time.strftime('%T')} {step}\n")


def _summary(statuses: list[Status]) -> list[Status]:
    fields = ("id", "version", "epoch", "view", "active", "last_executed", "stable_checkpoint", "closed_connections")
    return [{field: status[field] for field in fields} for status in statuses]
