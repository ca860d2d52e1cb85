"""Explains why a replica does not answer, by inspecting its process or unit, its log and its data directory."""

import json
import os
import re
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final

from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import load_replica
from bft.common.escaping import plain
from bft.errors import BftError, EnvironmentFailure, ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.machines import launcher
from bft.ops.machines.hosts import units_of
from bft.ops.running.readiness import ReplicaStopped, last_message
from bft.ops.running.units import Units
from bft.ops.status.advice import advice_for
from bft.ops.status.finding import Finding, Kind
from bft.ops.status.observation import Observation
from bft.replica.service_watch import CORRECT_FIRST, STACK_SIGNAL, LastActivity, last_activity, place_in
from bft.storage.snapshot import DAMAGE_REPORT

_FRAME: Final = re.compile(r'^  File "(.*)", line (\d+) in ')  # as faulthandler writes it, the innermost first
_RESTART_SUFFICES: Final = (
    "queries are not replayed at startup, so `bft cluster restart --together` helps until the query is sent again"
)
_POD_SILENT: Final = Finding(
    Kind.UNREACHABLE,
    None,
    "your replicas run on Kubernetes",
    "check with `kubectl get pods` whether they are ready; if they are, they cannot be reached from here, for example "
    "because a `kubectl port-forward` has ended",
)
_NOT_HERE: Final = (
    "check its machine or pod and the connection to it, but do not start it here: a second process with the same key "
    "would be a faulty replica"
)
_STACK_LINES: Final = 110
_LOOK_S: Final = 0.3


def explain_silence(cluster: ClusterDirectory, silent: Sequence[Observation]) -> list[Finding]:
    """Return a finding and a remedy for each of the silent replicas that belong to this directory."""
    replicas = [o.id for o in silent]
    if cluster.is_in_pods:
        return [_POD_SILENT] if any(cluster.replica(replica).is_dir() for replica in replicas) else []
    if cluster.is_on_hosts:
        own = units_of(cluster.directory, cluster.config)
        with ThreadPoolExecutor(max_workers=32) as pool:
            return list(pool.map(partial(_on_host, cluster), [o for o in silent if o.id in own]))
    local = {replica: _data_of(cluster.replica(replica)) for replica in replicas if replica in cluster.local}
    activities = {replica: last_activity(data) for replica, data in local.items()}
    return [
        _explained(cluster, replica, data, activities[replica], list(activities.values()))
        for replica, data in local.items()
    ]


def _on_host(cluster: ClusterDirectory, silent: Observation) -> Finding:
    replica = silent.id
    which = f"{quote(str(cluster.directory))} --replica {replica}"
    read = f"read its log with `bft cluster logs {which}`"
    correct = ""
    if cluster.config.service != KEY_VALUE:
        correct = f"; if the service crashes or hangs, change it to refuse that request, {advice_for(cluster).override}"
    try:
        why = Units(cluster).why_not_back(silent)
    except EnvironmentFailure as error:
        return Finding(Kind.UNREACHABLE, replica, f"replica {replica} could not be examined: {error}")
    except ReplicaStopped as error:
        start = f"start it with `bft cluster up {which}`"
        if error.exit_code is not ExitCode.FAILED:  # it has said what to do
            return Finding(Kind.STOPPED, replica, str(error), f"then {start}")
        return Finding(Kind.STOPPED, replica, str(error), f"{read}, and {start}{correct}")
    return Finding(Kind.UNREACHABLE, replica, f"replica {replica} is silent: {why}", read + correct)


def _data_of(directory: Path) -> Path:
    try:
        return load_replica(directory, launcher.replica_environment()).data
    except BftError:
        return directory / "data"


def _explained(
    cluster: ClusterDirectory, replica: int, data: Path, last: LastActivity | None, of_all: list[LastActivity | None]
) -> Finding:
    def finding(kind: Kind, text: str, remedy: str = "") -> Finding:
        return Finding(kind, replica, plain(f"replica {replica} {text}"), remedy)

    directory = cluster.replica(replica)
    process = launcher.find(directory)
    lines = launcher.tail(directory / launcher.LOG_FILE, 1)
    message = last_message(lines)
    logged = f"; the last line of its log: {message}" if message else ""
    start = f"start it with `bft cluster up {quote(str(cluster.directory))} --replica {replica}`"
    if process is not None and launcher.is_stopped(process):
        return finding(Kind.STOPPED, f"was stopped by a signal{logged}", f"resume it with `kill -CONT {process.pid}`")
    # A process that is still starting has not recorded its activity yet, and the signal would kill it.
    if process and last and last.pid == process.pid:
        where = _hanging_at(directory, data, last)
        if where:
            remedy = CORRECT_FIRST if last.activity.is_ordered else _RESTART_SUFFICES
            return finding(
                Kind.SERVICE_HANGS, f"hangs in the service at {where}, in {last.activity.describe()}", remedy
            )
    if process is not None:
        return finding(Kind.UNREACHABLE, f"is running{logged}")
    if any(line.startswith("error: ") for line in lines):
        return finding(Kind.STOPPED, f"is not running{logged}")
    has_run_here = (directory / launcher.LOG_FILE).exists() or any(data.glob("base-*"))
    if not has_run_here and len({entry.peer.host for entry in cluster.config.located}) > 1:
        return finding(Kind.UNREACHABLE, "has never run from this directory", _NOT_HERE)
    if last is None:  # killed, or the machine was off
        return finding(Kind.STOPPED, f"is not running{logged}", start)
    where = _place_in(launcher.tail(data / DAMAGE_REPORT, 20 * _STACK_LINES), after="Current thread")
    location = f" at {where}" if where else ""
    ended = f"ended in the service{location}, in {last.activity.describe()}"
    is_shared = sum(each is not None and each.activity == last.activity for each in of_all) > 1
    is_deadly = where or last.is_repeated or is_shared or _reports_hang(lines)
    if is_deadly and last.activity.is_ordered:
        return finding(Kind.STOPPED, ended, f"a restart would execute this again, so {CORRECT_FIRST}")
    return finding(Kind.STOPPED, f"{ended}{logged}", start)


def _reports_hang(lines: list[str]) -> bool:
    """Check whether the last line of the log is the one that `ServiceWatch` writes for a hanging service."""
    try:
        return json.loads(lines[-1])["hangs"] is True
    except LookupError, TypeError, ValueError:
        return False


def _hanging_at(directory: Path, data: Path, last: LastActivity) -> str:
    """Return the place in the service where the process hangs, or "" if it has moved on.

    The process is signalled to log its stack, which works even if the service blocks all threads.
    """
    log = directory / launcher.LOG_FILE
    time.sleep(_LOOK_S)
    with suppress(OSError):
        if last_activity(data) == last:
            since = log.stat().st_size
            os.kill(last.pid, STACK_SIGNAL)
            time.sleep(_LOOK_S)
            return _place_in(launcher.tail(log, _STACK_LINES, since=since), after="Stack") or "an unknown line"
    return ""


def _place_in(lines: list[str], *, after: str) -> str:
    """Return the service's lines in the first stack trace that follows a line beginning with `after`."""
    stack: list[tuple[str, int]] = []
    begins = next((at for at, line in enumerate(lines) if line.startswith(after)), len(lines))
    for line in lines[begins + 1 :]:
        frame = _FRAME.match(line)
        if frame is None:
            break
        stack.append((frame[1], int(frame[2])))
    return place_in(stack[::-1])
