"""The doctor advises starting a replica only if that can help, and never harms one."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bft.execution.activity import Activity
from bft.ops.doctor import stopped_replicas
from bft.ops.machines import launcher
from bft.replica.service_watch import LastActivity
from tests.helpers.status.reports import down

CALL, QUERY = Activity("call", 3, "ada", 7, b"x", 1), Activity("query", 3, "ada", 0, b"x", 1)
PID = 1 << 30  # no process has it


def explained(directory: Path, monkeypatch: pytest.MonkeyPatch, last: LastActivity, replicas: int = 1) -> str:
    monkeypatch.setattr(stopped_replicas, "last_activity", lambda _: last)
    (directory / launcher.LOG_FILE).touch()
    cluster: Any = SimpleNamespace(
        directory=directory, replica=lambda _: directory, is_in_pods=False, is_on_hosts=False, local=range(4)
    )
    return str(stopped_replicas.explain_silence(cluster, [down(replica) for replica in range(replicas)])[0])


@pytest.mark.parametrize(
    ("last", "replicas", "is_advised"),
    [
        (LastActivity(CALL, False, PID), 1, True),
        (LastActivity(CALL, True, PID), 1, False),
        (LastActivity(CALL, False, PID), 2, False),
        (LastActivity(QUERY, True, PID), 2, True),
    ],
    ids=["killed by chance", "twice", "at two replicas", "a query that no start repeats"],
)
def test_no_restart_is_advised_if_the_same_request_would_crash_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last: LastActivity, replicas: int, is_advised: bool
) -> None:
    finding = explained(tmp_path, monkeypatch, last, replicas)
    assert last.activity.describe() in finding
    assert ("start it with" in finding) == is_advised


@pytest.mark.parametrize(("writer", "signalled"), [(PID, [PID]), (PID - 1, [])])
def test_only_a_process_executing_service_code_is_asked_for_its_stack(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writer: int, signalled: list[int]
) -> None:
    """The signal kills a process that is still starting."""
    pids: list[int] = []
    monkeypatch.setattr(os, "kill", lambda pid, _: pids.append(pid))
    monkeypatch.setattr(launcher, "find", lambda _: launcher.ReplicaProcess(PID, 0))
    monkeypatch.setattr(stopped_replicas, "_LOOK_S", 0)
    finding = explained(tmp_path, monkeypatch, LastActivity(CALL, False, writer))
    assert (pids, "hangs" in finding) == (signalled, bool(signalled))


def test_a_hanging_query_requires_only_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "find", lambda _: launcher.ReplicaProcess(PID, 0))
    monkeypatch.setattr(stopped_replicas, "_hanging_at", lambda *_: "shop.py:1")
    assert "; queries are not replayed at startup" in explained(tmp_path, monkeypatch, LastActivity(QUERY, False, PID))
