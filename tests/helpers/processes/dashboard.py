"""Serve the dashboard, and fetch its pages."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from bft.errors import ExitCode


@contextmanager
def served(cluster: Path) -> Iterator[str]:
    """Run `bft cluster dashboard` in a separate process and yield its address; then stop it with SIGINT."""
    command = [sys.executable, "-m", "bft.cli.main", "cluster", "dashboard", str(cluster), "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            (address,) = re.findall(r"http://(\S+)/", process.stdout.readline())
            yield address
        finally:
            process.send_signal(signal.SIGINT)
        assert process.wait(timeout=30) == ExitCode.OK


def fetch(address: str, path: str) -> tuple[str | None, str]:
    """Return the response's content security policy and body."""
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.getheader("Content-Security-Policy"), answer.read().decode()
