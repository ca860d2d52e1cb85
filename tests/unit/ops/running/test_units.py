"""The commands for replicas on hosts, when a host is unreachable or hostile.  A shell script stands in for ssh."""

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from bft.common.config.cluster import KEY_VALUE
from bft.errors import ConfigurationError, EnvironmentFailure, ServiceError
from bft.ops.directory import RESTORED_FROM, ClusterDirectory
from bft.ops.doctor.stopped_replicas import explain_silence
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.machines import hosts, ssh
from bft.ops.progress import ignore
from bft.ops.restore.backup import back_up_from_disks
from bft.ops.restore.from_hosts import download_journal
from bft.ops.running.lifecycle import bring_up, shut_down
from bft.ops.running.processes import Processes
from bft.ops.running.readiness import NotReady
from bft.ops.running.rolling_restart import restart_rolling, restart_together
from bft.ops.running.units import Units
from bft.ops.status.finding import Kind
from bft.ops.status.health import judge_with_markers
from bft.storage.journal import JOURNAL
from bft_deploy.hosts.inventory import Inventory
from bft_deploy.hosts.removal import make_way
from tests.helpers.processes.shop import SERVICE, ShopCode
from tests.helpers.releases import release_of
from tests.helpers.status.reports import down, up

STOPPED = r"printf 'LoadState=loaded\nMainPID=0\nExecMainStatus=0\nResult=success\nInvocationID=\n'"
CERTIFICATE = 'case "$command" in *replica.crt) exec cat "{folder}/$host.crt"; esac'
B_IS_DOWN = '[ "$host" != b ] || { echo No route to host >&2; exit 255; }'


@pytest.fixture
def answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    def install(*lines: str, login: str = "") -> None:
        arguments = 'while [ "$1" != -- ]; do shift; done; host=$2 command=$3'
        script = ["#!/bin/sh", arguments, login, CERTIFICATE.format(folder=tmp_path), *lines]
        (tmp_path / "ssh").write_text("\n".join(script))
        (tmp_path / "ssh").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return install


def install(directory: Path, service: str = KEY_VALUE) -> ClusterDirectory:
    """Create a cluster whose certificates are on the hosts a to d."""
    config = create_cluster(directory, MemberPlan(hosts=list("abcd")), Terms(service=service))
    hosts.add_directories(directory, {entry.public_key: f"replica-{entry.id}" for entry in config.replicas})
    for entry in config.replicas:
        shutil.copy(directory / f"replica-{entry.id}/replica.crt", directory.with_name(f"{entry.peer.host}.crt"))
    return ClusterDirectory.open(directory)


def let_answer(monkeypatch: pytest.MonkeyPatch, answering: list[int]) -> None:
    def observe(_cluster, replicas=range(4), **_):
        return [up(replica) if replica in answering else down(replica) for replica in replicas]

    monkeypatch.setattr("bft.ops.running.units.observe", observe)


@pytest.fixture(autouse=True)
def silent_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    let_answer(monkeypatch, [])


@pytest.fixture
def cluster(tmp_path: Path) -> ClusterDirectory:
    return install(tmp_path / "prod")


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
        (f"{STOPPED.replace('=loaded', '=not-found')}; exit", "`bft cluster install`"),
    ],
)
def test_nothing_is_restarted_unless_every_host_answers_properly(answer, cluster, script, reason):
    answer(script, STOPPED)
    with pytest.raises(EnvironmentFailure, match=f"nothing was restarted: .*{reason}"):
        Units(cluster).select(None)


def test_nothing_is_restarted_unless_every_host_can_load_its_releases(answer, tmp_path):
    shop = install(tmp_path / "shop", f"shop:Shop@{'0' * 40}")
    answer('case "$command" in *check-service*replica-2) echo No module named idna; exit 3; esac', STOPPED)
    with pytest.raises(EnvironmentFailure, match=r"nothing was restarted: .* on c: No module named idna"):
        Units(shop).select(None)


def test_nothing_is_stopped_for_an_override_with_a_release_that_the_hosts_do_not_have(answer, tmp_path, monkeypatch):
    monkeypatch.setenv("BFT_RELEASE_PATH", str(ShopCode(tmp_path / "code").directory))
    shop = install(tmp_path / "shop", SERVICE)
    answer(f'case "$command" in *" release "*) echo digest {"0" * 40}; exit;; *stop*) exit 1; esac', STOPPED)
    with pytest.raises(ServiceError, match=r"nothing was restarted: a has the release 0+, .* --unapproved` first"):
        Units(shop).stop_for_new_code(None, overriding=True, accepting=True)


def test_one_host_cannot_prevent_an_override(answer, tmp_path, monkeypatch):
    monkeypatch.setenv("BFT_RELEASE_PATH", str(ShopCode(tmp_path / "code").directory))
    shop = install(tmp_path / "shop", SERVICE)
    answer(f'case "$command" in *" release "*) echo digest {shop.config.release}; exit; esac', STOPPED, login=B_IS_DOWN)
    assert Units(shop).select(None, overriding=True) == [0, 2, 3]


@pytest.mark.parametrize("can_confine", [False, True])
def test_silent_replicas_are_overridden_with_a_digest_that_their_bft_knows(answer, tmp_path, monkeypatch, can_confine):
    monkeypatch.setenv("BFT_RELEASE_PATH", str(ShopCode(tmp_path / "code").directory))
    shop = install(tmp_path / "shop", SERVICE)
    confined = release_of(SERVICE).digest
    unconfined = release_of(SERVICE).unconfined().digest
    printed = f"echo unconfined {unconfined}; echo digest {confined}" if can_confine else f"echo digest {unconfined}"
    expected = confined if can_confine else unconfined
    cases = f'*" release "*) {printed}; exit;; *" override "*{expected}) ;; *" override "*) exit 1'
    answer(f'case "$command" in {cases}; esac', STOPPED)
    assert Units(shop).stop_for_new_code(None, overriding=True) == [0, 1, 2, 3]


@pytest.mark.parametrize("step", ["stop", "override", "accept-results", "start", "goes on answering", "never answers"])
def test_one_host_cannot_abort_an_override_at_a_later_step(answer, tmp_path, monkeypatch, step):
    monkeypatch.setenv("BFT_RELEASE_PATH", str(ShopCode(tmp_path / "code").directory))
    shop = install(tmp_path / "shop", SERVICE)
    release = f'case "$command" in *" release "*) echo digest {shop.config.release}; exit; esac'
    answer(release, f'case "$host $command" in b*" {step} "*) exit 1; esac', STOPPED)
    units = Units(shop)
    let_answer(monkeypatch, [1] if step == "goes on answering" else [])
    stopped = units.stop_for_new_code(None, overriding=True, accepting=True)
    let_answer(monkeypatch, [0, 2, 3] if step == "never answers" else [0, 1, 2, 3])
    assert units.start(stopped, timeout_s=0) == [0, 2, 3]


def test_an_override_leaves_out_no_more_than_f_hosts_in_all_its_steps(answer, cluster):
    answer('case "$host $command" in c*accept-results*) echo refused; exit 1; esac', STOPPED, login=B_IS_DOWN)
    with pytest.raises(EnvironmentFailure, match="on c: refused"):
        Units(cluster).stop_for_new_code(None, overriding=True, accepting=True)


def test_an_override_without_one_host_fails_if_the_others_make_no_progress(answer, cluster, monkeypatch):
    answer(STOPPED, login=B_IS_DOWN)
    units = Units(cluster)
    stopped = units.stop_for_new_code(None, overriding=True)
    stuck = [up(0), down(1), up(2, active=False, view=1), up(3, active=False, view=1)]
    monkeypatch.setattr("bft.ops.running.units.observe", lambda *_, **__: stuck)
    with pytest.raises(NotReady, match="progress"):
        units.bring_up(stopped, timeout_s=0)


def test_the_time_that_the_replicas_take_to_answer_counts_towards_the_timeout(cluster, monkeypatch):
    def start(_units, replicas, *, timeout_s):
        time.sleep(timeout_s)
        return replicas

    stuck = [up(0), down(1), up(2, active=False, view=1), up(3, active=False, view=1)]
    answers = [stuck, [up(replica) for replica in range(4)]]
    monkeypatch.setattr(Units, "start", start)
    monkeypatch.setattr("bft.ops.running.units.observe", lambda *_, **__: answers.pop(0))
    monkeypatch.setattr("bft.ops.running.units.require_execution", lambda *_, **__: None)
    with pytest.raises(NotReady, match="progress"):
        Units(cluster).bring_up(range(4), timeout_s=0.1)


def test_a_journal_of_many_short_segments_is_downloaded(answer, cluster, tmp_path):
    answer("yes file of 0 bytes | head -1000")
    download_journal(hosts.units_of(cluster.directory, cluster.config)[0], range(1, 1001), 1, tmp_path)
    assert len(list((tmp_path / JOURNAL).iterdir())) == 1000


def test_a_restored_cluster_replaces_only_the_one_that_it_was_restored_from(cluster, tmp_path):
    old = Inventory(cluster, [down(replica) for replica in range(4)], [], {})
    with pytest.raises(ConfigurationError, match="was not restored from"):
        make_way(old, install(tmp_path / "other"), ignore)


def test_a_cluster_in_a_view_change_is_not_replaced(cluster, tmp_path):
    new = install(tmp_path / "prod-2")
    (new.directory / RESTORED_FROM).write_text(cluster.config.cluster)
    old = Inventory(cluster, [down(0), *[up(replica, active=False) for replica in (1, 2, 3)]], [], {})
    with pytest.raises(EnvironmentFailure, match=r"a quorum .* is running"):
        make_way(old, new, ignore)


@pytest.mark.parametrize(
    "act",
    [
        pytest.param(lambda old: Units(old).stop([0]), id="stop"),
        pytest.param(lambda old: Units(old).start([0], timeout_s=1), id="start"),
        pytest.param(lambda old: Units(old).restart(0), id="restart"),
        pytest.param(lambda old: Units(old).stop_for_new_code(0, overriding=True, accepting=True), id="resume"),
        pytest.param(lambda old: list(Units(old).read_logs(0, lines=1, follow=False)), id="logs"),
        pytest.param(lambda old: back_up_from_disks(old, old.directory / "saved"), id="backup"),
    ],
)
def test_an_old_directory_does_nothing_to_the_units_of_the_restored_cluster(answer, cluster, tmp_path, act):
    install(tmp_path / "prod-2")
    answer(f"touch {tmp_path}/touched")
    with pytest.raises(EnvironmentFailure):
        act(cluster)
    assert not (tmp_path / "touched").exists()


def test_a_login_that_prints_a_greeting_does_not_hide_the_key(answer, cluster):
    answer(STOPPED, login="echo Welcome")
    assert Units(cluster).is_down(0)


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo file of 3 bytes; printf abc", "has sent an invalid backup"),
        ("echo file of 9 bytes; printf abc", "ended early"),
        (f"echo file of {10**15 - 1} bytes; exec yes", "B are free"),
        ("exec yes", "too much output"),
        ("echo error: no space left; exit 4", "no space left"),
    ],
)
def test_a_backup_that_a_host_fails_to_provide_is_named_and_leaves_no_file(answer, cluster, tmp_path, script, reason):
    answer(script)
    told: list[str] = []
    with pytest.raises(EnvironmentFailure, match="no replica has provided a backup"):
        back_up_from_disks(cluster, tmp_path / "saved", told.append)
    assert [reason in line for line in told] == [True] * 4
    assert not (tmp_path / "saved").exists()


def test_an_unreachable_host_does_not_keep_the_other_replicas_from_starting(answer, cluster):
    answer(STOPPED, login=B_IS_DOWN)
    told: list[str] = []
    with pytest.raises(EnvironmentFailure, match="could not reach b"):
        Units(cluster, report=told.append).start(range(4), timeout_s=1)
    assert sorted(told) == ["replica 0 started on a", "replica 2 started on c", "replica 3 started on d"]


@pytest.mark.parametrize("follow", [False, True])
def test_an_unreachable_host_does_not_hide_the_other_logs(answer, cluster, follow):
    answer('echo "$host"', login=B_IS_DOWN)
    lines: dict[int, str] = {}
    with pytest.raises(EnvironmentFailure, match="could not read the log on b"):
        lines.update(Units(cluster).read_logs(None, lines=1, follow=follow))
    assert lines == {0: "a", 1: lines[1], 2: "c", 3: "d"}
    assert "No route to host" in lines[1]


def test_a_directory_that_waits_for_its_host_is_not_started_locally(cluster):
    with pytest.raises(EnvironmentFailure, match="run on other machines"):
        Processes(cluster).bring_up(timeout_s=0)


@pytest.mark.parametrize("act", [bring_up, shut_down, restart_rolling, restart_together])
def test_a_script_reaches_the_hosts_as_the_commands_do(answer, cluster, monkeypatch, act):
    monkeypatch.setattr("bft.ops.running.lifecycle.open_present", lambda *_: cluster)
    answer(login="echo No route to host >&2; exit 255")
    with pytest.raises(EnvironmentFailure, match="could not reach a"):
        act(cluster)


def test_the_doctor_shows_why_a_replica_stopped_with_a_remedy_that_works_from_here(answer, cluster):
    answer("case $command in *journalctl*) echo 'error: run `bft replica repair /r`'; exit; esac", STOPPED)
    (finding,) = explain_silence(cluster, [down(2)])
    assert "on c stopped: run `ssh c sudo -u bft /opt/bft/current/bin/bft replica repair /r`" in str(finding)


def test_the_status_advises_the_installer_for_a_release_that_a_host_does_not_have(cluster):
    missing = {"is_bound": True, "may_execute": False, "obstacle": "it is missing; add it to BFT_RELEASE_PATH"}
    verdict = judge_with_markers(cluster, [up(0, release=missing), up(1), up(2), up(3)])
    (finding,) = [str(each) for each in verdict.findings if each.kind is Kind.RELEASE]
    assert "`bft cluster install " in finding
    assert "BFT_RELEASE_PATH" not in finding


def test_a_damaged_list_of_hosts_is_reported_with_the_remedy(cluster):
    (cluster.directory / hosts.FILE_NAME).write_text("a = 1")
    with pytest.raises(ConfigurationError, match="remove the file"):
        Units(cluster)
