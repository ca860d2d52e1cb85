"""Runs TLC, and distinguishes a verdict on the specification from a failure of TLC itself."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

JAR_VARIABLE = "TLA2TOOLS"
_JAVA = ("java", "-Xmx1500m", "-Xss16m", "-XX:+UseSerialGC")
_QUICK_START = "-XX:TieredStopAtLevel=1"  # the optimising compiler costs a short run more than it saves


class TlcFailed(Exception):
    """TLC reached no verdict: the failure says nothing about the protocol or the run."""


@dataclass(frozen=True, slots=True)
class Verdict:
    states: int  # distinct
    violated: str | None  # an invariant; None: TLC explored every state
    output: str


def tla_set(items: Iterable[object]) -> str:
    return "{" + ", ".join(map(str, items)) + "}"


def missing_tool() -> str | None:
    """Why TLC cannot run here, and what to do."""
    jar = os.environ.get(JAR_VARIABLE, "")
    if not Path(jar).is_file():
        problem = f"{jar} is no file" if jar else f"{JAR_VARIABLE} is not set"
        return f"{problem}: name the TLA+ tools with make spec {JAR_VARIABLE}=/path/to/tla2tools.jar"
    return None if shutil.which("java") else "no java on PATH: install Java 11 or newer"


def check(module: str, config: str, *, generated: Mapping[str, str] | None = None, is_long: bool = False) -> Verdict:
    """Explore `module` of this folder with one worker; `generated` holds further modules by name."""
    with tempfile.TemporaryDirectory(prefix="bft-spec-") as directory:
        for source in Path(__file__).parent.glob("*.tla"):
            shutil.copy(source, directory)
        for name, text in (generated or {}).items():
            Path(directory, f"{name}.tla").write_text(text)
        Path(directory, f"{module}.cfg").write_text(config)
        java = (*_JAVA, *(() if is_long else (_QUICK_START,)), f"-Djava.io.tmpdir={directory}")
        jar = str(Path(os.environ[JAR_VARIABLE]).resolve())
        command = (*java, "-cp", jar, "tlc2.TLC", "-deadlock", "-workers", "1", module)
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return verdict_of(done.stdout + done.stderr)


def verdict_of(output: str) -> Verdict:
    """Raises `TlcFailed` unless TLC says that it finished or that an invariant is violated.

    After an error in an expression TLC prints a number of states too, which looks like that of a refused run.
    """
    counts = re.findall(r"^\d+ states generated, (\d+) distinct states found", output, re.MULTILINE)
    violated = re.search(r"^Error: Invariant (\w+) is violated", output, re.MULTILINE)
    if not counts or not (violated or "Model checking completed. No error has been found." in output):
        raise TlcFailed(output[:3000])
    return Verdict(int(counts[-1]), violated[1] if violated else None, output)
