"""Format the result of a run as text."""

from collections.abc import Mapping
from typing import Any

from bft_bench.figures import notes


def rate(per_s: float) -> str:
    """Format a rate, with one decimal place if it is below 100."""
    return f"{per_s:,.0f}" if per_s >= 100 else f"{per_s:.1f}"


def python(host: Mapping[str, Any]) -> str:
    """Describe the Python interpreter of `host`, which is a result of `bft_bench.machine.describe`."""
    if host["python_has_pgo"]:
        return f"Python {host['python']} with profile-guided optimisation"
    return f"Python {host['python']} without profile-guided optimisation"


def headline(document: Mapping[str, Any]) -> str:
    """Return the title for a run's plot."""
    options = document["options"]
    figures = document["figures"]
    delays = "".join(f", {name} {options[name]}" for name in ("network", "disk") if options[name])
    return (
        f"{options['system']}, concurrency {options['concurrency']:,}{delays}: "
        f"{rate(figures['operations_per_s'])} ops/s, "
        f"p50 {figures['latency_ms']['p50']:,.1f} ms, p99 {figures['latency_ms']['p99']:,.1f} ms"
    )


def summary(document: Mapping[str, Any]) -> str:
    """Format the safety verdict, followed by the figures if the run was safe."""
    lines = []
    for check in document["checks"]:
        mark = "yes" if check["holds"] else "NO "
        lines.append(f"{mark}  {check['claim']}: {check['found']}")
    if not document["safe"]:
        return "\n".join([*lines, "", "this run failed a safety check, so no results are reported"])
    figures = document["figures"]
    count = f"{figures['operations']:,} in {figures['seconds']:g} s"
    latencies = "  ".join(f"{name} {ms:,.1f}" for name, ms in figures["latency_ms"].items())
    lines += [
        "",
        f"throughput  {rate(figures['operations_per_s'])} ops/s ({count})",
        f"latency     {latencies} ms",
        f"pause       {figures['longest_pause_s'] * 1000:,.0f} ms without an answer at most",
    ]
    if figures["phase_us"]:
        phases = "  ".join(f"{name} {us / 1000:,.1f}" for name, us in figures["phase_us"].items())
        lines.append(f"phases      {phases} ms, each after the previous phase, at the primary")
        lines.append("            early replies answer a small batch one sync after `prepared`")
    if figures["cpu_us_per_operation"] is not None:
        cores = ", ".join(f"{replica['cores']:.2f}" for replica in figures["replicas"])
        total = figures["cpu_us_per_operation"]
        busiest = figures["busiest_cpu_us_per_operation"]
        lines.append(f"CPU time    {total:,.0f} us/op, the busiest server {busiest:,.0f}; by server {cores} cores")
        lines.append(f"            the busiest thread {figures['thread_cpu_us_per_operation']:,.0f} us/op")
    for fault in figures["faults"]:
        until = "the end" if fault["end_s"] is None else f"{fault['end_s']:.1f} s"
        lines.append(f"fault       {fault['name']}, from {fault['begin_s']:.1f} s to {until}")
    for name, title in (("before_fault", "before"), ("since_fault", "since")):
        speed = figures[name]
        if speed and speed["latency_ms"]:
            latency = "  ".join(f"{percentile} {speed['latency_ms'][percentile]:,.1f}" for percentile in ("p50", "p99"))
            lines.append(f"  {title:10}{rate(speed['operations_per_s'])} ops/s, {latency} ms")
    for change in figures["view_changes"]:
        took_ms = (change["end_s"] - change["begin_s"]) * 1000
        lines.append(f"view        {change['view']} entered after {took_ms:,.0f} ms, at {change['end_s']:.1f} s")
    return "\n".join([*lines, *(f"note        {note}" for note in notes(document))])
