"""Produce the text and the plots of a run or a sweep from its saved files alone."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from bft.errors import EnvironmentFailure, ExitCode
from bft_bench import results, show, sweep
from bft_bench.reports import plots, summary
from bft_bench.run import SCHEMA
from bft_bench.verdict import Verdict

_P99_MS: Final = 100.0


class BenchReport(NamedTuple):
    """What a command prints, with or without --json, and how it exits."""

    document: dict[str, Any]
    text: str
    exit_code: ExitCode


def report(directory: Path, *, p99_ms: float | None, suffix: str = "png") -> BenchReport:
    """Draw the plots into `directory`, as files with this suffix.  Raises BftError or OSError."""
    if (directory / sweep.SWEEP_FILE).exists():
        return _of_sweep(directory, p99_ms, suffix)
    if not (directory / results.RESULT_FILE).exists():
        raise EnvironmentFailure(
            f"{directory} contains neither {results.RESULT_FILE} nor {sweep.SWEEP_FILE}: specify a directory that "
            "`bft bench run` has written"
        )
    document, calls, _ = results.load(directory)
    if document["figures"] and document["figures"]["latency_ms"]:
        plots.timeline(document, calls).savefig(directory / f"run.{suffix}")
    return BenchReport(document, show.summary(document) + "\n", _exit_code([document]))


def _of_sweep(directory: Path, p99_ms: float | None, suffix: str) -> BenchReport:
    saved = results.read_json(directory / sweep.SWEEP_FILE, sweep.SCHEMA)
    p99_ms = p99_ms or saved.get("p99_ms", _P99_MS)
    documents = [
        [results.read_json(directory / name / results.RESULT_FILE, SCHEMA) for name in point["runs"]]
        for point in saved["points"]
    ]
    rows = summary.summarised(saved["points"], documents)
    document = saved | {"points": rows, "p99_ms": p99_ms, "capacities": summary.capacities(rows, p99_ms)}
    text = summary.markdown(document)
    results.write_json(directory / sweep.SWEEP_FILE, document)
    (directory / "sweep.md").write_text(text)
    if measured := [row for row in rows if row["figures"].get("p99_ms")]:
        plots.curve(measured).savefig(directory / f"curve.{suffix}")
        plots.throughput(measured).savefig(directory / f"throughput.{suffix}")
        drawn = plots.distribution(measured, lambda name: results.load(directory / name))
        drawn.savefig(directory / f"distribution.{suffix}")
    exit_code = _exit_code(run for own in documents for run in own)
    if exit_code is ExitCode.OK and any(row["errors"] for row in rows):
        exit_code = ExitCode.FAILED
    return BenchReport(document, text, exit_code)


def _exit_code(documents: Iterable[Mapping[str, Any]]) -> ExitCode:
    code = ExitCode.OK
    for document in documents:
        if document["verdict"] == Verdict.VIOLATED:
            return ExitCode.VERIFICATION
        if any(fault["acted"] is False for fault in document["figures"]["faults"]):
            code = ExitCode.FAILED
    return code
