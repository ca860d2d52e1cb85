"""`bft bench run --hosts` over a real sshd: the short form for CI."""

import getpass
import inspect
import json
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from bft.cli import main
from bft.errors import EnvironmentFailure, ExitCode
from bft_bench import janitor
from bft_bench.hosts import connection, installations
from tests.e2e.loopback_hosts import ADDRESSES, LoopbackHosts, loopback_hosts
from tests.helpers.processes.cluster import redirected, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.fixture
def hosts(tmp_path, monkeypatch) -> Iterator[LoopbackHosts]:
    with loopback_hosts(tmp_path / "hosts", {"BFT_DATA": str(tmp_path / "production")}) as hosts:
        monkeypatch.setenv("PATH", hosts.path)
        yield hosts


def test_an_equivocator_is_measured_on_other_hosts_and_nothing_stays_there(tmp_path, hosts):
    second = f"{getpass.getuser()}@b"
    load = "--rate 50 --clients 1 --keys 50 --warmup 0 --duration 4 --behaviour 0=equivocate@0.5s"
    out = tmp_path / "out"
    with redirected() as printed:
        code = main.run(["bench", "run", "--hosts", f"a,a,{second},{second}", "--out", str(out), *load.split()])
    assert code == ExitCode.OK, printed()
    wait_until(lambda: not hosts.leftovers())  # the command waits only briefly for a busy host
    assert not (tmp_path / "production").exists()
    document = json.loads((out / "result.json").read_text())
    assert document["safe"]
    assert document["figures"]["faults"][0]["convicted_after_s"] is not None
    assert document["figures"]["cpu_us_per_operation"] > 0
    assert [host["address"] for host in document["hosts"]] == [ADDRESSES[alias] for alias in "aabb"]
    for replica, host in enumerate(document["hosts"]):
        assert host["machine"]["cpu"] == document["machine"]["cpu"]
        assert [ms > 0 for ms in host["round_trips_ms"]] == [other != replica for other in range(4)]
        assert host["address"] in (out / f"replica-{replica}.log").read_text()


async def test_a_host_that_hears_nothing_kills_even_a_frozen_process_but_only_its_own(tmp_path, hosts, monkeypatch):
    monkeypatch.setattr(connection, "SILENCE_S", 5)
    alive, silent = owners = [installations.connect("a"), installations.connect("a")]
    processes = []
    try:
        for owner in owners:
            directory = await owner.call("create", inspect.getsource(janitor), returns=str)
            command = [sys.executable, "-c", "import signal; signal.raise_signal(signal.SIGSTOP)", directory]
            processes.append(subprocess.Popen(command, start_new_session=True))  # noqa: ASYNC220
        silent._process.send_signal(signal.SIGSTOP)
        wait_until(lambda: len(list(hosts.scratch.iterdir())) < 2)  # also blocks the event loop
        assert [process.poll() for process in processes] == [None, -signal.SIGKILL]
        silent._process.send_signal(signal.SIGCONT)
        with pytest.raises(EnvironmentFailure, match="lost the connection to a"):
            await silent.watch()
        assert not alive.is_lost
    finally:
        connection.close_all(owners)
        for process in processes:
            process.kill()
            process.wait()


def test_an_unreachable_host_is_named_and_the_others_are_cleaned_up(tmp_path, hosts):
    with redirected() as printed:
        code = main.run(["bench", "run", "--hosts", "a,b,c,127.0.0.9", "--out", str(tmp_path / "out")])
    assert code == EnvironmentFailure.exit_code
    assert "could not reach 127.0.0.9" in printed().splitlines()[-1]
    wait_until(lambda: not hosts.leftovers())  # the command waits only briefly for a busy host
