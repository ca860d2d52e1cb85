"""Follows a page on which several parties type commands, each party in a directory of its own.

In a block, `north$ COMMAND` is typed by north.  The following lines must be among the output, and `...` in a line
stands for any text.  A command that is shown to wait for other members runs until the end of its block.  A command that
ends with `&` runs until `kill %1`, which stops the oldest such command, and then all must succeed.  A block of TOML
or Python that begins with `# PATH` is that file.  `export` lasts for the party's later commands.  A party
that exports `PATH` uses the `bft` that is installed there.  Only the ports differ from the page.
"""

import contextlib
import glob
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from string import Template
from typing import NamedTuple
from unittest import mock

from bft.cli import main
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ENVIRONMENT, redirected
from tests.helpers.repository import ROOT

_WAITS = ("waiting for the approvals of ", "waiting: ")
_CONFIRMED = "[y/N]: y"
_INIT_OF_EACH = re.compile(r"for m in (.*); do (bft member init .*); done")


class Typed(NamedTuple):
    party: str
    command: str
    output: str


class Transcript:
    def __init__(self, page: Path, root: Path) -> None:
        self._base_port = free_base_port(10)
        self.sections = self.sections_of(page)
        self.root = root
        self.public = root / "public"
        self.public.mkdir()
        self.typed: list[Typed] = []
        self.travelled: set[bytes] = set()  # every version of every file that was ever in `public`
        self._waiting: list[subprocess.Popen[str]] = []
        self._exported: dict[str, dict[str, str]] = {}  # by party
        self._jobs: list[subprocess.Popen[str]] = []

    def with_own_ports(self, text: str) -> str:
        return re.sub(r"\b710(\d)\b", lambda port: str(self._base_port + int(port[1])), text)

    def sections_of(self, page: Path) -> dict[str, str]:
        text = self.with_own_ports(page.read_text())
        return dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL))

    def follow(self, heading: str) -> None:
        for language, block in re.findall(r"^```(\w*)\n(.*?)^```$", self.sections[heading], re.MULTILINE | re.DOTALL):
            if language == "toml" or block.startswith("# ../public/"):
                file = self.public / block.split()[1]
                file.parent.mkdir(exist_ok=True)
                file.write_text(block)
            elif not language:
                self.run(block)

    def run(self, block: str) -> None:
        before, *parts = re.split(r"^(\w+)\$ (.*)\n", block, flags=re.MULTILINE)
        assert not before
        for party, command, shown in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            (self.root / party).mkdir(exist_ok=True)
            exported = self._exported.setdefault(party, {})
            if command.startswith("export "):
                known = ENVIRONMENT | exported | {"PWD": str(self.root / party)}
                words = Template(command).safe_substitute(known).split()[1:]
                exported.update([word.partition("=")[::2] for word in words])
                continue
            with contextlib.chdir(self.root / party), _with_variables(exported):
                code, output = self._type(command, shown, has_own_bft="PATH" in exported)
            context = f"{party}$ {command}\n{output}"
            assert bool(code) == ("\nerror: " in f"\n{shown}" or "makes no progress" in shown), context
            for line in shown.replace(_CONFIRMED, "[y/N]: ...").splitlines():
                pattern = ".*".join(map(re.escape, line.split("...")))
                assert re.search(f"^{pattern}$", output, re.MULTILINE), f"no line {line!r} after {context}"
            self.typed.append(Typed(party, command, output))
            self.travelled |= {path.read_bytes() for path in self.public.rglob("*") if path.is_file()}
        while self._waiting:
            output, _ = self._waiting[-1].communicate()
            assert self._waiting.pop().returncode == 0, output

    def kill_jobs(self) -> None:
        for process in (*self._waiting, *self._jobs):
            process.kill()
            process.communicate()
        self._waiting.clear()
        self._jobs.clear()

    def close(self) -> None:
        self.kill_jobs()
        launcher.stop([*self.root.glob("*/*/replica-*")], grace_s=2.0)

    def _type(self, command: str, shown: str, *, has_own_bft: bool) -> tuple[int, str]:
        if command.endswith(" &"):
            return 0, self._start_job(command.removesuffix(" &"), shown)
        if command == "kill %1":
            return self._end_jobs()
        answers = "y\n" * shown.count(_CONFIRMED)
        if has_own_bft:
            process = _in_a_shell(f"{command} <<< {shlex.quote(answers)}")
        elif loop := _INIT_OF_EACH.fullmatch(command):
            # The chosen ports are reserved only while their process lives, and other tests look for ports too.
            commands = [loop[2].replace("$m", member) for member in loop[1].split()]
            codes, outputs = zip(*[_in_this_process(each, answers) for each in commands], strict=True)
            return max(codes), "".join(outputs)
        elif command.startswith("bft ") and ">" not in command and not any(each in shown for each in _WAITS):
            return _in_this_process(command, answers)
        else:
            process = _in_a_shell(_with_this_bft(command))
        self._waiting.append(process)
        assert process.stdout is not None
        output = ""
        for line in process.stdout:
            output += line
            if line.startswith(_WAITS):
                return 0, output
        self._waiting.pop().communicate()
        return process.returncode, output

    def _start_job(self, command: str, shown: str) -> str:
        """Returns as many lines of the output as the page shows."""
        self._jobs.append(process := _in_a_shell(_with_this_bft(f"exec {command}")))
        assert process.stdout is not None
        return "".join(islice(process.stdout, shown.count("\n")))

    def _end_jobs(self) -> tuple[int, str]:
        self._jobs[0].terminate()
        output = "".join(process.communicate()[0] for process in self._jobs)
        ended, self._jobs = self._jobs, []
        return any(process.returncode for process in ended), output


@contextlib.contextmanager
def example(heading: str, folder: str, root: Path) -> Iterator[Transcript]:
    """Follow a section of docs/coding/examples.md, as `owner`, in a copy of a folder of docs/examples.

    The caller follows the subsections, which become the transcript's sections.
    """
    shutil.copytree(ROOT / "docs" / "examples" / folder, root / "owner")
    with (
        mock.patch.dict(ENVIRONMENT, PATH=f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}"),
        contextlib.closing(Transcript(ROOT / "docs" / "coding" / "examples.md", root)) as transcript,
    ):
        opening, *parts = re.split(r"^### (.*)\n", transcript.sections[heading], flags=re.MULTILINE)
        transcript.sections = {heading: opening} | dict(zip(parts[::2], parts[1::2], strict=True))
        transcript.follow(heading)
        yield transcript


@contextlib.contextmanager
def _with_variables(exported: dict[str, str]) -> Iterator[None]:
    """Set the variables both for shell commands and for commands in this process."""
    import_path = [exported["PYTHONPATH"], *sys.path] if "PYTHONPATH" in exported else sys.path
    with (
        mock.patch.dict(os.environ, exported),
        mock.patch.dict(ENVIRONMENT, exported),
        mock.patch("sys.path", import_path),
    ):
        yield


def _with_this_bft(command: str) -> str:
    return re.sub(r"\bbft ", f"{shlex.quote(sys.executable)} -m bft.cli.main ", command, count=1)


def _in_a_shell(script: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        ["bash", "-c", script], env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def _in_this_process(command: str, answers: str) -> tuple[int, str]:
    """Run the command in this process, because starting Python for each one would dominate the run time."""
    words = [each for word in shlex.split(command) for each in (glob.glob(word) if "*" in word else [word])]  # noqa: PTH207
    with redirected() as printed, mock.patch("sys.stdin", io.StringIO(answers)):
        code = main.run(words[1:])
    return code, printed().replace("[y/N]: ", "[y/N]: \n")  # a terminal echoes the end of the answer
