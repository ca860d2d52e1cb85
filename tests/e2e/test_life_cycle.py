"""Both clients are safe across forks, cancellation, Ctrl-C, exit, threads and event loops.

`make test-web` also runs the blocking client under gevent.
"""

import multiprocessing
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import bft
from bft.sync import SyncClient
from tests.helpers.processes.cluster import (
    ENVIRONMENT,
    WEB_BIN,
    WEB_ENVIRONMENT,
    ProcessCluster,
    set_protocol,
    wait_until,
)

pytestmark = pytest.mark.e2e
PYTHON = [sys.executable, "-W", "ignore:This process"]  # Python warns about fork with threads
GEVENT = [f"{WEB_BIN}/python", *PYTHON[1:], "-m", "gevent.monkey", "--module"]
WITH_GEVENT = [pytest.mark.slow, pytest.mark.skipif(not WEB_BIN, reason="run `make test-web`")]
WRITES = {"blocking": 4, "gevent": 4, "asyncio": 1}  # of a scene's four, the asyncio client refuses three


class Program:
    """Runs the scenes of life_cycle.py with one kind of client, on a key or lock of its own."""

    def __init__(self, kind: str, cluster: ProcessCluster, observer: SyncClient, stack: ExitStack) -> None:
        self.kind = kind
        self.name = uuid.uuid4().hex
        self._cluster = cluster
        self._observer = observer
        self._stack = stack

    def start(self, scene: str) -> subprocess.Popen[str]:
        python = [*PYTHON, "-m"]
        environment = ENVIRONMENT
        if self.kind == "gevent":
            python = GEVENT
            environment = WEB_ENVIRONMENT
        command = [*python, "tests.e2e.life_cycle", self.kind, scene, str(self._cluster.directory), self.name]
        process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def run(self, scene: str) -> list[str]:
        return output_of(self.start(scene))

    @property
    def executed_writes(self) -> int:
        entry = self._observer.get(self.name)
        return 0 if entry is None else entry.version

    @property
    def contenders(self) -> int:
        """The number of clients that hold or await the lock."""
        return len(self._observer.range(prefix=self.name).items)


def output_of(process: subprocess.Popen[str]) -> list[str]:
    """Wait for a clean exit, and return the printed lines."""
    output, errors = process.communicate(timeout=120)
    assert (process.returncode, errors) == (0, "")
    return output.splitlines()


@pytest.fixture(scope="module")
def observer(shared: ProcessCluster) -> Iterator[SyncClient]:
    with bft.sync.connect(shared.directory, timeout=120) as client:
        yield client


@pytest.fixture(params=["blocking", "asyncio", pytest.param("gevent", marks=WITH_GEVENT)])
def program(request, shared: ProcessCluster, observer: SyncClient) -> Iterator[Program]:
    with ExitStack() as stack:
        yield Program(request.param, shared, observer, stack)


@pytest.mark.parametrize("scene", ["workers_write", "workers_forked_in_c_write"])
def test_a_forked_workers_call_executes_or_is_refused(program: Program, scene: str):
    lines = program.run(scene)
    assert lines.count("ok") == program.executed_writes == WRITES[program.kind]
    assert all(line.startswith("ClientClosed no") and "fork" in line for line in lines if line != "ok")


def test_a_child_neither_inherits_nor_disturbs_locks_and_connections(program: Program):
    inherited, check, *parent = program.run("child_exits_inside_a_lock")
    assert inherited == "inherited connections: 0"
    assert check.startswith("LeaseLost")
    assert "fork" in check
    assert parent == ["still held: True", "same connections: 4"]


def test_a_watch_stays_with_the_parent(program: Program):
    child, parent = program.run("child_continues_a_watch")
    assert "fork" in child
    assert parent == "second"


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM], ids=["Ctrl-C", "sys.exit"])
def test_an_interrupted_waiter_leaves_the_queue(program: Program, observer: SyncClient, stop: int):
    with observer.lock(program.name, ttl=3600):
        waiter = program.start("takes_a_lock")
        wait_until(lambda: program.contenders == 2)
        waiter.send_signal(stop)
        output_of(waiter)
    wait_until(lambda: program.contenders == 0)


def test_a_cancelled_waiter_leaves_the_queue_and_its_client_still_works(program: Program, observer: SyncClient):
    with observer.lock(program.name, ttl=3600):
        waiter = program.start("gives_up_waiting_and_continues")
        wait_until(lambda: program.contenders == 2)
        waiter.send_signal(signal.SIGINT)
        assert output_of(waiter) == ["left the queue"]


def test_an_interrupted_holder_exits_although_the_cluster_does_not_answer(program: Program, shared: ProcessCluster):
    holder = program.start("takes_a_lock")
    wait_until(lambda: program.contenders == 1)
    with ExitStack() as stack:
        for pid in map(shared.pid, range(shared.n)):
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        holder.send_signal(signal.SIGINT)
        output_of(holder)


def test_exiting_without_closing_releases_the_locks(program: Program):
    program.run("exits_without_closing")
    wait_until(lambda: program.contenders == 0)


def test_exiting_does_not_take_the_lock_from_a_running_block(program: Program):
    assert program.run("exits_while_a_block_is_running") == ["still held: True"]


def test_closing_fails_a_concurrent_waiter_and_removes_it_from_the_queue(program: Program, observer: SyncClient):
    with observer.lock(program.name, ttl=3600):
        (line,) = program.run("closes_while_a_lock_is_awaited")
    assert line.startswith("ClientClosed")
    wait_until(lambda: program.contenders == 0)


def test_closing_releases_a_held_lock_and_tells_its_holder(program: Program):
    (line,) = program.run("closes_inside_a_lock")
    assert line.startswith("LeaseLost")
    wait_until(lambda: program.contenders == 0)


def test_a_closed_client_does_not_reconnect(program: Program):
    assert program.run("calls_after_closing") == ["ClientClosed no the client is closed"]


def test_a_call_from_another_thread_and_loop_executes_or_is_refused(program: Program):
    lines = program.run("threads_with_other_loops_write")
    assert lines.count("ok") == program.executed_writes == WRITES[program.kind]
    assert all("event loop" in line for line in lines if line != "ok")


INHERITED_LOOP = """
import asyncio, importlib, os, sys
import bft

loop = importlib.import_module(sys.argv[1]).new_event_loop()
client = loop.run_until_complete(bft.connect(sys.argv[2], timeout=120).__aenter__())
session = client.status().session
while not client.status().in_flight:  # on a busy machine, the answer can arrive within that one pause
    call = loop.create_task(client.cas(os.urandom(8), None, "once"))
    loop.run_until_complete(asyncio.sleep(0))
if not os.fork():
    try:
        loop.run_until_complete(call)
    except bft.ClientClosed as error:
        print(error.executed, "fork" in str(error), flush=True)
    os._exit(0)
os.wait()
print(bool(loop.run_until_complete(call)), client.status().session == session)
loop.run_until_complete(client.close())
"""


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_that_runs_the_inherited_loop_leaves_calls_to_the_parent(shared: ProcessCluster, loop: str):
    command = [*PYTHON, "-c", INHERITED_LOOP, loop, str(shared.directory)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.stdout, done.stderr) == ("maybe True\nTrue True\n", "")


# --- a blocking client without `with`


def test_a_blocking_client_recovers_from_an_outage_at_its_first_call(cluster: ProcessCluster):
    client = bft.sync.connect(cluster.directory, timeout=120)
    with pytest.raises(bft.Timeout, match="replica") as raised:
        client.put("key", "early", timeout=0.2)
    assert raised.value.executed == "no"
    cluster.up()
    assert client.cas("key", None, "later")
    client.close()


def test_a_blocking_client_closes_with_its_last_reference(shared: ProcessCluster):
    before = set(sys._current_frames())
    revision = bft.sync.connect(shared.directory).put("forgotten", "")
    changes = bft.sync.connect(shared.directory).watch(key="forgotten", since=revision)
    assert next(changes).revision == revision
    del changes
    wait_until(lambda: set(sys._current_frames()) <= before)


def test_an_interrupt_while_entering_a_lock_does_not_leave_it_held(observer: SyncClient, monkeypatch):
    submit = observer._thread._submit

    def interrupted(coroutine) -> None:
        monkeypatch.undo()
        submit(coroutine)
        wait_until(lambda: observer.holder("interrupted") is not None)
        raise KeyboardInterrupt

    monkeypatch.setattr(observer._thread, "_submit", interrupted)
    with pytest.raises(KeyboardInterrupt), observer.lock("interrupted", ttl=3600):
        pass
    wait_until(lambda: observer.holder("interrupted") is None)


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_parent_survives_the_eviction_of_its_session_by_its_children(cluster: ProcessCluster):
    set_protocol(cluster, sessions_per_client_max=8)
    cluster.up()
    with bft.sync.connect(cluster.directory, timeout=120) as client:
        for number in range(8):
            child = multiprocessing.get_context("fork").Process(target=client.put, args=(str(number), ""))
            child.start()
            child.join()
        assert client.cas("7", "", "the parent's")
