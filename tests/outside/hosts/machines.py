"""Debian machines for tests of deployment, each with its own network namespace, file system, sshd and systemd.

They are containers of systemd-nspawn, so they share this machine's kernel and clock, and need root.  A bridge in one
more namespace connects them with the administrator.  No route leads out, so apt and pip find their packages in /srv.
"""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from tests.helpers.processes.cluster import wait_until
from tests.helpers.programs import need
from tests.helpers.repository import ROOT

CACHE: Final = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "bft" / "hosts"
PYTHON: Final = (ROOT / ".python-version").read_text().strip()  # the hosts have it beside Debian's own
_HERE: Final = Path(__file__).parent
_COMMAND_MAX_S: Final = 900


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)


def _images() -> Path:
    """Build the machines' file systems, unless they are in the cache."""
    recipe = _HERE / "images.sh"
    images = CACHE / f"{sha256(recipe.read_bytes()).hexdigest()[:12]}-{PYTHON}"
    (CACHE / "wheels").mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (images / "complete").exists():
            shutil.rmtree(images, ignore_errors=True)
            _run("unshare", "--mount", recipe, images, PYTHON)
    return images


def offer_wheels(requirements: str) -> None:
    """Make the packages of a requirements file available to the machines' pip."""
    done = CACHE / "wheels" / f"{sha256(requirements.encode()).hexdigest()}-{PYTHON}.done"
    if not done.exists():
        wanted = done.with_suffix(".txt")
        wanted.write_text(requirements)
        options = ("--quiet", "--no-deps", "--only-binary=:all:", f"--python-version={PYTHON}", f"--dest={done.parent}")
        _run(sys.executable, "-m", "pip", "download", *options, "--requirement", wanted)
        done.touch()


class Network:
    """The administrator's machine, whose working directory is `home`, and the hosts 10.0.0.1, 10.0.0.2 and so on."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.home = folder / "home"
        self.output = ""  # of all commands so far
        self._folder = folder
        self._stack = stack
        self._images = _images()
        self._name = f"bft-test-{os.getpid()}"
        self._connected: set[int] = set()
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "BFT_"))}
        path = os.pathsep.join([str(folder / "bin"), str(Path(sys.executable).parent), os.environ["PATH"]])
        # Ansible would otherwise reuse its connection to the same address in the previous network, and time out.
        sockets = stack.enter_context(TemporaryDirectory())  # not in `folder`, which is too long for a socket's path
        self.environment = inherited | {"PATH": path, "LC_ALL": "C.UTF-8", "ANSIBLE_SSH_CONTROL_PATH_DIR": sockets}
        self.home.mkdir(parents=True)
        (self.home / "deploy").symlink_to(ROOT / "deploy")
        offer_wheels((ROOT / "deploy" / "requirements.lock").read_text())
        self._configure_ssh()
        self._add_namespace(self._name)
        self.type("ip link add lan up type bridge && ip address add 10.0.0.254/24 dev lan")

    # --- the administrator

    def command(self, text: str) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self._name}", "bash", "-o", "pipefail", "-c", text]

    def start(self, text: str) -> subprocess.Popen[str]:
        """Start a shell command in a process group of its own, with pipes for its input and output."""
        process = subprocess.Popen(
            self.command(text),
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
        )
        self._stack.callback(kill, process)
        return process

    def type(self, text: str, *, code: int = 0) -> str:
        """Run a shell command, which must end with this exit code, and return its output."""
        process = self.start(text)
        output, _ = process.communicate(timeout=_COMMAND_MAX_S)
        self.output += output
        sys.stdout.write(f"$ {text}\n{output}")
        sys.stdout.flush()
        assert process.returncode == code, f"`{text}` ended with {process.returncode}:\n{output[-2000:]}"
        return output

    def _configure_ssh(self) -> None:
        """Wrap OpenSSH's programs, because they find the user's configuration without looking at HOME."""
        folder = self._folder
        for key in ("user_key", "host_key"):
            _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key)
        (folder / "known_hosts").write_text(f"* {(folder / 'host_key.pub').read_text()}")
        (folder / "ssh_config").write_text(
            f"User admin\nIdentityFile {folder}/user_key\nUserKnownHostsFile {folder}/known_hosts\n"
            "KexAlgorithms curve25519-sha256\n"  # the default takes several times as much CPU time
        )
        (folder / "bin").mkdir()
        for program in ("ssh", "scp", "sftp"):
            wrapper = folder / "bin" / program
            wrapper.write_text(f'#!/bin/sh\nexec {shutil.which(program)} -F {folder}/ssh_config "$@"\n')
            wrapper.chmod(0o755)

    # --- the hosts

    def disk(self, host: int) -> Path:
        """Return the folder that contains everything that a host has written."""
        return self._folder / f"host-{host}" / "disk"

    def boot(self, *hosts: int, image: str = "python") -> None:
        """Start hosts with the image `python` or `bare`, and wait until they accept ssh."""
        for host in hosts:
            self._connect(host)
            self.disk(host).mkdir(parents=True, exist_ok=True)
            arguments = [f"{self._name}-{host}", self._images / image, CACHE / "wheels"]
            with (self.disk(host).parent / "console.log").open("ab") as log:
                self._running[host] = subprocess.Popen(
                    ["unshare", "--mount", _HERE / "boot.sh", *map(str, arguments)],
                    cwd=self.disk(host).parent,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
        wait_until(lambda: all(map(self._is_up, hosts)))

    def power_off(self, host: int) -> None:
        """Kill all processes of a host at once, after pulling its cable, so that they close no connection."""
        process = self._running.pop(host, None)
        if process is None:
            return
        _run("ip", "-n", self._name, "link", "set", f"host{host}", "down")
        while process.poll() is None:
            for group in self._control_groups(host):
                with suppress(OSError):
                    for pid in {*map(int, (group / "cgroup.procs").read_text().split())} - {process.pid}:
                        os.kill(pid, signal.SIGKILL)
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.2)
        for group in self._control_groups(host):
            group.rmdir()

    def move(self, host: int, address: str) -> None:
        _run("ip", "-n", f"{self._name}-{host}", "address", "flush", "dev", "eth0")
        _run("ip", "-n", f"{self._name}-{host}", "address", "add", f"{address}/24", "dev", "eth0")

    def wipe(self, host: int) -> None:
        self.power_off(host)
        shutil.rmtree(self.disk(host).parent)

    def _control_groups(self, host: int) -> list[Path]:
        """Return the groups that boot.sh and the host's systemd have created, the innermost first."""
        listed = self.disk(host).parent / "control_groups"
        tops = listed.read_text().split() if listed.exists() else []
        return [Path(group) for top in tops for group, _, _ in os.walk(top, topdown=False)]

    def _is_up(self, host: int) -> bool:
        assert self._running[host].poll() is None, (self.disk(host).parent / "console.log").read_text()
        command = self.command(f"ssh -oBatchMode=yes -oConnectTimeout=5 10.0.0.{host} true")
        return not subprocess.run(command, env=self.environment, input=b"", capture_output=True, check=False).returncode

    def _connect(self, host: int) -> None:
        name = f"{self._name}-{host}"
        if host not in self._connected:
            self._connected.add(host)
            self._add_namespace(name)
            self._stack.callback(self.power_off, host)
            _run("ip", "-n", self._name, "link", "add", f"host{host}", "type", "veth", "peer", "eth0", "netns", name)
            _run("ip", "-n", name, "address", "add", f"10.0.0.{host}/24", "dev", "eth0")
            _run("ip", "-n", name, "link", "set", "eth0", "up")
        _run("ip", "-n", self._name, "link", "set", f"host{host}", "up", "master", "lan")

    def _add_namespace(self, name: str) -> None:
        _run("ip", "netns", "add", name)
        self._stack.callback(_run, "ip", "netns", "delete", name)
        _run("ip", "-n", name, "link", "set", "lo", "up")


def kill(process: subprocess.Popen[str]) -> None:
    """Kill a command of `Network.start` with its children, unless it has ended."""
    with process:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def network_in(folder: Path) -> Iterator[Network]:
    """Yield a network without hosts, or skip the test if this process cannot create one."""
    if os.geteuid() or subprocess.run(["unshare", "--mount", "--net", "true"], check=False).returncode:
        pytest.skip("the hosts need root, and the right to create namespaces")
    need("ansible-playbook", "dpkg-scanpackages", "ip", "micromamba", "mmdebstrap", "ssh", "systemd-nspawn")
    with ExitStack() as stack:
        yield Network(folder, stack)
