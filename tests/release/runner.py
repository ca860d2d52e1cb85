"""Runs the parts of a step within the step's budget, and remembers how each ended."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Literal

ROOT: Final = Path(__file__).resolve().parents[2]
_CLEAN_UP_S: Final = 30

Ending = Literal["passed", "failed", "over budget", "interrupted"]


@dataclass(frozen=True, slots=True)
class Part:
    """One command, which passes with exit code 0.  A part that two steps name runs once."""

    name: str
    command: Sequence[str]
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
    ending: Ending = "interrupted"  # until the part is known to have ended otherwise
    seconds: float = 0


class Runner:
    """Keeps the outcomes and the logs of one commit, so that a table never mixes results of different code.

    Each part has its own files, so two runners can work on different steps of the same commit at the same time.
    """

    def __init__(self, folder: Path, commit: str, environment: Mapping[str, str]) -> None:
        self._folder = folder / commit
        self._commit = commit
        self._environment = environment
        self._folder.mkdir(parents=True, exist_ok=True)
        self._tried: dict[str, Outcome] = {}

    def forget(self, step: Step) -> None:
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
                for process, part in list(running.items()):
                    if now > deadline:
                        self._end(step, part, "over budget")
                    elif process.poll() is not None:
                        self._end(step, running.pop(process), "failed" if process.returncode else "passed")
                if now > deadline:
                    return
        finally:
            for part in running.values():
                self._save(part)
            _stop(list(running))

    def table(self, steps: Sequence[Step]) -> str:
        rows = "".join(f"| {step.title} | {self._result(step)} | {self._time(step)} |\n" for step in steps)
        return f"| check of {self._commit} | result | time |\n|---|---|---|\n{rows}"

    def _start(self, part: Part) -> subprocess.Popen[bytes]:
        earlier = self._outcome(part)
        if earlier is not None and part.progress and part.progress.exists():
            self._tried[part.name] = Outcome(seconds=earlier.seconds)
        else:
            self._tried[part.name] = Outcome()
        self._save(part)
        _say(f"{part.name} ...")
        with self._log(part).open("wb") as log:
            return subprocess.Popen(
                part.command,
                cwd=ROOT,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,  # not a new session, in which Linux would ignore `nice`
            )

    def _end(self, step: Step, part: Part, ending: Ending) -> None:
        self._tried[part.name].ending = ending
        self._save(part)
        passed = sum(self._ending(each) == "passed" for each in step.parts)
        where = "" if ending == "passed" else f"; see {self._log(part)}"
        _say(f"{part.name}: {ending} ({step.name}: {passed} of {len(step.parts)} done){where}")

    def _save(self, part: Part) -> None:
        new = self._file(part, "new")
        new.write_text(json.dumps(asdict(self._tried[part.name])))
        new.replace(self._file(part, "outcome"))

    def _file(self, part: Part, suffix: str) -> Path:
        name = re.sub(r"[^\w.]+", "-", part.name)
        return self._folder / f"{name}.{suffix}"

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
        ended = [name for name, outcome in begun.items() if outcome.ending in ("passed", "failed")]
        notes = [step.counts([logs[name] for name in ended])]
        bad = {name: outcome.ending for name, outcome in begun.items() if outcome.ending != "passed"}
        notes += [f"{name}: {_last_line(logs[name]) if bad[name] == 'failed' else bad[name]}" for name in [*bad][:3]]
        if len(bad) > 3:
            notes.append(f"and {len(bad) - 3} more")
        if len(begun) < len(step.parts):
            notes.append(f"{len(step.parts) - len(begun)} of {len(step.parts)} parts not run")
        has_failed = bool({*bad.values()} - {"interrupted"})
        verdict = "ok" if self.has_passed(step) else "**FAILED**" if has_failed else "**unfinished**"
        return f"{verdict}: {'; '.join(filter(None, notes))}"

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


def _signal(processes: list[subprocess.Popen[bytes]], number: int) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, number)


def _last_line(log: str) -> str:
    lines = [line for line in log.splitlines() if line.strip() and not re.match(r"make(\[\d+\])?: ", line)]
    return " ".join(lines[-1].replace("|", " ").split())[:120] if lines else "failed"


def _say(line: str) -> None:
    sys.stderr.write(f"{time.strftime('%H:%M:%S')} {line}\n")
