"""The suite's table says what was measured, where, and whether to trust the figures."""

from dataclasses import fields
from typing import Any

import pytest

from bft.common.config import ReplicaConfig
from bft.errors import VerificationFailed
from bft.sim.search.screening import Screened
from bft_bench.suites import attacks, command, suite
from bft_bench.systems import System


class OwnSystem(System):
    """A user's store, which supports neither `--network` nor `--disk`."""


def document(others_cores: float = 0.0) -> dict[str, Any]:
    both = {"pbft": {"p50_ms": 9.0, "others_cores": others_cores}, "etcd": {"p50_ms": 6.0}}
    python = {"python": "3.11.2", "python_has_pgo": False}
    return {
        "began": "2026-01-02T03:04:05+00:00",
        "options": {"systems": ["pbft", "etcd"], "turns": 4},
        "machine": {"cpu": "Some CPU", "memory_mb": 8192, "kernel": "6.1.0-9", "cores": 2} | python,
        "etcd": "3.4.23",
        "cases": [
            {"title": "lone", "rows": {"p50_ms": "p50 ms"}, "figures": both},
            {"title": "lying", "rows": {"pause_ms": "pause, ms"}, "figures": {"pbft": {"pause_ms": 1200.0}}},
        ],
    }


def test_the_table_shows_a_ratio_only_for_cases_also_run_on_etcd():
    assert suite.markdown(document()).splitlines()[:4] == [
        "| case | figure | pbft | etcd | pbft / etcd |",
        "|---|---|---:|---:|---:|",
        "| lone | p50 ms | 9.0 | 6.0 | 1.50 |",
        "| lying | pause, ms | 1,200 |  |  |",
    ]


def test_the_table_names_the_date_and_the_machine():
    assert (
        "on 2026-01-02: Some CPU, 8 GiB, Linux 6.1.0, Python 3.11.2 without profile-guided optimisation, etcd 3.4.23."
        in suite.markdown(document())
    )


def test_the_table_has_a_warning_only_if_the_machine_was_busy():
    assert "Warning" not in suite.markdown(document(others_cores=0.1))
    assert "Warning: other processes used up to 0.90 cores" in suite.markdown(document(others_cores=0.9))


def test_other_systems_skip_the_cases_that_they_do_not_support():
    def cases_of(system: str) -> int:
        return sum(len(suite.sides_of(case, [system])) for case in suite.CASES)

    assert [cases_of(system) for system in ("pbft", "etcd", f"{__name__}:OwnSystem")] == [17, 13, 7]


def test_the_first_case_compares_one_default_client_with_etcd():
    sides = suite.sides_of(suite.CASES[0], ["pbft", "etcd"])
    assert [(side.system, side.clients, side.bundle) for side in sides] == [("pbft", 1, None), ("etcd", 1, None)]


def test_every_throughput_case_shows_the_server_cpu_time():
    with_rate = [case for case in suite.CASES if any(name.endswith("_per_s") for name in case.rows)]
    assert with_rate
    assert [case.title for case in with_rate if "replicas_cpu_us_per_operation" not in case.rows] == []


def test_the_table_states_the_rate_that_the_default_throttle_allows():
    defaults: dict[str, Any] = {field.name: field.default for field in fields(ReplicaConfig)}
    bytes_per_s = defaults["journal_bytes_max"] / (3 * 60 * defaults["journal_minutes"])
    assert f"limits sustained writes to {bytes_per_s / 1e6:.1f} MB/s" in suite.markdown(document())


async def test_timing_a_command_fails_if_it_prints_the_wrong_value():
    with pytest.raises(VerificationFailed, match="did not print the value"):
        await command.timed("pbft", ["echo", "old"], b"new")


async def test_the_cpu_time_of_a_command_excludes_its_waiting():
    figures = await command.timed("pbft", ["sleep", "0.2"], b"")
    assert figures["command_cpu_ms"] < figures["command_ms"] / 2


def test_the_five_worst_attacks_are_confirmed_beside_equivocators_and_healthy_clusters():
    screened = [Screened((f"0=delay(ms={ms})",), 4, 1, None, None, 1 / ms, ms) for ms in range(9, 1, -1)]
    worst = [each.faults[0] for each in screened[:5]]
    behaviours = [point.values["behaviour"] for point in attacks.points_of("wan", screened)]
    assert behaviours == ["none", "none", *worst, "0=equivocate", "0=equivocate 1=equivocate"]
