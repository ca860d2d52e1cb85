"""Gateways of a cluster of real processes."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from socket import socket
from subprocess import PIPE, Popen

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster

# The `bft` command with frequent progress notifications, so that tests do not wait seconds for one.
_BFT = """
import runpy, bft.gateways.etcd.watches
bft.gateways.etcd.watches.PROGRESS_S = 0.2
runpy.run_module("bft.cli.main", run_name="__main__")
"""


@contextmanager
def gateway(
    cluster: ProcessCluster, *, identity: str = "default", address: str = "", kept: socket | None = None
) -> Iterator[str]:
    """Yields the address of a gateway that runs until the block ends. A `kept` socket is passed as by systemd."""
    address = address or f"127.0.0.1:{free_base_port(1)}"
    options = ["--as", identity, *(["--listen", address] if kept is None else [])]
    command = [sys.executable, "-c", _BFT, "etcd", str(cluster.directory), *options]
    passed = [] if kept is None else [kept.fileno()]
    if kept is not None:
        command = ["bash", "-c", f'LISTEN_FDS=1 LISTEN_PID=$$ exec "$@" 3<&{kept.fileno()}', "bash", *command]
    with Popen(command, env=ENVIRONMENT, stdout=PIPE, pass_fds=passed) as process:
        assert process.stdout is not None
        assert address.encode() in process.stdout.readline()
        try:
            yield address
        finally:
            process.terminate()
    assert process.returncode == 0
