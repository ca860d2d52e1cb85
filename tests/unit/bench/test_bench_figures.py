"""Benchmark statistics are computed consistently wherever they appear."""

from collections import Counter

from bft_bench.figures import latency_ms, longest_pause_s, notes, percentile, speed, timeline
from bft_bench.load import TimedAnswers
from bft_bench.plots import caption_of
from bft_bench.systems.pbft import ViewChangeSpan, view_changes


def test_a_percentile_is_the_smallest_value_that_so_many_do_not_exceed():
    assert [percentile(range(1, 101), percent) for percent in (50, 99, 99.9, 100)] == [50, 99, 100, 100]
    assert percentile([7.0], 50) == 7.0


def test_the_time_line_and_the_summary_mean_the_same_by_a_median():
    """The whole run is a single interval of 100 ms."""
    ended_s, latencies = [10.0 + number / 1000 for number in range(99)], [float(number) for number in range(99)]
    (line,) = timeline(ended_s, latencies, begin_s=10.0, end_s=10.1)
    summary = latency_ms(latencies)
    assert (line["p50_ms"], line["max_ms"]) == (summary["p50"], summary["max"])


def test_an_operation_that_is_answered_after_the_end_counts_for_latency_alone():
    work = TimedAnswers(ended_s=[9.0, 10.5, 12.5, 15.0], latency_ms=[1.0, 2.0, 3.0, 4000.0], errors=Counter())
    whole = speed(work, 10.0, 14.0)
    assert (whole["operations_per_s"], whole["latency_ms"]["max"]) == (0.5, 4000.0)
    before = speed(work, 10.0, 12.0, is_last=False)
    assert (before["operations_per_s"], before["latency_ms"]["max"]) == (0.5, 2.0)


def test_only_what_was_answered_during_the_measurement_counts_as_throughput():
    lines = timeline([9.9, 10.0, 10.25, 10.3], [1.0] * 4, begin_s=10.0, end_s=10.3)
    assert [line["operations"] for line in lines] == [1, 0, 1]


def test_a_pause_at_an_end_of_the_measurement_counts():
    assert longest_pause_s([10.0, 10.1, 12.0], begin_s=10.0, end_s=11.0) == 0.9


def test_a_view_change_lasts_from_the_first_replica_that_left_to_the_last_that_entered():
    left, entered = [(1.1, 1, 1, False), (1.0, 2, 1, False)], [(1.3, 1, 1, True), (1.4, 2, 1, True)]
    assert view_changes([*entered, *left], {1, 2}) == [ViewChangeSpan(1, 1.0, 1.4)]


def test_a_view_that_not_all_entered_is_part_of_the_change_to_the_next_one():
    failed, second = [(1.0, 1, 1, False), (1.2, 1, 1, True)], [(2.0, 2, 2, False), (2.1, 1, 2, True), (2.2, 2, 2, True)]
    assert view_changes([*failed, *second], {1, 2}) == [ViewChangeSpan(2, 1.0, 2.2)]


def document(**changes: object) -> dict[str, object]:
    figures = {"others_cores": 0.1, "load_cores": [0.5], "view_changes": [], "faults": [], "errors": {}}
    return {"figures": figures | changes}


def test_the_picture_carries_the_verdict_and_the_warning_about_noise():
    caption = caption_of(document(others_cores=0.3) | {"checks": [{"claim": "nothing is lost"}]})
    assert [text for text, _ in caption] == [
        "Safe: nothing is lost",
        "Warning: other processes used 0.3 cores, so the results are too low",
    ]


def test_doubtful_figures_are_told():
    assert notes(document()) == []
    assert "too low" in notes(document(others_cores=0.3))[0]
    assert "more --clients" in notes(document(load_cores=[0.4, 0.9]))[0]
    assert "without a fault" in notes(document(view_changes=[{}]))[0]
    assert notes(document(view_changes=[{}], faults=[{}])) == []
    assert notes(document(errors={"Timeout: no answer": 3})) == ["3 operations failed: Timeout: no answer"]
