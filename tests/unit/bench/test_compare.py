"""Comparing two builds detects real differences in noisy measurements and rarely reports false ones."""

import math
import random

import pytest

from bft.errors import ConfigurationError
from bft_bench.suites import compare
from bft_bench.suites.ratios import ratio, student


def rounds_of(chance: random.Random, *, slower: float = 0.0) -> list[list[tuple[float, float]]]:
    """Eight rounds of twelve turns on a machine of constantly varying speed; each cluster differs slightly."""
    made = []
    for _ in range(8):
        start = math.exp(chance.gauss(0, 0.01)) * (1 - slower)
        turns = []
        for _ in range(12):
            drift = math.exp(chance.gauss(0, 0.3))
            a, b = (1000 * drift * math.exp(chance.gauss(0, 0.1)) for _ in "ab")
            turns.append((a, b * start))
        made.append(turns)
    return made


def turn(operations_per_s: float, cpu_us: float = 300.0, *, others: float = 0.0) -> dict[str, float]:
    return {
        "operations_per_s": operations_per_s,
        "p50_ms": 1.0,
        "p99_ms": 2.0,
        "replicas_cpu_us_per_operation": cpu_us,
        "others_cores": others,
    }


def test_identical_builds_are_rarely_reported_as_different_across_two_metrics():
    chance = random.Random(3)
    found = 0
    for _ in range(20):
        both = zip(rounds_of(chance), rounds_of(chance), strict=True)
        rounds = [[(turn(a, c), turn(b, d)) for (a, b), (c, d) in zip(*each, strict=True)] for each in both]
        found += compare.conclusion(compare.ratios_of(rounds)) != "no difference"
    assert found <= 1 + 3  # 1 is expected at 95 % confidence, with a standard deviation of 1


def test_a_ten_percent_slowdown_is_detected_despite_thirty_percent_noise():
    chance = random.Random(2)
    found = [ratio(rounds_of(chance, slower=0.1), confidence=0.975) for _ in range(20)]
    assert all(result.high < 1 for result in found)


def test_one_outlier_turn_does_not_skew_its_round():
    assert ratio([[(100.0, 100.0)] * 4 + [(100.0, 10.0)]] * 6).estimate == 1.0


@pytest.mark.parametrize("rounds", [[], [[(1.0, 1.0)]] * 5, [[(1.0, 0.0)]] * 6, [[]] * 6])
def test_a_comparison_rejects_too_few_rounds_or_missing_measurements(rounds):
    with pytest.raises(ValueError, match="at least 6 rounds"):
        ratio(rounds)


@pytest.mark.parametrize(("share", "freedom", "t"), [(0.975, 5, 2.571), (0.975, 29, 2.045), (0.9875, 7, 2.841)])
def test_student_t_quantiles_match_the_published_tables(share, freedom, t):
    assert student(share, freedom) == pytest.approx(t, abs=0.005)


def test_a_round_with_too_many_idle_turns_is_discarded():
    good, idle = (turn(1.0), turn(1.0)), (turn(1.0), turn(0.0, 0.0))
    assert compare.usable([good, good, good, idle]) == [good] * 3
    assert compare.usable([good, good, idle, idle]) == []


def test_missing_latencies_discard_only_the_affected_pair_of_turns():
    good, short = (turn(1.0), turn(1.0)), (turn(1.0) | {"p99_ms": 0.0}, turn(1.0))
    assert compare.usable([good, good, good, short]) == [good] * 3


def test_a_comparison_reports_which_metric_differs():
    ratios = compare.ratios_of([[(turn(100.0), turn(100.0, 330.0))] * 4] * 6)
    assert compare.conclusion(ratios) == "B differs from A: CPU time per operation x 1.100 [1.100, 1.100]"


def test_a_metric_missing_from_one_build_is_omitted_from_the_comparison():
    newer = turn(100.0) | {"replica_mb": 40.0}
    assert "memory under load" in compare.ratios_of([[(newer, newer)] * 4] * 6)
    assert "memory under load" not in compare.ratios_of([[(turn(100.0), newer)] * 4] * 6)


def test_a_busy_machine_and_widely_varying_rounds_trigger_warnings():
    busy = [(turn(100.0, others=0.6), turn(100.0, others=0.2))] * 4
    rounds = [[(turn(100.0), turn(100.0 * (0.8 if number % 2 else 1.25)))] * 4 for number in range(5)] + [busy]
    first, second = compare.alarms_of(rounds, compare.ratios_of(rounds))
    assert first == "other processes used more than 0.25 cores during 1 of 6 rounds"
    assert second.startswith("results vary widely between rounds for throughput")


def test_comparing_a_directory_that_is_not_a_checkout_fails(tmp_path):
    with pytest.raises(ConfigurationError, match="not a checkout"):
        compare.python_of(tmp_path)
