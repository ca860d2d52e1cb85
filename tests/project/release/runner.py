"""Runs the parts of a step within the step's budget, and remembers how each ended."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Literal

ROOT: Final = Path(__file__).resolve().parents[3]
_CLEAN_UP_S: Final = 30
# Where pytest puts `tmp_path`.  Each attempt gets its own, so the variable also identifies the attempt's processes.
_SCRATCH: Final = "PYTEST_DEBUG_TEMPROOT"
_FAILURES: Final = ("failed", "over budget")

Ending = Literal["passed", "passed only on a later attempt", "failed", "over budget", "interrupted"]


@dataclass(frozen=True, slots=True)
class Part:
    """One command, which passes with exit code 0.  A part that two steps name runs once."""

    name: str
    command: Sequence[str]
    inputs: str  # the fingerprint of the files on which its result depends
    progress: Path | None = None  # the file with which the command itself goes on where it stopped


@dataclass(frozen=True, slots=True)
class Step:
    """One row of the table."""

    name: str
    title: str
    budget_s: float
    parts: Sequence[Part]
    counts: Callable[[list[str]], str]  # from the logs of the parts that have ended
    jobs: int = 1


@dataclass(slots=True)
class Outcome:
    commit: str
    scratch: str  # the folder with the clusters of its tests, which is deleted if they pass
    has_failed: bool = False  # in any attempt
    ending: Ending = "interrupted"  # until the part is known to have ended otherwise
    seconds: float = 0


class Runner:
    """Keeps the outcomes and the logs of each part for as long as its inputs are unchanged.

    Each part has its own files, so two runners can work on different steps at the same time.
    """

    def __init__(self, folder: Path, commit: str, environment: Mapping[str, str]) -> None:
        self._folder = folder
        self._commit = commit
        self._environment = environment
        self._folder.mkdir(parents=True, exist_ok=True)
        self._tried: dict[str, Outcome] = {}

    def forget(self, step: Step) -> None:
        """Discard the step's outcomes.  Failed attempts keep their logs, and the table still counts them."""
        for part in step.parts:
            self._tried.pop(part.name, None)
            self._file(part, "outcome").unlink(missing_ok=True)
            if part.progress:
                part.progress.unlink(missing_ok=True)

    def has_passed(self, step: Step) -> bool:
        return bool(step.parts) and all(self._ending(part) == "passed" for part in step.parts)

    def run(self, step: Step) -> None:
        """Run the parts that have not passed yet.  After this call, also after Ctrl-C, none of them is running."""
        waiting = [part for part in step.parts if self._ending(part) != "passed" and part.name not in self._tried]
        running: dict[subprocess.Popen[bytes], Part] = {}
        now = time.monotonic()
        deadline = now + step.budget_s
        try:
            while waiting or running:
                while waiting and len(running) < step.jobs:
                    part = waiting.pop(0)
                    running[self._start(part)] = part
                time.sleep(0.05)
                before, now = now, time.monotonic()
                for part in running.values():
                    self._tried[part.name].seconds += (now - before) / len(running)  # they add up to the step's time
                for process in list(running):
                    if process.poll() is not None:
                        self._end(step, running.pop(process), "failed" if process.returncode else "passed")
                    elif now > deadline:
                        _stop([process])
                        self._end(step, running.pop(process), "over budget")
                if now > deadline:
                    return
        finally:
            for part in running.values():
                self._save(part)
            try:
                _stop(list(running))
            finally:  # also after a second Ctrl-C
                for part in running.values():
                    _kill_descendants(self._tried[part.name])

    def table(self, steps: Sequence[Step]) -> str:
        rows = [
            f"| {step.title} | {self._result(step)} | {self._time(step)} | {self._commits(step)} |\n" for step in steps
        ]
        return f"| check of {self._commit} | result | time | ran on |\n|---|---|---|---|\n{''.join(rows)}"

    def _start(self, part: Part) -> subprocess.Popen[bytes]:
        outcome = Outcome(self._commit, tempfile.mkdtemp(prefix="bft"))  # short, because it will contain sockets
        Path(outcome.scratch).chmod(0o711)  # some tests run programs as other users
        earlier = self._outcome(part)
        if earlier is not None:
            _kill_descendants(earlier)  # its runner may have been killed
            outcome.has_failed = earlier.has_failed
            if part.progress and part.progress.exists():
                outcome.seconds = earlier.seconds
        self._tried[part.name] = outcome
        self._save(part)
        _say(f"{part.name} ...")
        with self._log(part).open("wb") as log:
            return subprocess.Popen(
                part.command,
                cwd=ROOT,
                env={**self._environment, _SCRATCH: outcome.scratch},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,  # not a new session, in which Linux would ignore `nice`
            )

    def _end(self, step: Step, part: Part, ending: Ending) -> None:
        outcome = self._tried[part.name]
        _kill_descendants(outcome)
        if ending in _FAILURES:
            outcome.has_failed = True
            kept = self._file(part, f"failure-{len(self._failures(part)) + 1}.log")
            kept.write_bytes(self._log(part).read_bytes() + f"\nthe tests' files are in {outcome.scratch}\n".encode())
        else:
            shutil.rmtree(outcome.scratch, ignore_errors=True)
            if outcome.has_failed:
                ending = "passed only on a later attempt"
        outcome.ending = ending
        self._save(part)
        passed = sum(self._ending(each) == "passed" for each in step.parts)
        where = "".join(f"; see {log}" for log in self._failures(part))
        _say(f"{part.name}: {ending} ({step.name}: {passed} of {len(step.parts)} done){where}")

    def _save(self, part: Part) -> None:
        new = self._file(part, "new")
        new.write_text(json.dumps(asdict(self._tried[part.name])))
        new.replace(self._file(part, "outcome"))

    def _file(self, part: Part, suffix: str) -> Path:
        name = re.sub(r"[^\w.]+", "-", part.name)
        return self._folder / f"{name}.{part.inputs}.{suffix}"

    def _failures(self, part: Part) -> list[Path]:
        return sorted(self._folder.glob(self._file(part, "failure-*.log").name))

    def _log(self, part: Part) -> Path:
        return self._file(part, "log")

    def _outcome(self, part: Part) -> Outcome | None:
        file = self._file(part, "outcome")
        return Outcome(**json.loads(file.read_text())) if file.exists() else None

    def _ending(self, part: Part) -> Ending | None:
        outcome = self._outcome(part)
        return None if outcome is None else outcome.ending

    def _outcomes(self, step: Step) -> dict[str, Outcome]:
        """Return the outcomes of the parts that have been started, by their names."""
        outcomes = {part.name: self._outcome(part) for part in step.parts}
        return {name: outcome for name, outcome in outcomes.items() if outcome is not None}

    def _result(self, step: Step) -> str:
        begun = self._outcomes(step)
        if not begun:
            return "**not run**"
        logs = {part.name: self._log(part).read_text(errors="replace") for part in step.parts if part.name in begun}
        ended = [name for name, outcome in begun.items() if outcome.ending not in ("over budget", "interrupted")]
        notes = [step.counts([logs[name] for name in ended])]
        bad = {name: outcome.ending for name, outcome in begun.items() if outcome.ending != "passed"}
        notes += [f"{name}: {_last_line(logs[name]) if bad[name] == 'failed' else bad[name]}" for name in [*bad][:3]]
        if len(bad) > 3:
            notes.append(f"and {len(bad) - 3} more")
        if len(begun) < len(step.parts):
            notes.append(f"{len(step.parts) - len(begun)} of {len(step.parts)} parts not run")
        if forgotten := sum(len(self._failures(part)) for part in step.parts if part.name not in bad):
            notes.append(f"failed attempts before --again: {forgotten}")
        has_failed = bool({*bad.values()} - {"interrupted"})
        verdict = "ok" if self.has_passed(step) else "**FAILED**" if has_failed else "**unfinished**"
        return f"{verdict}: {'; '.join(filter(None, notes))}"

    def _commits(self, step: Step) -> str:
        return ", ".join(dict.fromkeys(outcome.commit for outcome in self._outcomes(step).values()))

    def _time(self, step: Step) -> str:
        seconds = round(sum(outcome.seconds for outcome in self._outcomes(step).values()))
        return f"{seconds // 60} min {seconds % 60} s"


def _stop(processes: list[subprocess.Popen[bytes]]) -> None:
    """First as Ctrl-C does, so that a test can stop its cluster, which runs in other sessions; then by force."""
    try:
        _signal(processes, signal.SIGINT)
        for process in processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_CLEAN_UP_S)
    finally:
        _signal(processes, signal.SIGKILL)
        for process in processes:
            process.wait()


def _kill_descendants(attempt: Outcome) -> None:
    """Kill what an attempt has left behind.  Replicas leave its process group, but inherit its environment."""
    mark = f"{_SCRATCH}={attempt.scratch}".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if mark in (process / "environ").read_bytes().split(b"\0"):
                os.kill(int(process.name), signal.SIGKILL)


def _signal(processes: list[subprocess.Popen[bytes]], number: int) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, number)


def _last_line(log: str) -> str:
    lines = [line for line in log.splitlines() if line.strip() and not re.match(r"make(\[\d+\])?: ", line)]
    return " ".join(lines[-1].replace("|", " ").split())[:120] if lines else "failed"


def _say(line: str) -> None:
    sys.stderr.write(f"{time.strftime('%H:%M:%S')} {line}\n")
