"""Why a replica on this machine does not answer, from its process, its log and its data directory."""

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Final

from bft.config import load_replica
from bft.errors import BftError
from bft.node.service_watch import CORRECT_FIRST, STACK_SIGNAL, LastActivity, last_activity, place_in
from bft.ops import launcher
from bft.ops.directory import ClusterDirectory
from bft.ops.escaping import plain
from bft.ops.lifecycle import last_message
from bft.storage.snapshot import DAMAGE_REPORT

HANGS: Final = "hangs in the service"
_FRAME: Final = re.compile(r'^  File "(.*)", line (\d+) in ')  # as faulthandler writes it, the innermost first
_RESTART_SUFFICES: Final = "no start repeats a query, so `bft cluster restart --together` helps until it is asked again"
_POD_SILENT: Final = (
    "your replicas run on Kubernetes: `kubectl get pods` shows whether they are ready; if they are, they cannot be "
    "reached from here, for example because a `kubectl port-forward` has ended"
)
_NEVER_RAN_HERE: Final = (
    "has never run from this directory: check its machine or its pod, and the connection to it; a second process with "
    "its key would be a faulty replica"
)
_STACK_LINES: Final = 110
_LOOK_S: Final = 0.3


def explain_silence(cluster: ClusterDirectory, replicas: list[int]) -> list[str]:
    """A finding for each of these replicas that has its directory here, with a remedy that can help."""
    if cluster.is_in_pods:
        return [_POD_SILENT] if any(cluster.replica(replica).is_dir() for replica in replicas) else []
    local = {replica: _data_of(cluster.replica(replica)) for replica in replicas if replica in cluster.local}
    activities = {replica: last_activity(data) for replica, data in local.items()}
    return [
        f"replica {replica} {_explained(cluster, replica, data, activities[replica], list(activities.values()))}"
        for replica, data in local.items()
    ]


def _data_of(directory: Path) -> Path:
    try:
        return load_replica(directory, launcher.replica_environment()).data
    except BftError:
        return directory / "data"


def _explained(
    cluster: ClusterDirectory, replica: int, data: Path, last: LastActivity | None, of_all: list[LastActivity | None]
) -> str:
    directory = cluster.replica(replica)
    process = launcher.find(directory)
    lines = launcher.tail(directory / launcher.LOG_FILE, 1)
    logged = f"; the last line of its log: {plain(message)}" if (message := last_message(lines)) else ""
    start = f"`bft cluster up {quote(str(cluster.directory))} --replica {replica}` starts it"
    if process is not None and launcher.is_stopped(process):
        return f"was stopped by a signal: `kill -CONT {process.pid}` lets it go on{logged}"
    # A process that is still starting has not written the record, and the signal would kill it.
    if process and last and last.pid == process.pid and (where := _hanging_at(directory, data, last)):
        remedy = CORRECT_FIRST if last.activity.is_ordered else _RESTART_SUFFICES
        return plain(f"{HANGS} at {where}, in {last.activity.describe()}: {remedy}")
    if process is not None:
        return f"runs{logged}"
    if any(line.startswith("error: ") for line in lines):
        return f"does not run{logged}"
    has_run_here = (directory / launcher.LOG_FILE).exists() or any(data.glob("base-*"))
    if not has_run_here and len({entry.peer.host for entry in cluster.config.replicas}) > 1:
        return _NEVER_RAN_HERE
    if last is None:  # killed, or the machine was off
        return f"does not run: {start}{logged}"
    where = _place_in(launcher.tail(data / DAMAGE_REPORT, 20 * _STACK_LINES), after="Current thread")
    ended = plain(f"ended in the service{f' at {where}' * bool(where)}, in {last.activity.describe()}")
    is_shared = sum(each is not None and each.activity == last.activity for each in of_all) > 1
    is_deadly = where or last.is_repeated or is_shared or HANGS in message
    if is_deadly and last.activity.is_ordered:
        return f"{ended}: a start executes that again, so {CORRECT_FIRST}"
    return f"{ended}: {start}{logged}"


def _hanging_at(directory: Path, data: Path, last: LastActivity) -> str:
    """Have the process log its stack, which works even if the service blocks all threads; "" if it has gone on."""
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
    """The service's lines in the first stack that follows a line which begins with `after`."""
    stack: list[tuple[str, int]] = []
    begins = next((at for at, line in enumerate(lines) if line.startswith(after)), len(lines))
    for line in lines[begins + 1 :]:
        frame = _FRAME.match(line)
        if frame is None:
            break
        stack.append((frame[1], int(frame[2])))
    return place_in(stack[::-1])
