"""The benchmark is an instrument: against stores with known timing, each figure is within 5% of the truth."""

import asyncio
from collections import Counter
from itertools import cycle
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from msgspec import structs

from bft.errors import Timeout
from bft_bench import machine, show, workloads
from bft_bench.documents import Row, ViewChangeSpan
from bft_bench.figures.speed import around, of_calls, percentiles
from bft_bench.janitor import parent_directory
from bft_bench.load.calls import Calls
from bft_bench.reports import plots, summary
from tests.unit.bench.known_stores import Store, fixed_capacity, fixed_delay, measured, stalling


def near(truth: float) -> object:
    return pytest.approx(truth, rel=0.05)


def figures_of(store: Store, **options: Any) -> Any:
    return measured(store, **options).document.figures


def failing_every(nth: int, *, after_s: float) -> Store:
    turns = cycle(range(nth))

    async def serve(_: float) -> None:
        if next(turns) == 0:
            await asyncio.sleep(after_s)
            raise Timeout('no answer, "really"', ambiguous=True)
        await asyncio.sleep(0.02)

    return serve


def slow_from_2_to_6(now_s: float):
    return asyncio.sleep(0.4 if 2 <= now_s < 6 else 0.02)


def test_percentiles_use_the_nearest_rank_method():
    assert list(percentiles(np.arange(1000.0, 0, -1)).values()) == [500, 900, 990, 999, 1000]


def test_an_open_loop_measures_a_fixed_delay_at_the_offered_rate():
    figures = figures_of(fixed_delay(0.02), rate=200)
    assert figures.operations_per_s == near(200)
    assert figures.latency_ms["p50"] == figures.latency_ms["max"] == near(20)
    assert sum(line.operations for line in figures.timeline) == figures.operations
    assert figures.generator.kept_up


def test_arrivals_have_exponential_gaps():
    gaps = np.diff(measured(fixed_delay(0.02), rate=300).calls.due_s)
    assert gaps.std() == near(gaps.mean())


def test_a_closed_loop_obeys_littles_law():
    assert figures_of(fixed_delay(0.02), concurrency=3).operations_per_s == near(150)


@pytest.mark.parametrize("concurrency", [8192, 50])
def test_an_open_loop_shows_a_stall_even_if_calls_wait_in_the_generator(concurrency):
    figures = figures_of(stalling, rate=200, concurrency=concurrency)
    assert figures.latency_ms["p99"] == near(3880)
    assert figures.longest_pause_s == near(4)
    assert (figures.generator.queued > 0) == (concurrency == 50)
    assert figures.generator.kept_up


def test_a_closed_loop_is_labelled_and_shows_a_stall_by_time():
    document: Any = measured(stalling, concurrency=2).document
    assert document.figures.latency_ms["p99"] == near(20)
    assert document.figures.latency_by_time_ms["p99"] == near(3880)
    assert "closed loop" in show.headline(document, document.figures)
    assert "by time" in show.headline(document, document.figures)


def test_beyond_a_fixed_capacity_latency_grows_and_throughput_does_not():
    figures = figures_of(fixed_capacity(100), rate=300)
    assert figures.operations_per_s == near(100)
    assert figures.latency_ms["p50"] == near(12_000)


def test_timeouts_count_toward_latency_but_not_throughput():
    document: Any = measured(failing_every(10, after_s=2), rate=200).document
    figures = document.figures
    assert (figures.operations_per_s, figures.failed_share) == (near(180), near(0.1))
    assert "p99 >2,000.0" in show.summary(document)


def test_failing_quickly_does_not_improve_the_median():
    assert figures_of(failing_every(2, after_s=0), rate=50).latency_ms["p50"] == near(20)


def test_a_store_that_never_answers_gets_bounded_calls_and_all_are_recorded():
    figures = figures_of(fixed_delay(1000), rate=500, concurrency=10, timeout_s=3)
    assert figures.outcomes == {"unfinished": 10, "unsent": near(6000)}
    assert figures.latency_ms["max"] == near(15_000)


def test_a_generator_that_is_late_says_so():
    assert "could not keep up" in show.summary(measured(fixed_delay(0.005), rate=50, late_s=0.05).document)


def test_the_periods_before_during_and_after_a_fault_have_separate_figures():
    periods: Any = around(measured(slow_from_2_to_6, concurrency=1).calls, 2.01, 6.01, 12)
    assert [period.latency_ms["p50"] for period in periods] == [near(20), near(400), near(20)]
    assert [period.operations_per_s for period in periods] == [near(50), near(2.5), near(50)]


def test_a_call_that_a_fault_catches_in_flight_counts_as_during_it():
    periods: Any = around(measured(stalling, concurrency=1).calls, 4.1, 8, 12)
    assert [period.latency_ms["max"] for period in periods[:2]] == [near(20), near(4000)]


def test_the_saved_records_reproduce_every_figure(tmp_path):
    calls = measured(failing_every(10, after_s=2), rate=50, concurrency=5).calls
    calls.save(tmp_path / "calls.csv.gz")
    assert of_calls(Calls.load(tmp_path / "calls.csv.gz"), 12) == of_calls(calls, 12)


def test_a_slow_period_is_plotted_at_its_true_height():
    calls = measured(slow_from_2_to_6, concurrency=4).calls
    edges = plots.bin_edges(calls, 12, [2.01, 6.01])
    rates = np.histogram(calls.ended_s, edges)[0] / np.diff(edges)
    assert set(rates[(edges[:-1] > 2) & (edges[:-1] < 6)].round()) == {10}


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"others_cores": 0.3}, "too slow"),
        ({"load_cores": [0.4, 0.9]}, "more --clients"),
        ({"view_changes": [ViewChangeSpan(1, 2.0, 2.1)]}, "without an injected fault"),
        ({"errors": {"Timeout: no answer": 3}}, "3 operations failed"),
    ],
)
def test_a_plot_of_unreliable_results_carries_a_note(changes, says):
    document: Any = measured(fixed_delay(0.5), concurrency=1).document
    assert show.caption(document, document.figures) == ["Verdict: safe."]
    document.figures = structs.replace(document.figures, **changes)
    assert says in show.caption(document, document.figures)[-1]


def test_a_run_that_synced_to_memory_says_so():
    document = measured(fixed_delay(0.5), concurrency=1).document
    document.machine = structs.replace(document.machine, file_system=machine.file_system_of(Path("/dev/shm")))  # noqa: S108
    assert "on a tmpfs, where a sync costs nothing" in show.summary(document)


def test_a_run_keeps_its_data_outside_the_temporary_directory_unless_one_is_chosen(monkeypatch):
    monkeypatch.delenv("TMPDIR", raising=False)
    assert parent_directory() == Path("/var/tmp")  # noqa: S108


async def test_the_skewed_workload_follows_zipfs_law():
    written: Counter[int] = Counter()

    async def put(key: int) -> None:
        written[key] += 1

    caller: Any = SimpleNamespace(keys=10, reads=0, random=Random(1), put=put)
    for _ in range(30_000):
        await workloads.skewed(caller)
    assert written[0] / written[3] == near(4**0.99)


def point_of(store: Store, **options: Any) -> list[Row]:
    rows = [Row({name: str(value) for name, value in options.items()}, ["1"])]
    summary.summarise(rows, [[measured(store, **options).document]])
    return rows


def test_the_curve_of_a_closed_loop_shows_a_stall():
    line = plots.curve(point_of(stalling, concurrency=1)).axes[1].lines[0]
    assert np.asarray(line.get_ydata()).max() == near(4000)


def test_a_sweeps_table_marks_a_percentile_among_failed_calls():
    assert ">20" in summary.table(point_of(failing_every(10, after_s=0), rate=20))


def test_a_point_at_which_every_call_failed_has_no_latency():
    assert "p99" not in summary.table(point_of(failing_every(1, after_s=0), rate=20))


def test_a_slow_store_without_a_queue_meets_a_generous_target():
    assert summary.capacities(point_of(fixed_delay(2), rate=20), 3000)[0].rate == 20


def test_a_stall_is_plotted_from_its_start_to_its_end():
    edges = plots.bin_edges(measured(stalling, concurrency=1).calls, 12)
    assert np.diff(edges).max() == near(4)
