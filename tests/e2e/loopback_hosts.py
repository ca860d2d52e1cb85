"""Hosts that are loopback addresses of this machine, behind a real sshd with throw-away keys."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bft.ops.free_addresses import free_base_port
from bft_bench.hosts.installations import PYTHON
from tests.helpers.processes.cluster import wait_until
from tests.helpers.programs import need

SSHD = "/usr/sbin/sshd"
ADDRESSES = {"a": "127.0.0.2", "b": "127.0.0.3", "c": "127.0.0.4", "d": "127.0.0.5"}  # by ssh's alias


@dataclass(frozen=True)
class LoopbackHosts:
    path: str  # a value for PATH whose `ssh` knows the aliases, and reads nothing in ~/.ssh
    scratch: Path  # TMPDIR and HOME on the hosts

    def processes(self) -> dict[int, str]:
        """Return the command lines that mention the hosts' files, by process ID."""
        found = {}
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                found[int(file.parent.name)] = file.read_text(errors="replace").replace("\0", " ")
        return {pid: line for pid, line in found.items() if str(self.scratch) in line}

    def leftovers(self) -> list[object]:
        return [*self.scratch.iterdir(), *self.processes().values()]


@contextmanager
def loopback_hosts(directory: Path, variables: Mapping[str, str] | None = None) -> Iterator[LoopbackHosts]:
    """Run the sshd in a new directory.  Its sessions have this user, this Python, pip's settings and `variables`."""
    need("ssh", "ssh-keygen", SSHD)
    for name in ("bin", "host-bin", "scratch"):
        (directory / name).mkdir(parents=True)
    for name in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / name], check=True)
    port = free_base_port(1, kinds=1, host=ADDRESSES["a"])
    _configure_client(directory, port)
    _configure_server(directory, port, variables or {})
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)  # root's sshd confines its children to this empty directory
    log = directory / "sshd.log"
    with subprocess.Popen([SSHD, "-D", "-f", directory / "sshd_config", "-E", log]) as server:
        try:
            wait_until(lambda: (directory / "sshd.pid").exists() or server.poll() is not None)
            assert server.poll() is None, log.read_text()
            yield LoopbackHosts(f"{directory / 'bin'}:{os.environ['PATH']}", directory / "scratch")
        finally:
            server.terminate()


def _configure_client(directory: Path, port: int) -> None:
    (directory / "known_hosts").write_text(f"loopback {(directory / 'host.pub').read_text()}")
    lines = [
        f"Port {port}",
        f"IdentityFile {directory / 'user'}",
        "IdentityAgent none",
        f"UserKnownHostsFile {directory / 'known_hosts'}",
        "HostKeyAlias loopback",
        "KexAlgorithms curve25519-sha256",  # much cheaper than the default
        *[f"Host {alias}\nHostName {address}" for alias, address in ADDRESSES.items()],
    ]
    (directory / "ssh_config").write_text("\n".join(lines) + "\n")
    command = shlex.join([str(shutil.which("ssh")), "-F", str(directory / "ssh_config")])
    wrapper = directory / "bin" / "ssh"
    wrapper.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    wrapper.chmod(0o755)


def _configure_server(directory: Path, port: int, variables: Mapping[str, str]) -> None:
    (directory / "host-bin" / PYTHON).symlink_to(Path(sys.executable).resolve())
    environment = {
        "PIP_CONFIG_FILE": Path.home() / ".config/pip/pip.conf",
        **{name: value for name, value in os.environ.items() if name.startswith("PIP_") or "_PROXY" in name.upper()},
        "PATH": f"{directory / 'host-bin'}:/usr/bin:/bin",
        "HOME": directory / "scratch",
        "TMPDIR": directory / "scratch",
        **variables,
    }
    lines = [
        *[f"ListenAddress {address}:{port}" for address in ADDRESSES.values()],
        f"HostKey {directory / 'host'}",
        f"PidFile {directory / 'sshd.pid'}",
        f"AuthorizedKeysFile {directory / 'user.pub'}",
        "AuthenticationMethods publickey",
        "PermitUserRC no",
        "StrictModes no",  # everybody can write to the parent of a temporary directory
        "SetEnv " + " ".join(f'"{name}={value}"' for name, value in environment.items()),
    ]
    (directory / "sshd_config").write_text("\n".join(lines) + "\n")
