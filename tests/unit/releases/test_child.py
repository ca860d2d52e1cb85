"""A function runs in a child process, which leaves its parent as it was."""

import asyncio
import importlib
import multiprocessing
import os
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from bft.releases.child import ChildFailed, in_child


def test_a_result_larger_than_a_pipe_is_returned():
    assert in_child(lambda: bytes(1 << 20)) == bytes(1 << 20)


def test_an_error_keeps_its_type_and_its_traceback():
    def look_up() -> None:
        raise KeyError("fee")

    with pytest.raises(KeyError, match="fee") as caught:
        in_child(look_up)
    assert "in look_up" in str(caught.value.__cause__)


def test_an_error_of_the_service_does_not_import_it_into_the_parent(tmp_path, monkeypatch):
    (tmp_path / "overdraft.py").write_text("class Overdrawn(Exception): ...\ndef pay(): raise Overdrawn('by 5')")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ChildFailed, match="Overdrawn: by 5"):
        in_child(lambda: importlib.import_module("overdraft").pay())
    assert "overdraft" not in sys.modules


@pytest.mark.parametrize(
    ("work", "told"),
    [
        (lambda: sys.exit("no licence"), r"called exit\('no licence'\)"),
        (lambda: os._exit(0), "exit code 0"),
        (lambda: signal.raise_signal(signal.SIGKILL), "killed by signal 9"),
    ],
    ids=["sys.exit", "os._exit", "killed"],
)
def test_a_child_that_ends_without_an_answer_is_an_error(work, told):
    with pytest.raises(ChildFailed, match=told):
        in_child(work)


def test_a_child_dies_with_its_parent():
    def kill_parent() -> None:
        ours.close()
        os.kill(os.getppid(), signal.SIGKILL)
        theirs.recv(1)

    ours, theirs = socket.socketpair()
    with ours:
        with theirs, pytest.raises(ChildFailed):
            in_child(lambda: in_child(kill_parent))
        assert ours.recv(1) == b""


async def test_a_signal_in_the_child_does_not_reach_the_event_loop_of_the_parent():
    def handle_own_signal() -> None:
        signal.signal(signal.SIGUSR1, lambda *_: None)
        signal.raise_signal(signal.SIGUSR1)

    received: asyncio.Queue[int] = asyncio.Queue()
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        asyncio.get_running_loop().add_signal_handler(number, received.put_nowait, number)
    in_child(handle_own_signal)
    signal.raise_signal(signal.SIGUSR2)
    assert await received.get() == signal.SIGUSR2


async def test_a_child_can_run_its_own_event_loop():
    assert in_child(lambda: asyncio.run(asyncio.sleep(0, "done"))) == "done"


def test_any_thread_can_start_a_child_without_a_warning(recwarn):
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(in_child, os.getppid).result() == os.getpid()
    assert not recwarn.list


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # the threads of pytest-xdist
def test_a_worker_of_a_pool_can_start_a_child():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        assert pool.apply(in_child, (os.getppid,)) == pool.apply(os.getpid)


def test_a_fresh_child_has_its_own_hash_seed_even_if_the_environment_fixes_one(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "0")
    assert in_child(partial(os.getenv, "PYTHONHASHSEED"), is_fresh=True) == "random"
