"""Summarise the runs of a sweep: each point's medians and spread, and the highest rate that meets a target."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from bft_bench.faults import NONE
from bft_bench.load.record_writer import Outcome
from bft_bench.show import markdown_table, notes, rate
from bft_bench.sweep import label_of
from bft_bench.verdict import Verdict

Row: TypeAlias = dict[str, Any]  # a point of sweep.json

_GROWTH_MAX: Final = 0.05  # a queue that grows faster than this would miss any target in a longer run
_FAILED_PERCENT_MAX: Final = {"p50_ms": 50, "p99_ms": 1, "p99_by_time_ms": 1}  # beyond it, the figure is a lower bound
_TITLES: Final = {
    "operations_per_s": "ops/s",
    "left_percent": "% left",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "p99_by_time_ms": "p99 by time, ms",
    "failed_percent": "% failed",
    "lies": "lies",
    "convicted_after_s": "convicted, s",
    "replaced_after_s": "replaced, s",
}


def key_figures(document: Mapping[str, Any]) -> dict[str, float | None]:
    """Return the figures by which runs are compared.  With several faults, a time is that of the last replica."""
    figures = document["figures"]
    faults = figures["faults"]
    is_closed = document["options"]["rate"] is None
    has_latency = Outcome.OK in figures["outcomes"]
    found = {
        "operations_per_s": figures["operations_per_s"],
        "latency_growth": figures["latency_growth"],
        "p50_ms": figures["latency_ms"]["p50"] if has_latency else None,
        "p99_ms": figures["latency_ms"]["p99"] if has_latency else None,
        "p99_by_time_ms": figures["latency_by_time_ms"]["p99"] if has_latency and is_closed else None,
        "failed_percent": 100 * figures["failed_share"],
        "lies": sum(fault["lies"] for fault in faults) if faults else None,
    }
    for name in ("convicted_after_s", "replaced_after_s"):
        times = [fault[name] for fault in faults]
        found[name] = None if None in times else max(times, default=None)
    return found


def summarised(points: Sequence[Mapping[str, Any]], documents: Sequence[Sequence[Mapping[str, Any]]]) -> list[Row]:
    """Add to each point its verdict, figures and notes.  A point that violated safety in any run gets no figures."""
    rows = []
    for point, own in zip(points, documents, strict=True):
        verdict = max((Verdict(document["verdict"]) for document in own), key=list(Verdict).index, default=None)
        measured = [] if verdict is Verdict.VIOLATED else own
        runs = [key_figures(document) for document in measured]
        remarks = {subject: text for document in measured for subject, text in notes(document).items()}
        remarks |= {each["claim"]: each["found"] for run in own for each in run["checks"] if not each["holds"]}
        figures = {name: _spread(run[name] for run in runs) for name in runs[0]} if runs else {}
        rows.append({**point, "verdict": verdict, "figures": figures, "notes": [*remarks.values(), *point["errors"]]})
    for series in series_of(rows, "behaviour").values():
        _add_share_left(series)
    return rows


def _spread(values: Iterable[float | None]) -> dict[str, float] | None:
    known = [value for value in values if value is not None]
    if not known:
        return None
    return {"median": statistics.median(known), "min": min(known), "max": max(known), "runs": len(known)}


def _add_share_left(series: Sequence[Row]) -> None:
    """Compare the throughput of points that differ only in their faults with that of the point without a fault."""
    measured = [row for row in series if row["figures"]]
    usual = next((row for row in measured if row["values"].get("behaviour") == NONE), None)
    if usual is None or not usual["figures"]["operations_per_s"]["median"]:
        return
    for row in measured:
        if row is not usual:
            own = row["figures"]["operations_per_s"]
            factor = 100 / usual["figures"]["operations_per_s"]["median"]
            row["figures"]["left_percent"] = own | {name: own[name] * factor for name in ("median", "min", "max")}


def series_of(rows: Iterable[Row], along: str) -> dict[str, list[Row]]:
    """Group the points that differ only in the option `along`, by the label of their other values."""
    series: dict[str, list[Row]] = {}
    for row in rows:
        others = {name: value for name, value in row["values"].items() if name != along}
        series.setdefault(label_of(others), []).append(row)
    return series


def capacities(rows: Sequence[Row], p99_ms: float) -> list[dict[str, Any]]:
    """Return for each series the highest offered rate up to which every run met the target, or None if none did."""
    found = []
    offered = [row for row in rows if row["values"].get("rate", NONE) != NONE and (row["runs"] or row["errors"])]
    for label, series in series_of(offered, "rate").items():
        highest = None
        missed_at = None
        reason = ""
        for row in sorted(series, key=lambda row: float(row["values"]["rate"])):
            if reason := _miss(row, p99_ms):
                missed_at = float(row["values"]["rate"])
                break
            highest = float(row["values"]["rate"])
        found.append({"series": label, "rate": highest, "missed_at": missed_at, "reason": reason})
    return found


def _miss(row: Row, p99_ms: float) -> str:
    """Return why a point misses the target, or an empty string."""
    figures = row["figures"]
    if row["errors"] or not figures.get("p99_ms"):
        return "a run has no latency"
    if figures["failed_percent"]["max"] > _FAILED_PERCENT_MAX["p99_ms"]:
        return f"up to {figures['failed_percent']['max']:.3g}% of the calls failed"
    if figures["p99_ms"]["max"] > p99_ms:
        return f"p99 was up to {rate(figures['p99_ms']['max'])} ms"
    if figures["latency_growth"]["max"] > _GROWTH_MAX:
        return "the latency kept growing"
    return ""


def table(rows: Sequence[Row]) -> str:
    """Format the points as a Markdown table, without the columns that are empty throughout."""
    names = [name for name in _TITLES if any(row["figures"].get(name) for row in rows)]
    lines = [
        [
            *row["values"].values(),
            str(len(row["runs"])),
            *(_cell(row, name) for name in names),
            row["verdict"] or "not measured",
        ]
        for row in rows
    ]
    varied = list(rows[0]["values"])
    return markdown_table([*varied, "runs", *map(_TITLES.__getitem__, names), "verdict"], lines, texts=len(varied))


def _cell(row: Row, name: str) -> str:
    spread = row["figures"].get(name)
    runs = len(row["runs"])
    is_time = name.endswith("after_s")
    if spread is None:
        return "-"
    values = [spread[part] for part in ("median", "min", "max")]
    median, lowest, highest = [f"{value:.2f}" if is_time else rate(value).removesuffix(".0") for value in values]
    text = median if lowest == highest else f"{median} ({lowest}-{highest})"
    if row["figures"]["failed_percent"]["max"] > _FAILED_PERCENT_MAX.get(name, 100):
        text = f">{text}"
    return text if spread["runs"] == runs else f"{text} in {spread['runs']} of {runs}"


def markdown(document: Mapping[str, Any]) -> str:
    """Format a summarised sweep: the table, the highest rates and the notes."""
    rows = document["points"]
    lines = [table(rows), ""]
    if document["repeat"] > 1:
        lines.append("Each figure is the median of the runs, with the lowest and the highest in brackets.")
    if any(row["figures"].get("p99_by_time_ms") for row in rows):
        lines.append("A closed loop makes few calls while the system is slow; its p99 by time shows such stalls.")
    if document["capacities"]:
        lines.append(f"The highest rate with a p99 of at most {document['p99_ms']:g} ms in every run:")
        lines += [_item(capacity["series"], _capacity(capacity)) for capacity in document["capacities"]]
    if remarks := [_item(label_of(row["values"]), note) for row in rows for note in row["notes"]]:
        lines += ["", "Notes:", *remarks]
    return "\n".join(lines).rstrip() + "\n"


def _capacity(capacity: Mapping[str, Any]) -> str:
    if capacity["rate"] is None:
        return f"none; at {capacity['missed_at']:,g} calls/s {capacity['reason']}"
    if capacity["missed_at"] is None:
        return f"{capacity['rate']:,g} calls/s, the highest that was offered"
    return f"{capacity['rate']:,g} calls/s; at {capacity['missed_at']:,g} {capacity['reason']}"


def _item(label: str, text: str) -> str:
    return f"- {label}: {text}" if label else f"- {text}"
