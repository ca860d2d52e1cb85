"""Runs a trial in a process of its own, because the service's code may hang or end the process.

The child reads its `Job` from standard input and writes one line of JSON for each message.  It sets an alarm before
each step, so the kernel ends it even if it hangs in native code, or if the command has been killed.
"""

import json
import os
import pickle
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from bft.common.proofs.epochs import load_epochs
from bft.common.releases.release import Release
from bft.common.releases.search_path import isolated_environment
from bft.errors import BftError, EnvironmentFailure, ServiceError
from bft.execution.governance.versions import Versions
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code
from bft.ops.progress import Report
from bft.ops.restore.backup import open_backups
from bft.ops.trial.comparison import Comparison
from bft.ops.trial.recent_calls import RecentCalls
from bft.protocol.contract.loader import ServiceNotFound


class Job(NamedTuple):
    """The inputs of a trial."""

    cluster: Path
    backup: Path  # in a scratch directory, which also takes the child's temporary files
    folders: Sequence[Path]  # with kept releases
    recent: RecentCalls  # up to the backup's checkpoint
    successor: Release
    versions: Versions
    step_s: float = 30.0  # a step that takes longer counts as a hang


def run_in_child(job: Job, report: Report) -> None:
    """Raise ServiceError unless the trial passes, or EnvironmentFailure if the copy cannot be used."""
    scratch = job.backup.parent
    (scratch / "job").write_bytes(pickle.dumps(job))
    environment = isolated_environment(job.successor.name, os.environ) | {"TMPDIR": str(scratch)}
    command = [sys.executable, "-P", "-m", __name__]
    step = ""
    with (
        (scratch / "job").open("rb") as source,
        subprocess.Popen(command, stdin=source, stdout=subprocess.PIPE, env=environment, process_group=0) as child,  # noqa: S603 - our own interpreter
    ):
        try:
            for line in child.stdout or ():
                match json.loads(line):
                    case ["step", text]:
                        step = text
                    case ["report", text]:
                        report(text)
                    case ["failed", text]:
                        raise ServiceError(text)
                    case ["impossible", text]:
                        raise EnvironmentFailure(text)
                    case ["passed", _]:
                        return
            status = child.wait()
        finally:
            child.kill()
    what = f"hung for {job.step_s:g} s" if status == -signal.SIGALRM else f"ended with exit status {status}"
    if not step:
        raise ServiceError(f"the trial {what} while it was working on the copy of the state; try again")
    raise ServiceError(f"the trial {what} while {step}; correct the code")


def run(job: Job, report: Report, on_step: Callable[[str], None]) -> None:
    """Run the trial in this process.  The step "" has no time limit.  Raises BftError or OSError."""

    def on_batch(done: Reexecution) -> None:
        job.recent.add(done.last_batch())
        on_step(f"the release in force was executing the batches after {done.seq}")

    code = Code(folders=job.folders)
    with open_backups(
        [job.backup], load_epochs(job.cluster), trust_prepared=True, code=code, on_batch=on_batch
    ) as copy:
        comparison = Comparison(copy, job.recent, report=report, on_step=on_step)
        try:
            comparison.require_no_new_failure(job.successor, job.versions)
        except ServiceNotFound as error:
            raise ServiceError(f"{error}; correct that") from error


def _main() -> None:
    job = pickle.load(sys.stdin.buffer)  # noqa: S301 (written by our parent)
    parent = os.fdopen(os.dup(sys.stdout.fileno()), "w")
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # the service may print

    def send(kind: str, text: str) -> None:
        parent.write(json.dumps([kind, text]) + "\n")
        parent.flush()

    def on_step(step: str) -> None:
        send("step", step)
        signal.setitimer(signal.ITIMER_REAL, job.step_s if step else 0)

    try:
        run(job, lambda line: send("report", line), on_step)
    except ServiceError as error:
        send("failed", str(error))
    except (BftError, OSError) as error:
        send("impossible", str(error))
    else:
        send("passed", "")


if __name__ == "__main__":
    _main()
