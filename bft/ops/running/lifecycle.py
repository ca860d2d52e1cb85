"""Starts and stops the local replicas, waits until the cluster works, and reads the replicas' logs."""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.common.config import Address, load_cluster, load_replica
from bft.common.config.first_values import first_values
from bft.common.config.status import PeerLink
from bft.common.escaping import plain
from bft.common.net.greeting import differences_between
from bft.common.proofs.epochs import load_epochs
from bft.errors import BftError, ConfigurationError, EnvironmentFailure, ExitCode, Removed, ServiceError
from bft.ops.directory import CLUSTER_FILE, ClusterDirectory, replicas_by_key
from bft.ops.machines import launcher
from bft.ops.machines.placement import refuse_if_in_pods
from bft.ops.progress import Report, ignore
from bft.ops.status.advice import advice_for
from bft.ops.status.health import Verdict, judge
from bft.ops.status.observation import Observation, fetch_json, observe
from bft.ops.status.releases import (
    approved_releases,
    is_idle_for_release,
    is_stranded,
    release_findings,
    unused_releases,
)
from bft.ops.status.replica_status import read_process
from bft.protocol.quorum import Quorums

BYZANTINE_MODULE: Final = "bft.sim.run_byzantine"  # by name only: no product module imports the simulator
_POLL_S: Final = 0.1
TAIL_LINES: Final = 12


class ReplicaStopped(BftError):
    """A replica exited while the cluster was starting.  The exception carries its exit code and last log lines."""

    def __init__(self, text: str, *, code: int | None, log_tail: Sequence[str]) -> None:
        super().__init__(text)
        self.log_tail = log_tail
        try:
            self.exit_code = ExitCode(code) if code else ExitCode.FAILED
        except ValueError:
            self.exit_code = ExitCode.FAILED


class NotReady(BftError):
    """The replicas are running, but the cluster did not become able to execute requests in time."""

    exit_code = ExitCode.UNAVAILABLE

    def __init__(self, text: str, *, log_tail: Sequence[str]) -> None:
        super().__init__(text)
        self.log_tail = log_tail


def bring_up(
    cluster: ClusterDirectory,
    replica: int | None = None,
    *,
    behaviours: Mapping[int, str] | None = None,
    timeout_s: float = 30.0,
    report: Report = ignore,
    environment: Mapping[str, str] | None = None,
) -> Verdict | None:
    """Start `replica`, or all local replicas, and wait until each answers.  Running replicas are left alone.

    If this starts all replicas of the cluster, it also waits until the cluster makes progress.  `environment` is added
    to the replicas' environment.  Raises ConfigurationError, EnvironmentFailure, Removed, ReplicaStopped, NotReady or
    ServiceError.
    """
    refuse_if_in_pods(cluster.directory)
    if replica is None and not (cluster.local or cluster.is_on_hosts) and _start_joining(cluster, report):
        return None
    replicas = cluster.select(replica)
    check_settings(cluster, replicas)
    if cluster.config.unused_edit:
        report(f"warning: {cluster.config.unused_edit}")
    launches = {}
    for number in replicas:
        launch = start(cluster, number, (behaviours or {}).get(number), environment)
        launches[number] = launch
        state = "is already running" if launch.already_running else "started"
        report(f"replica {number} {state}, pid {launch.process.pid}")
    n = len(cluster.config.replicas)
    is_whole = len(replicas) == n  # otherwise the other replicas may be down
    peers_needed = Quorums.of(n).quorum - 1 if is_whole else 0
    deadline = time.monotonic() + timeout_s
    while True:
        for number, launch in launches.items():
            check_alive(cluster, number, launch)
        observations = observe(cluster, replicas)
        waiting = still_waiting(observations, peers_needed, launches)
        verdict = judge(observations, cluster.config.parameters) if is_whole else None
        is_behind = not waiting and check_release(cluster, observations)
        if not waiting and (verdict is None or verdict.progress):
            _report_releases(observations, report, is_behind=is_behind)
            return verdict
        now = ClusterDirectory.open(cluster.directory) if waiting else cluster
        if now.config.epoch > cluster.config.epoch:
            report(f"the membership has changed in the meantime; the cluster is now in epoch {now.config.epoch}")
            if not any(cluster.config.replica_keys[number] in now.config.replica_keys for number in replicas):
                raise Removed(
                    f"replica {replicas[0]} was replaced or removed while it was down; it will exit automatically, and "
                    "its files can be deleted"
                )
            same = None if replica is None else now.config.number_of(cluster.config.replica_keys[replica])
            return bring_up(now, same, timeout_s=deadline - time.monotonic(), report=report, environment=environment)
        if time.monotonic() > deadline:
            if not waiting and verdict is not None:
                raise no_progress(cluster, verdict, timeout_s)
            number, why = next(iter(waiting.items()))
            raise NotReady(
                f"replica {number} is not ready after {timeout_s:g} s: {why}; see its log in "
                f"{cluster.replica(number) / launcher.LOG_FILE}, or "
                f"run `bft doctor {quote(str(cluster.directory))}` for details",
                log_tail=log_tail(cluster, number, launches[number]),
            )
        time.sleep(_POLL_S)


def _report_releases(started: Sequence[Observation], report: Report, *, is_behind: bool) -> None:
    if is_behind:
        report("a replica does not have an earlier release, and will continue from the next checkpoint")
    for code in sorted(unused_releases(started)):
        report(
            f"warning: the installed release {code[:12]} is not approved and does not run; see `bft cluster upgrade`"
        )


def no_progress(cluster: ClusterDirectory, verdict: Verdict, timeout_s: float) -> NotReady:
    """Return the error for a cluster whose replicas have all started, but which does not work."""
    return NotReady(
        f"the replicas answer, but after {timeout_s:g} s the cluster {verdict.summary}; "
        f"run `bft doctor {quote(str(cluster.directory))}` for details",
        log_tail=(),
    )


def check_release(cluster: ClusterDirectory, started: Sequence[Observation]) -> bool:
    """Check whether a started replica executes nothing until it has fetched a later state.

    Raises ServiceError if it does not have the release for that state either.
    """
    idle = [o for o in started if is_idle_for_release(o)]
    if not idle:
        return False
    everyone = observe(cluster)
    quorums = Quorums.of(len(everyone))
    approved = approved_releases([o for o in everyone if o.reachable and not is_idle_for_release(o)], quorums)
    if not any(is_stranded(o, approved) for o in idle):
        return True
    finding = next(release_findings(idle, quorums, advice_for(cluster)))
    raise ServiceError(f"the replicas are running, but {finding}")


def _start_joining(cluster: ClusterDirectory, report: Report) -> list[Path]:
    """Start the replicas of a member that is not admitted yet, and wait until they listen.  Raises ReplicaStopped."""
    known = {key for config in load_epochs(cluster.directory).configs for key in config.replica_keys}
    configs = {
        path: load_replica(path, launcher.replica_environment())
        for key, path in replicas_by_key(cluster.directory).items()
        if key not in known
    }
    joining = [path for path, config in configs.items() if config.joins]
    for path in joining:
        launch = launcher.start(path)
        while not _answers(configs[path].listen_admin, launch):
            check_running(path, launch)
            time.sleep(_POLL_S)
        report(f"{path.name} is running, pid {launch.process.pid}, and will take part once the members have added it")
    return joining


def _answers(address: Address, launch: launcher.Launch) -> bool:
    try:
        return read_process(fetch_json(address, "/status")).pid == launch.process.pid
    except (OSError, ValueError):
        return False


def is_needed(cluster: ClusterDirectory, replica: int) -> bool:
    """Check whether the cluster makes progress, but may not without this replica."""
    verdict = judge(observe(cluster, needs_root=True), cluster.config.parameters)
    return verdict.progress and replica in verdict.participation.ordering and replica not in verdict.may_stop


class Shutdown(NamedTuple):
    """The result of `shut_down`."""

    stopped: dict[int, bool]  #: for each replica that was running, whether SIGKILL was needed
    still_running: list[str]  #: a line for each replica that answers but was not started by `bring_up`
    outsiders: list[str]  #: the directory names of the stopped replicas that are not part of the cluster


def shut_down(cluster: ClusterDirectory, replica: int | None = None, *, grace_s: float = 10.0) -> Shutdown:
    """Stop `replica`, or all replicas that `bring_up` started here. A replica is killed after `grace_s`."""
    outsiders = cluster.outsiders if replica is None else []
    left = [path.name for path in launcher.stop(outsiders, grace_s=grace_s)]
    numbers = cluster.local if outsiders else cluster.select(replica)
    replicas = {cluster.replica(number): number for number in numbers}
    stopped = {replicas[path]: killed for path, killed in launcher.stop(list(replicas), grace_s=grace_s).items()}
    return Shutdown(
        stopped, _still_there(cluster, [number for number in replicas.values() if number not in stopped]), left
    )


def read_logs(
    cluster: ClusterDirectory, replica: int | None = None, *, lines: int, follow: bool = False
) -> Iterator[tuple[int, str]]:
    """Yield the last lines of each replica's log with the replica's number.  With `follow`, keep yielding new lines."""
    paths = {number: cluster.replica(number) / launcher.LOG_FILE for number in cluster.select(replica)}
    ends = {}
    for number, path in paths.items():
        ends[number] = path.stat().st_size if path.exists() else 0
        yield from ((number, line) for line in launcher.tail(path, lines))
    while follow:
        time.sleep(_POLL_S)
        for number, path in paths.items():
            if path.exists() and path.stat().st_size > ends[number]:
                with path.open("rb") as file:
                    file.seek(ends[number])
                    whole, _, _ = file.read().rpartition(b"\n")
                if whole:
                    ends[number] += len(whole) + 1
                    yield from ((number, line) for line in whole.decode(errors="replace").splitlines())


def check_settings(cluster: ClusterDirectory, replicas: Sequence[int]) -> None:
    """Raise ConfigurationError if any of the replicas would fail to start.  Call this before stopping them."""
    own = first_values(load_cluster(cluster.directory))
    for replica in replicas:
        config = load_replica(cluster.replica(replica), launcher.replica_environment()).cluster
        if differences := differences_between(first_values(config), own, "in the first", "in the second"):
            raise ConfigurationError(
                f"{cluster.replica(replica) / CLUSTER_FILE} and {cluster.directory / CLUSTER_FILE} differ: "
                f"{differences}; use the same file everywhere, and change settings with `bft settings set`"
            )


def start(
    cluster: ClusterDirectory, replica: int, behaviour: str | None = None, environment: Mapping[str, str] | None = None
) -> launcher.Launch:
    """Start a replica unless it is running.  Raises EnvironmentFailure if `behaviour` is given for a running one."""
    directory = cluster.replica(replica)
    if behaviour is None:
        return launcher.start(directory, settings=environment)
    if launcher.find(directory) is not None:
        stop = f"bft cluster down {quote(str(cluster.directory))} --replica {replica}"
        raise EnvironmentFailure(
            f"replica {replica} is already running without this behaviour; stop it first with `{stop}`"
        )
    return launcher.start(
        directory, BYZANTINE_MODULE, ("--behaviour", behaviour, "--from", str(Path.cwd())), environment
    )


def check_alive(cluster: ClusterDirectory, replica: int, launch: launcher.Launch) -> None:
    """Raise ReplicaStopped, with the replica's last message, if its process has ended."""
    check_running(cluster.replica(replica), launch, f"replica {replica}")


def check_running(directory: Path, launch: launcher.Launch, name: str = "the new replica") -> None:
    """Raise ReplicaStopped if the process launched in `directory` has ended.  The replica need not have a number."""
    if launcher.is_replica(launch.process, directory.resolve()):
        return
    code = launcher.exit_code(launch.process)
    lines = launcher.tail(directory / launcher.LOG_FILE, TAIL_LINES, since=launch.log_offset)
    raise stopped_with(name, code, lines)


def stopped_with(name: str, code: int | None, lines: Sequence[str]) -> ReplicaStopped:
    """Return the error for a replica that has ended with this exit code and these last lines of its log."""
    message = last_message(lines) or "it did not log a reason"
    others = [line for line in lines if line != f"error: {message}"]
    return ReplicaStopped(f"{name} stopped: {plain(message)}", code=code, log_tail=others)


def still_waiting(
    observations: Sequence[Observation], peers_needed: int, launches: Mapping[int, launcher.Launch]
) -> dict[int, str]:
    """Return the replicas that are not ready yet, each with the reason."""
    waiting = {}
    for o in observations:
        if not o.reachable:
            waiting[o.id] = f"no answer at {o.asked}: {o.trouble}"
            continue
        if o.status.pid != launches[o.id].process.pid:  # the launched process cannot have the port, and will exit
            waiting[o.id] = f"process {o.status.pid} answers at {o.asked}"
            continue
        peers = o.status.peers
        if sum(peer.connected for peer in peers) < peers_needed:
            missing = [_missing_link(peer) for peer in peers if not peer.connected]
            waiting[o.id] = f"not connected to replica {', '.join(missing)}"
    return waiting


def _missing_link(peer: PeerLink) -> str:
    where = f" at {peer.address}" if peer.address else ""
    return f"{peer.id}{where} ({peer.error or 'no connection back'})"


def _still_there(cluster: ClusterDirectory, replicas: Sequence[int]) -> list[str]:
    """Report replicas that still answer on this machine although no pid file refers to a running process."""
    if not replicas:
        return []
    return [
        f"replica {o.id} still answers at {o.asked}: process {o.status.pid} was started in another way, or from a "
        "directory that no longer exists; stop it the way it was started, or with `kill`"
        for o in observe(cluster, replicas)
        if o.reachable and o.asked == cluster.admin_address(o.id)
    ]


def log_tail(cluster: ClusterDirectory, replica: int, launch: launcher.Launch) -> list[str]:
    """Return the last lines that the launched process wrote to its log."""
    return launcher.tail(cluster.replica(replica) / launcher.LOG_FILE, TAIL_LINES, since=launch.log_offset)


def last_message(lines: Sequence[str]) -> str:
    """Return the reason why a replica stopped: the error line of its log, or otherwise the last line, if any."""
    for line in reversed(lines):
        if line.startswith("error: "):
            return line.removeprefix("error: ")
    if not lines:
        return ""
    try:
        entry = json.loads(lines[-1])
    except ValueError:
        entry = None
    if not isinstance(entry, dict) or "event" not in entry:
        return lines[-1].strip()
    exception = str(entry.get("exception", "")).strip().rpartition("\n")[2]
    return f"{entry['event']}: {exception}" if exception else str(entry["event"])


def parse_behaviours(texts: Sequence[str], replicas: Sequence[int]) -> dict[int, str]:
    """Parse values like `0=equivocate_split@signal` into {0: "equivocate_split@signal"}.  Raises ConfigurationError."""
    behaviours = {}
    for text in texts:
        number, equals, behaviour = text.partition("=")
        if not equals or not number.isdecimal() or not behaviour:
            raise ConfigurationError(f'invalid behaviour "{text}": expected REPLICA=NAME')
        if int(number) not in replicas:
            raise ConfigurationError(f'invalid behaviour "{text}": replica {number} is not among those being started')
        import_module(BYZANTINE_MODULE).parse_behaviour(behaviour)
        behaviours[int(number)] = behaviour
    return behaviours
