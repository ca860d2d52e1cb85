"""SIGTERM stops a command that runs as PID 1 in a container, where the kernel has no default action for it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.etcd.served import free_address
from tests.helpers.processes.cluster import ENVIRONMENT, make, wait_until

CONTAINER = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"]


def handles_sigterm(pid: int) -> bool:
    caught = Path(f"/proc/{pid}/status").read_text().partition("SigCgt:")[2].split()[0]
    return bool(int(caught, 16) >> (signal.SIGTERM - 1) & 1)


@pytest.mark.slow
@pytest.mark.needs("unshare")
@pytest.mark.parametrize(
    "command",
    [
        "http DIR --listen ADDRESS --timeout 600",
        "etcd DIR --listen ADDRESS",
        "kv watch key --cluster DIR --timeout 600",
        "kv lock key --cluster DIR --timeout 600 -- true",
        "member rotate ca --cluster DIR --timeout 600",
        "replica run DIR/replica-0",
        "sim --seeds 100000",
    ],
)
def test_sigterm_stops_a_waiting_or_busy_command(tmp_path: Path, command: str) -> None:
    if subprocess.run(" ".join([*CONTAINER, "true"]), shell=True, check=False).returncode:  # noqa: S602
        pytest.skip("this user may not make namespaces")
    words = command.replace("DIR", str(make(tmp_path / "c").directory)).replace("ADDRESS", free_address()).split()
    with subprocess.Popen([*CONTAINER, sys.executable, "-m", "bft.cli.main", *words], env=ENVIRONMENT) as container:
        try:
            children = Path(f"/proc/{container.pid}/task/{container.pid}/children")
            wait_until(lambda: any(handles_sigterm(int(pid)) for pid in children.read_text().split()))
            with pytest.raises(subprocess.TimeoutExpired):  # so that the signal arrives after startup
                container.wait(2)
            os.kill(int(children.read_text()), signal.SIGTERM)
            assert container.wait(60) in (0, 128 + signal.SIGTERM)
        finally:
            container.kill()
