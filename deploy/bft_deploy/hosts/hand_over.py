"""The hand-over of new replicas' keys to their hosts: steps 2 and 3 of the move that `plan` describes."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from shlex import quote
from typing import Final

from bft.common.config.replica import FIRST_START
from bft.errors import EnvironmentFailure, NoQuorum
from bft.ops.directory import ClusterDirectory
from bft.ops.governance.first_start import Timing
from bft.ops.machines import ssh
from bft.ops.machines.hosts import SUDO, add_directories
from bft.ops.progress import Report
from bft.ops.running.units import Units
from bft.ops.status.observation import Observation, observe
from bft.storage.files import sync_directory
from bft.storage.first_start import Marker
from bft_deploy.hosts import plan, survey
from bft_deploy.hosts.failures import Failures
from bft_deploy.hosts.plan import Placed, Step
from bft_deploy.hosts.survey import ARRIVING_KEY, KEY


class HandOver:
    """Makes the copy on a host the only one.  `scratch` must be inside the member's directory.

    With `is_new`, the operator vouches that the replicas have never run.
    """

    def __init__(
        self, cluster: ClusterDirectory, scratch: Path, failures: Failures, report: Report, *, is_new: bool
    ) -> None:
        self._is_new: Final = is_new
        self._cluster: Final = cluster
        self._scratch: Final = scratch
        self._failures: Final = failures
        self._report: Final = report

    def run(self, by_host: Mapping[str, Sequence[Placed]], *, timeout_s: float) -> None:
        """Delete the local directories that have arrived, and only then give the keys their real names."""
        arrived: list[Placed] = []
        for host, placed in by_host.items():
            with self._failures.isolated(host):
                self._delete_local_directories(host, placed)
                arrived += placed
        earlier = [each.replica.entry.id for each in arrived if each.step is Step.KEEP and not each.replica.is_joining]
        new = [each for each in arrived if each.step is not Step.KEEP]
        seen = observe(self._cluster)
        if earlier and any(self._timing(each, seen) is Timing.UNKNOWN for each in new):
            Units(self._cluster, report=self._report).start(earlier, timeout_s=timeout_s)
            seen = observe(self._cluster)
        for each in new:
            with self._failures.isolated(each.unit.host):
                self.require_decision(each, seen)
                self._activate(each, is_late=self._timing(each, seen) is Timing.TOO_LATE)

    def require_decision(self, placed: Placed, seen: Sequence[Observation]) -> None:
        """Raise NoQuorum unless the replicas or the operator have said whether this one may have run before."""
        if self._timing(placed, seen) is Timing.UNKNOWN and not self._is_new:
            raise NoQuorum(
                f"too few replicas answer to tell whether replica {placed.replica.entry.id} has run before; if it "
                "has never run, pass --new; if this directory may be an old copy, start the others first"
            )

    def _timing(self, placed: Placed, seen: Sequence[Observation]) -> Timing:
        return plan.judge_first_start(self._cluster.config, seen, is_joining=placed.replica.is_joining)

    def _delete_local_directories(self, host: str, placed: Sequence[Placed]) -> None:
        ssh.run(host, ["sync"])
        sent = {each.replica.local: each for each in placed if each.replica.local is not None}
        if sent:
            now = survey.ask(host)
            for each in sent.values():
                plan.check_arrival(each, now)
        names = {each.replica.entry.public_key: each.unit.directory_name for each in placed}
        add_directories(self._cluster.directory, names)
        for local, each in sent.items():
            if not Marker.of(local).is_unused:
                raise EnvironmentFailure(f"{local} was started on this machine in the meantime; stop it")
            local.rename(self._scratch / local.name)
            sync_directory(local.parent)
            self._report(f"replica {each.replica.entry.id} has arrived on {host}, so {local} was deleted")

    def _activate(self, placed: Placed, *, is_late: bool) -> None:
        steps = [f"cd {quote(str(placed.unit.directory))}"]
        if is_late:
            number = placed.replica.entry.id
            self._report(f"the cluster has begun without replica {number}, which joins as if it had lost its disk")
            steps += [f"rm -f {FIRST_START}", "sync ."]
        steps += [f"mv {ARRIVING_KEY} {KEY}", "sync ."]
        ssh.run(placed.unit.host, [*SUDO, "sh", "-c", " && ".join(steps)])
