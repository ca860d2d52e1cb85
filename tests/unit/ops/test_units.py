"""The commands for replicas on hosts, when a host is unreachable or hostile.  A shell script stands in for ssh."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.directory import ClusterDirectory
from bft.ops.doctor.stopped_replicas import explain_silence
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.machines import hosts, ssh
from bft.ops.running.lifecycle import bring_up
from bft.ops.running.units import Units

STOPPED = r"printf 'LoadState=loaded\nMainPID=0\nExecMainStatus=0\nResult=success\nInvocationID=\n'"
B_IS_DOWN = '[ "$host" != b ] || { echo No route to host >&2; exit 255; }'


@pytest.fixture
def answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    def install(*lines: str) -> None:
        script = ["#!/bin/sh", 'while [ "$1" != -- ]; do shift; done', "host=$2 command=$3", *lines]
        (tmp_path / "ssh").write_text("\n".join(script))
        (tmp_path / "ssh").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return install


@pytest.fixture
def cluster(tmp_path: Path) -> ClusterDirectory:
    config = create_cluster(tmp_path / "prod", MemberPlan(hosts=list("abcd")), Terms())
    hosts.add_directories(tmp_path / "prod", {entry.public_key: f"replica-{entry.id}" for entry in config.replicas})
    return ClusterDirectory.open(tmp_path / "prod")


def test_arguments_reach_the_host_unchanged(answer):
    answer('exec sh -c "$command"')
    assert ssh.run("a", ["printf", "%s|", "it's", "$HOME; *"]) == "it's|$HOME; *|"


@pytest.mark.parametrize("script", ["exec yes", "exec sleep 600"])
def test_an_endless_answer_ends_with_an_error(answer, script):
    answer(script)
    with pytest.raises(EnvironmentFailure, match="did not finish"):
        ssh.run("a", ["true"], timeout_s=0.1)


def test_a_host_cannot_control_the_terminal_through_an_error(answer):
    answer(r"printf 'no\033[2J'; exit 1")
    with pytest.raises(EnvironmentFailure) as raised:
        ssh.run("a", ["true"])
    assert str(raised.value).isprintable()


@pytest.mark.parametrize("text", ["sudo: a password is required", "bash: line 1: sudo: command not found"])
def test_a_problem_with_sudo_is_named_with_the_remedy(answer, text):
    answer(f"echo {text}; exit 1")
    with pytest.raises(EnvironmentFailure, match="`ssh a sudo -n true` must succeed"):
        ssh.run("a", ["true"])


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (B_IS_DOWN, "could not reach b"),
        ("echo MainPID=many; exit", "invalid answer"),
        (f"{STOPPED.replace('=loaded', '=not-found')}; exit", "run install.sh"),
    ],
)
def test_nothing_is_restarted_unless_every_host_answers_properly(answer, cluster, script, reason):
    answer(script, STOPPED)
    with pytest.raises(EnvironmentFailure, match=f"nothing was restarted: .*{reason}"):
        Units(cluster).select(None)


def test_nothing_is_restarted_unless_every_host_can_load_its_releases(answer, tmp_path):
    config = create_cluster(tmp_path / "shop", MemberPlan(hosts=list("abcd")), Terms(service=f"shop:Shop@{'0' * 40}"))
    hosts.add_directories(tmp_path / "shop", {entry.public_key: f"replica-{entry.id}" for entry in config.replicas})
    answer('case "$command" in *check-service*replica-2) echo No module named idna; exit 3; esac', STOPPED)
    with pytest.raises(EnvironmentFailure, match=r"nothing was restarted: .* on c: No module named idna"):
        Units(ClusterDirectory.open(tmp_path / "shop")).select(None)


def test_an_unreachable_host_does_not_keep_the_other_replicas_from_starting(answer, cluster):
    answer(B_IS_DOWN, STOPPED)
    told: list[str] = []
    with pytest.raises(EnvironmentFailure, match="could not reach b"):
        Units(cluster, report=told.append).start(range(4), timeout_s=1)
    assert sorted(told) == ["replica 0 started on a", "replica 2 started on c", "replica 3 started on d"]


@pytest.mark.parametrize("follow", [False, True])
def test_an_unreachable_host_does_not_hide_the_other_logs(answer, cluster, follow):
    answer(B_IS_DOWN, 'echo "$host"')
    lines: dict[int, str] = {}
    with pytest.raises(EnvironmentFailure, match="could not read the log on b"):
        lines.update(Units(cluster).read_logs(None, lines=1, follow=follow))
    assert lines == {0: "a", 1: "No route to host", 2: "c", 3: "d"}


def test_a_directory_that_waits_for_its_host_is_not_started_locally(cluster):
    with pytest.raises(EnvironmentFailure, match="run on other machines"):
        bring_up(cluster)


def test_the_doctor_points_to_the_log_of_a_silent_replica_on_a_host(cluster):
    assert "bft cluster logs" in str(explain_silence(cluster, [2])[0])


def test_a_damaged_list_of_hosts_is_reported_with_the_remedy(cluster):
    (cluster.directory / hosts.FILE_NAME).write_text("a = 1")
    with pytest.raises(ConfigurationError, match="remove the file"):
        Units(cluster)
