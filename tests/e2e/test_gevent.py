"""The blocking client works under gevent, whenever the program patches: `make test-web`."""

import shutil
import subprocess
import uuid
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import WEB_BIN, WEB_ENVIRONMENT, ProcessCluster

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.skipif(not WEB_BIN, reason="run `make test-web`")]
at_every_moment = pytest.mark.parametrize(
    "moment", ["before the import", "after creating the client", "after a call", "except threads"]
)


def play(scene: str, cluster: Path, moment: str = "before the import") -> None:
    """Run a scene of greenlets.py, which must exit cleanly and print no error."""
    python = [f"{WEB_BIN}/python", "-W", "ignore:This process"]  # Python warns about fork with threads
    command = [*python, "-m", "tests.e2e.greenlets", moment, scene, str(cluster), uuid.uuid4().hex]
    done = subprocess.run(command, env=WEB_ENVIRONMENT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@at_every_moment
def test_the_clients_event_loop_does_not_leak_into_the_application(shared: ProcessCluster, moment: str):
    play("runs_a_loop_of_its_own", shared.directory, moment)


@at_every_moment
def test_a_waiting_watch_blocks_only_its_own_greenlet(shared: ProcessCluster, moment: str):
    play("watches_while_another_greenlet_writes", shared.directory, moment)


@at_every_moment
def test_closing_does_not_take_the_lock_from_another_greenlet(shared: ProcessCluster, moment: str):
    play("closes_while_another_greenlet_is_inside_a_lock", shared.directory, moment)


def test_each_of_many_greenlets_gets_its_own_results(shared: ProcessCluster):
    play("calls_from_many_greenlets", shared.directory)


def test_the_threads_of_gevents_pool_can_call(shared: ProcessCluster):
    play("calls_from_real_threads", shared.directory)


def test_greenlets_take_turns_in_a_lock(shared: ProcessCluster):
    play("takes_turns_in_a_lock", shared.directory)


def test_a_timeout_never_leaves_a_lock_held(shared: ProcessCluster):
    play("times_out_at_every_stage_of_a_call_and_a_lock", shared.directory)


def test_a_killed_greenlet_leaves_the_lock_or_its_queue(shared: ProcessCluster):
    play("kills_a_waiter_and_a_holder", shared.directory)


def test_a_greenlet_that_never_yields_does_not_stop_lease_renewals(shared: ProcessCluster):
    play("hogs_the_processor_inside_a_lease", shared.directory)


def test_a_signal_handler_can_close_the_client(shared: ProcessCluster):
    play("closes_in_a_signal_handler", shared.directory)


def test_starting_subprocesses_does_not_disturb_calls(shared: ProcessCluster):
    play("runs_subprocesses_during_calls", shared.directory)


def test_a_program_exits_although_greenlets_are_waiting(shared: ProcessCluster):
    play("exits_while_greenlets_wait", shared.directory)


def test_a_greenlet_can_log_while_the_client_logs(shared: ProcessCluster):
    play("logs_while_the_client_logs", shared.directory)


def test_forgotten_clients_that_looked_up_host_names_leave_no_threads_or_files(shared: ProcessCluster, tmp_path: Path):
    shutil.copytree(shared.directory / "clients", tmp_path / "clients")
    numeric = (shared.directory / "cluster.toml").read_text()
    assert "127.0.0.1" in numeric
    (tmp_path / "cluster.toml").write_text(numeric.replace("127.0.0.1", "localhost"))
    play("forgets_clients", tmp_path)
