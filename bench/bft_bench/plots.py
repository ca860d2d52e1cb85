"""Plot a run, or cost against the number of replicas.  This is the only module that imports matplotlib."""

import io
import textwrap
from collections.abc import Mapping
from typing import Any, Final

from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter

from bft_bench.figures import INTERVAL_S, notes

_BLUE = "#2563eb"
_GREEN = "#059669"
_GREY = "#94a3b8"
_RED = "#dc2626"
_INK = "#334155"
_PAPER: Final = {"facecolor": "white", "edgecolor": "none", "alpha": 0.8, "pad": 1.5}  # behind words on lines
_PLOTS_INCHES = 5.6
_LINE_INCHES = 0.2
_LINE_CHARACTERS: Final = 140
_GROWTH_PANELS: Final = (  # title, unit, and the label of each figure
    ("A put: CPU time of the busiest thread", "us", {"lone_thread_us": "alone", "loaded_thread_us": "under load"}),
    ("A lone put: bytes that the primary sends", "kB", {"lone_primary_kb": ""}),
    ("A view change: CPU time of the busiest thread", "ms", {"change_thread_ms": ""}),
    ("A view change: bytes that the new primary sends", "kB", {"change_primary_kb": ""}),
)


def png(document: Mapping[str, Any], headline: str) -> bytes:
    """Plot throughput and latency over time, annotated with faults, view changes, the verdict and any warnings.

    `document` is the result.json of a safe run.  Returns the image in PNG format.
    """
    figures = document["figures"]
    lines = figures["timeline"]
    edges = [line["begin_s"] for line in lines] + [figures["seconds"]]
    middles = [line["begin_s"] + INTERVAL_S / 2 for line in lines]
    caption = caption_of(document)
    heights = (_PLOTS_INCHES, _LINE_INCHES * (len(caption) + 0.5))
    figure = Figure(figsize=(10, sum(heights)), dpi=110, layout="constrained")
    grid = figure.add_gridspec(2, 1, height_ratios=heights)
    plots = figure.add_subfigure(grid[0])
    below = figure.add_subfigure(grid[1])
    for number, (text, color) in enumerate(caption):
        below.text(0.01, 1 - (number + 0.5) * _LINE_INCHES / heights[1], text, color=color, fontsize=9, va="center")
    top, bottom = plots.subplots(2, 1, sharex=True)
    top.set_title(headline, loc="left", color=_INK, fontsize=10)
    rates = [line["operations"] / INTERVAL_S for line in lines]
    top.stairs(rates, edges, color=_BLUE, alpha=0.15, fill=True)
    top.stairs(rates, edges, color=_BLUE, linewidth=1.2)
    mean = figures["operations_per_s"]
    top.axhline(mean, color=_INK, linewidth=1.0, linestyle=":", label=f"mean: {mean:,.0f}")
    top.legend(loc="lower right", bbox_to_anchor=(1, 1), frameon=False, borderaxespad=0.2, fontsize=9)
    top.set_ylim(0, 1.2 * max(rates))
    top.set_ylabel("throughput, ops/s")
    top.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
    for name, color, label in (("max_ms", _GREY, "slowest of each 100 ms"), ("p50_ms", _GREEN, "median")):
        values = [line[name] if line[name] is not None else float("nan") for line in lines]
        bottom.plot(middles, values, color=color, linewidth=1.2, marker=".", markersize=3, label=label)
    p99 = figures["latency_ms"]["p99"]
    bottom.axhline(p99, color=_INK, linewidth=1.0, linestyle=":", label=f"p99 of the whole run: {p99:,.1f} ms")
    bottom.set_yscale("log")
    low, high = bottom.get_ylim()
    digits = "123456789" if high < 10 * low else "125"  # the leading digits that get a label in each decade
    bottom.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,g}"))
    bottom.yaxis.set_minor_formatter(FuncFormatter(lambda value, _: f"{value:,g}" if f"{value:e}"[0] in digits else ""))
    bottom.set_ylabel("latency, ms")
    bottom.set_xlabel("seconds of the measurement")
    bottom.legend(loc="lower right", bbox_to_anchor=(1, 1), ncols=3, frameon=False, borderaxespad=0.2, fontsize=9)
    for axes in (top, bottom):
        _style(axes)
        _mark(axes, figures, words=axes is top)
        axes.set_xlim(0, figures["seconds"])
    stream = io.BytesIO()
    FigureCanvasAgg(figure).print_png(stream)  # type: ignore[no-untyped-call]
    return stream.getvalue()


def growth_png(document: Mapping[str, Any]) -> bytes:
    """Plot the CPU time and bytes of a put and of a view change against the number of replicas, from growth.json."""
    figures = document["figures"]
    sizes = [found["replicas"] for found in figures]
    figure = Figure(figsize=(10, 6.4), dpi=110, layout="constrained")
    for axes, (title, unit, lines) in zip(figure.subplots(2, 2, sharex=True).flat, _GROWTH_PANELS, strict=True):
        for (name, label), color in zip(lines.items(), (_BLUE, _GREEN), strict=False):
            axes.plot(sizes, [found[name] for found in figures], color=color, marker="o", label=label)
        if len(lines) > 1:
            axes.legend(frameon=False, fontsize=9)
        axes.set_title(title, loc="left", color=_INK, fontsize=10)
        axes.set_ylabel(unit)
        axes.set_ylim(bottom=0)
        axes.set_xticks(sizes)
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,g}"))
        _style(axes)
    figure.supxlabel("replicas", fontsize=10)
    stream = io.BytesIO()
    FigureCanvasAgg(figure).print_png(stream)  # type: ignore[no-untyped-call]
    return stream.getvalue()


def caption_of(document: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the caption as (line, colour) pairs.  It repeats the verdict, since images get shared on their own."""
    verdict = "Safe: " + "; ".join(check["claim"] for check in document["checks"])
    paragraphs = [(verdict, _GREEN), *((f"Warning: {note}", _RED) for note in notes(document))]
    return [(line, color) for text, color in paragraphs for line in textwrap.wrap(text, _LINE_CHARACTERS)]


def _style(axes: Axes) -> None:
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_color(_GREY)
    axes.tick_params(colors=_INK, which="both")
    axes.grid(visible=True, color="#e2e8f0", linewidth=0.8)
    axes.set_axisbelow(True)


def _mark(axes: Axes, figures: Mapping[str, Any], *, words: bool) -> None:
    """Draw a dashed line where each fault begins or ends, and a red band for each view change."""
    seconds = figures["seconds"]
    for fault in figures["faults"]:
        for at_s, text in ((fault["begin_s"], fault["name"]), (fault["end_s"], "ends")):
            if at_s and at_s < seconds:
                axes.axvline(at_s, color=_RED, linewidth=1.2, linestyle="--")
                if words:
                    _annotate(axes, text, at_s, height=0.93, left=at_s > 0.3 * seconds)
    for change in figures["view_changes"]:
        begin_s = change["begin_s"]
        end_s = min(change["end_s"], seconds)
        # Use a minimum width, so that a view change of a few milliseconds is still visible.
        axes.axvspan(begin_s, max(end_s, begin_s + INTERVAL_S / 4), color=_RED, alpha=0.25, linewidth=0)
        if words:
            text = f"view {change['view']} after {(change['end_s'] - begin_s) * 1000:,.0f} ms"
            late = end_s > 0.8 * seconds
            _annotate(axes, text, begin_s if late else end_s, height=0.08, left=late)


def _annotate(axes: Axes, text: str, at_s: float, *, height: float, left: bool) -> None:
    """Draw a label next to a vertical line."""
    axes.annotate(
        text,
        (at_s, height),
        xycoords=("data", "axes fraction"),
        xytext=(-5 if left else 5, 0),
        textcoords="offset points",
        ha="right" if left else "left",
        va="center",
        color=_RED,
        fontsize=9,
        bbox=_PAPER,
    )
