"""A restore and a replay run each period of a release in a process of its own."""

import multiprocessing
import os
import signal
import subprocess
import sys
from decimal import getcontext, localcontext
from types import ModuleType

import pytest

from bft.errors import ConfigurationError, ExitCode
from bft.governance.releases import Override
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.release_choice import Code, NamedCode
from bft.ops.journal.replay import Replayed
from bft.ops.restore.backup import open_backups
from bft.ops.restore.earlier_clusters import replay_journal
from tests.helpers.execution.journaled import INTERVAL, bft
from tests.helpers.processes.cluster import wait_until
from tests.unit.ops.till import KEY_VALUE_TILL, LOWERS_PRECISION, Till, till

FIRST = till("DIGITS", on_import=LOWERS_PRECISION)
SECOND = till("100 * DIGITS", on_import=LOWERS_PRECISION)


def switch(cluster: Till, release) -> None:
    cluster.approve_release(release)
    cluster.announce(release)
    cluster.run(release)
    cluster.add()


def replayed(cluster: Till, *named: NamedCode) -> Replayed:
    archive = Archive.open(cluster.archive(cluster.directory / "archive"), cluster.epochs)
    return replay_journal(archive, cluster=cluster.directory, named=named)[-1]


def restored_root(cluster: Till) -> bytes:
    code = Code(folders=[cluster.directory / "releases"])
    with open_backups([cluster.backed_up(8)], cluster.epochs, code=code) as found:
        assert found.snapshot.is_complete()
        return found.snapshot.root


@pytest.mark.essential
def test_a_release_that_returns_is_not_affected_by_earlier_imports(tmp_path):
    cluster = Till(tmp_path, FIRST)
    cluster.add()
    switch(cluster, SECOND)
    switch(cluster, FIRST)
    assert [period.code for period in replayed(cluster).periods] == [FIRST.digest, SECOND.digest, FIRST.digest]


@pytest.mark.parametrize("after_checkpoint", [0, 1, INTERVAL - 1])
def test_a_restore_reaches_the_root_of_the_replicas_wherever_the_switch_falls(tmp_path, after_checkpoint):
    cluster = Till(tmp_path, FIRST)
    cluster.add()
    cluster.approve_release(SECOND)
    while (cluster.seq + 3) % INTERVAL != after_checkpoint:  # the announcement takes three batches
        cluster.add()
    cluster.announce(SECOND)
    cluster.run(SECOND)
    cluster.add()
    last = cluster.until_checkpoint()
    assert restored_root(cluster) == cluster.state.checkpoints.root_at(last)


def test_a_period_can_end_with_its_epoch(tmp_path):
    cluster = Till(tmp_path, FIRST)
    cluster.add()
    cluster.begin_epoch()
    end = cluster.seq
    cluster.run(SECOND)
    cluster.add()
    cluster.say(Override(SECOND.digest, end), "r0", "r1")
    cluster.approve_release(SECOND)
    periods = replayed(cluster, NamedCode(SECOND.digest, end + 1)).periods
    assert [period.first for period in periods] == [1, end + 1]


def test_the_command_itself_imports_no_release(tmp_path):
    digits = getcontext().prec
    replayed(Till(tmp_path, FIRST))
    assert getcontext().prec == digits


def test_a_release_with_another_layout_does_not_continue_the_state(tmp_path):
    cluster = Till(tmp_path, FIRST)
    cluster.approve_release(KEY_VALUE_TILL)
    cluster.announce(KEY_VALUE_TILL)
    cluster.execute()
    with pytest.raises(ConfigurationError, match="extend `KeyValue`, or none does"):
        restored_root(cluster)


def misbehaving(directory, step: str) -> Till:
    """The release executes `step` in batch 10, but did not on the replicas."""
    cluster = Till(directory, till(step))
    cluster.run(till())
    cluster.add()
    return cluster


def test_a_service_that_kills_its_process_is_reported_with_the_batch_to_stop_at(tmp_path):
    backup = misbehaving(tmp_path, "library.kill(library.getpid(), 9)").backed_up(8)
    told = bft("backup", "verify", backup, "--cluster", tmp_path, code=ExitCode.SERVICE)
    assert "killed by signal 9" in told
    assert "--until 9 " in told
    bft("backup", "verify", backup, "--cluster", tmp_path, "--until", 9)


def test_a_difference_names_the_line_that_raised_and_leaves_no_process(tmp_path):
    archive = misbehaving(tmp_path, "1 // 0").archive(tmp_path / "archive")
    before = multiprocessing.active_children()
    told = bft("journal", "replay", archive, "--cluster", tmp_path, code=ExitCode.DIVERGED)
    assert "by zero'), in line " in told
    assert multiprocessing.active_children() == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("send", "number"), [(os.killpg, signal.SIGINT), (os.kill, signal.SIGINT), (os.kill, signal.SIGTERM)]
)
def test_an_interrupted_replay_of_a_hanging_service_leaves_nothing_behind(tmp_path, send, number):
    hanging = tmp_path / "hanging"
    archive = misbehaving(tmp_path, f"library.mkdir({str(hanging)!r}) or library.sleep(600)").archive(
        tmp_path / "archive"
    )
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    with subprocess.Popen(
        [sys.executable, "-m", "bft.cli.main", "journal", "replay", archive, "--cluster", tmp_path],
        env=os.environ | {"TMPDIR": str(scratch)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        process_group=0,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509 (a background job ignores it)
    ) as command:
        assert command.stdout is not None
        wait_until(hanging.exists)
        send(command.pid, number)
        assert b"Traceback" not in command.stdout.read()  # returns only when the child has ended too
    assert command.returncode != 0
    assert not list(scratch.iterdir())


def test_a_script_that_has_imported_the_service_does_not_affect_a_restore(tmp_path):
    cluster = Till(tmp_path, FIRST)
    cluster.add()
    last = cluster.until_checkpoint()
    module = sys.modules.setdefault(FIRST.name, ModuleType(FIRST.name))
    try:
        with localcontext():
            exec(FIRST.files[b""], vars(module))  # noqa: S102 (as an import does)
            assert restored_root(cluster) == cluster.state.checkpoints.root_at(last)
    finally:
        del sys.modules[FIRST.name]
