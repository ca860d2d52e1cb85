"""Benchmark statistics are computed consistently wherever they appear."""

from collections import Counter

from bft_bench.figures import latency_ms, longest_pause_s, notes, percentile, speed, timeline
from bft_bench.load import TimedAnswers
from bft_bench.plots import caption_of
from bft_bench.systems.pbft import ViewChangeSpan, view_changes


def test_percentiles_use_the_nearest_rank_method():
    assert [percentile(range(1, 101), percent) for percent in (50, 99, 99.9, 100)] == [50, 99, 100, 100]
    assert percentile([7.0], 50) == 7.0


def test_the_timeline_and_the_summary_report_the_same_median():
    """The whole run is a single interval of 100 ms."""
    ended_s, latencies = [10.0 + number / 1000 for number in range(99)], [float(number) for number in range(99)]
    (line,) = timeline(ended_s, latencies, begin_s=10.0, end_s=10.1)
    summary = latency_ms(latencies)
    assert (line["p50_ms"], line["max_ms"]) == (summary["p50"], summary["max"])


def test_a_reply_after_the_measurement_ends_counts_toward_latency_but_not_throughput():
    work = TimedAnswers(ended_s=[9.0, 10.5, 12.5, 15.0], latency_ms=[1.0, 2.0, 3.0, 4000.0], errors=Counter())
    whole = speed(work, 10.0, 14.0)
    assert (whole["operations_per_s"], whole["latency_ms"]["max"]) == (0.5, 4000.0)
    before = speed(work, 10.0, 12.0, is_last=False)
    assert (before["operations_per_s"], before["latency_ms"]["max"]) == (0.5, 2.0)


def test_only_replies_during_the_measurement_count_toward_throughput():
    lines = timeline([9.9, 10.0, 10.25, 10.3], [1.0] * 4, begin_s=10.0, end_s=10.3)
    assert [line["operations"] for line in lines] == [1, 0, 1]


def test_the_longest_pause_includes_a_pause_at_the_end_of_the_measurement():
    assert longest_pause_s([10.0, 10.1, 12.0], begin_s=10.0, end_s=11.0) == 0.9


def test_a_view_change_is_timed_from_first_replica_leaving_to_last_entering():
    left, entered = [(1.1, 1, 1, False), (1.0, 2, 1, False)], [(1.3, 1, 1, True), (1.4, 2, 1, True)]
    assert view_changes([*entered, *left], {1, 2}) == [ViewChangeSpan(1, 1.0, 1.4)]


def test_a_failed_view_change_is_timed_as_part_of_the_next_one():
    failed, second = [(1.0, 1, 1, False), (1.2, 1, 1, True)], [(2.0, 2, 2, False), (2.1, 1, 2, True), (2.2, 2, 2, True)]
    assert view_changes([*failed, *second], {1, 2}) == [ViewChangeSpan(2, 1.0, 2.2)]


def document(**changes: object) -> dict[str, object]:
    figures = {"others_cores": 0.1, "load_cores": [0.5], "view_changes": [], "faults": [], "errors": {}}
    return {"figures": figures | changes}


def test_the_chart_caption_shows_the_verdict_and_the_noise_warning():
    caption = caption_of(document(others_cores=0.3) | {"checks": [{"claim": "nothing is lost"}]})
    assert [text for text, _ in caption] == [
        "Safe: nothing is lost",
        "Warning: other processes used 0.3 cores, so the results are too low",
    ]


def test_unreliable_results_come_with_an_explanatory_note():
    assert notes(document()) == []
    assert "too low" in notes(document(others_cores=0.3))[0]
    assert "more --clients" in notes(document(load_cores=[0.4, 0.9]))[0]
    assert "without a fault" in notes(document(view_changes=[{}]))[0]
    assert notes(document(view_changes=[{}], faults=[{}])) == []
    assert notes(document(errors={"Timeout: no answer": 3})) == ["3 operations failed: Timeout: no answer"]
