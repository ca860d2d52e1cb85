"""Today's code and earlier releases, each run as a separate program.

An earlier release comes from the repository's history, and is installed once into the user's cache.
`python -m tests.helpers.processes.old_releases` does that ahead of the tests.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Final

import bft
from bft.protocol.rules.versions import NEWEST
from tests.helpers.processes.cluster import found_again
from tests.helpers.repository import ROOT

OLD_VERSION: Final = "0.6.0"
OLD_EXECUTION: Final = 6  # the newest version of execution that the old release knows
SWITCHED_EXECUTION: Final = min(OLD_EXECUTION, NEWEST - 1)  # the newest of these from which today's code can switch
BRIDGE_VERSION: Final = "0.4.0"  # the last release that runs the retired versions of execution
UNCONFINED_VERSION: Final = "0.5.0"  # the last release that founds a cluster with an unconfined service

_COMMITS: Final = {
    OLD_VERSION: "a7465fdb1cf2636cb408eb08ee20462ff7654acc",
    UNCONFINED_VERSION: "7b273a33b0bd7482d606d172cf8b1c34b44100cb",
    BRIDGE_VERSION: "6713bd883598add36fdd97221a0ec9b78a47216d",
}
_LOCK: Final = "deploy/requirements-dev.lock"  # the only lock that includes the gateways' dependencies
_PIP: Final = (sys.executable, "-I", "-m", "pip", "--quiet", "--disable-pip-version-check", "--no-input")
_COMMAND_MAX_S: Final = 240


class MissingHistory(Exception):
    """An earlier release cannot be installed, because its commit is not available."""


@dataclass(frozen=True)
class Release:
    """An installation of bft.  Its processes import only from that installation and from `import_path`."""

    version: str
    python: Path
    import_path: tuple[Path, ...]

    @property
    def script(self) -> Path:
        """The `bft` command, which is public, unlike the module that implements it."""
        return self.python.with_name("bft")

    def with_service(self, folder: Path) -> Release:
        """The same installation, which finds the service's code in `folder`."""
        return replace(self, import_path=(folder, *self.import_path))

    def start(self, *arguments: str | Path, log: Path) -> subprocess.Popen[bytes]:
        """Start Python in the background, with a pipe as its input."""
        with log.open("ab") as output:
            return subprocess.Popen(
                self._command(*arguments), env=self._environment(), stdin=subprocess.PIPE, stdout=output, stderr=output
            )

    def run(self, *arguments: str | Path, code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run Python, which must end with the given exit code."""
        done = subprocess.run(
            self._command(*arguments),
            env=self._environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_MAX_S,
            check=False,
        )
        command = " ".join(map(str, arguments))
        assert done.returncode == code, f"{self.version}: `{command}` ended with {done.returncode}\n{done.stderr}"
        return done

    def bft(self, *arguments: str | Path) -> str:
        """Run the release's `bft` command, which must succeed, and return its standard output."""
        return self.run(self.script, *arguments).stdout

    def bft_error(self, *arguments: str | Path, code: int) -> str:
        """Run the release's `bft` command, which must end with the given exit code, and return its error output."""
        return self.run(self.script, *arguments, code=code).stderr

    def _command(self, *arguments: str | Path) -> list[str | Path]:
        return [self.python, "-P", *arguments]  # -P keeps the working directory off the import path

    def _environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "BFT_"))}
        return inherited | {"PYTHONPATH": os.pathsep.join(map(str, self.import_path))}


NEW: Final = Release(bft.__version__, Path(sys.executable), (ROOT, ROOT / "crypto"))


def old_release(version: str = OLD_VERSION) -> Release:
    """Return an earlier release, and install it first if necessary.  Raises MissingHistory."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "bft"
    cache.mkdir(parents=True, exist_ok=True)
    name = f"release-{_COMMITS[version][:8]}-{sys.implementation.cache_tag}"
    environment = cache / name
    python = environment / "bin" / "python"
    ready = environment / ".ready"
    with (cache / f"{name}.lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several workers of pytest may get here at once
        if not (ready.exists() and python.exists()):
            ready.unlink(missing_ok=True)
            _install(version, environment, lock)
            ready.touch()
    release = Release(version, python, ())
    _assert_isolated(release, environment)
    return release


def _install(version: str, environment: Path, lock: IO[bytes]) -> None:
    def run(*command: str | Path) -> None:
        # The child inherits the lock, so that it keeps other installers out even if this process is killed.
        subprocess.run(command, check=True, pass_fds=[lock.fileno()])

    shutil.rmtree(environment, ignore_errors=True)  # the remains of an interrupted installation
    with tempfile.TemporaryDirectory() as source:
        unpack_old_sources(Path(source), version)
        run(sys.executable, "-I", "-m", "venv", "--without-pip", environment)
        install = (*_PIP, "--python", environment, "install")
        run(*install, "--no-compile", "--no-deps", "--require-hashes", "--requirement", Path(source, _LOCK))
        run(*install, "--no-deps", "--no-build-isolation", source)


def unpack_old_sources(folder: Path, version: str = OLD_VERSION) -> None:
    """Write the files of an earlier release into a new or empty folder.  Raises MissingHistory."""
    commit = _COMMITS[version]
    if shutil.which("git") is None:
        raise MissingHistory(f"cannot install release {version}: git is not installed")
    done = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        raise MissingHistory(
            f"cannot install release {version} from commit {commit[:8]} ({done.stderr.decode().strip()}): "
            "use a full clone of the repository, or run `git fetch --unshallow`"
        )
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", folder], input=done.stdout, check=True)


def set_execution(directory: Path, version: int) -> None:
    """Change the version of execution of a cluster that the old release has founded, and that has not run yet.

    `bft cluster init` has no option for this.
    """
    text = (directory / "cluster.toml").read_text()
    assert f'execution = "{OLD_EXECUTION}.' in text
    found_again(directory, text.replace(f'execution = "{OLD_EXECUTION}.', f'execution = "{version}.'))


def _assert_isolated(release: Release, environment: Path) -> None:
    script = "import bft, bft_crypto; print(bft.__version__, bft.__file__, bft_crypto.__file__, sep='\\n')"
    version, *files = release.run("-c", script).stdout.splitlines()
    assert version == release.version, f"expected release {release.version} in {environment}, found {version}"
    for file in files:
        assert Path(file).resolve().is_relative_to(environment.resolve()), f"release {version} imports {file}"


if __name__ == "__main__":
    try:
        old_release()
    except MissingHistory as error:
        sys.exit(f"error: {error}")
