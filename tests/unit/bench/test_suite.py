"""The suite's table says what was measured, where, and whether to trust the figures."""

import pytest

from bft.common.config.replica import Throttle
from bft.common.quantities import size_text
from bft.errors import VerificationFailed
from bft.sim.search.screening import Screened
from bft_bench.figures.table import SERVERS_CPU
from bft_bench.suites import attacks, command, suite
from bft_bench.systems import System
from tests.unit.bench.known_stores import MACHINE


class OwnSystem(System):
    """A user's store, which supports neither `--network` nor `--disk`."""


CASES = [case for group in suite.GROUPS for case in group]


def document(others_cores: float = 0.0, reference_ms: tuple[float, ...] = ()) -> suite.Suite:
    both = {"pbft": {"p50_ms": 9.0, "others_cores": others_cores}, "etcd": {"p50_ms": 6.0}}
    return suite.Suite(
        began="2026-01-02T03:04:05+00:00",
        options=suite.SuiteOptions(["pbft", "etcd"], turns=4, keys=0),
        machine=MACHINE,
        etcd="3.4.23",
        cases=[
            suite.CaseResult("lone", {"p50_ms": "p50 ms"}, both),
            suite.CaseResult("lying", {"pause_ms": "pause, ms"}, {"pbft": {"pause_ms": 1200.0}}),
        ],
        reference_ms=list(reference_ms),
    )


def test_the_table_shows_a_ratio_only_for_cases_also_run_on_etcd():
    assert suite.markdown(document()).splitlines()[:4] == [
        "| case | figure | pbft | etcd | pbft / etcd |",
        "|---|---|---:|---:|---:|",
        "| lone | p50 ms | 9.0 | 6.0 | 1.50 |",
        "| lying | pause, ms | 1,200 |  |  |",
    ]


def test_the_table_names_the_date_and_the_machine():
    assert (
        "on 2026-01-02: Some CPU, 8 GiB, Linux 6.1.0, bft 0.5.0, Python 3.11.2 without profile-guided optimisation, "
        "data on ext4, etcd 3.4.23." in suite.markdown(document())
    )


def test_the_table_has_a_warning_only_if_the_machine_was_busy():
    assert "Warning" not in suite.markdown(document(others_cores=0.1))
    assert "Warning: other processes used up to 0.90 cores" in suite.markdown(document(others_cores=0.9))


def test_the_table_has_a_warning_only_if_the_machines_speed_drifted():
    assert "Warning" not in suite.markdown(document(reference_ms=(10, 10.5)))
    assert "drifted by a factor of 1.50" in suite.markdown(document(reference_ms=(12, 15, 10)))


def test_a_variant_of_a_case_is_measured_in_the_same_group():
    assert not [group for group in suite.GROUPS if group[0].title.startswith("the same")]


def test_other_systems_skip_the_cases_that_they_do_not_support():
    def cases_of(system: str) -> int:
        return sum(len(suite.sides_of(case, [system])) for case in CASES)

    assert [cases_of(system) for system in ("pbft", "etcd", f"{__name__}:OwnSystem")] == [16, 12, 7]


def test_the_first_case_compares_one_default_client_with_etcd():
    sides = suite.sides_of(CASES[0], ["pbft", "etcd"])
    assert [(side.system, side.clients, side.bundle) for side in sides] == [("pbft", 1, None), ("etcd", 1, None)]


def test_every_throughput_case_shows_the_server_cpu_time():
    with_rate = [case for case in CASES if any(row.name.endswith("_per_s") for row in case.rows)]
    assert with_rate
    assert [case.title for case in with_rate if SERVERS_CPU not in case.rows] == []


def test_the_table_states_the_rate_that_the_default_throttle_allows():
    bytes_per_s = Throttle().burst_bytes / Throttle().refill_s
    assert f"limits sustained writes to {size_text(int(bytes_per_s), rounded=True)}/s" in suite.markdown(document())


async def test_timing_a_command_fails_if_it_prints_the_wrong_value():
    with pytest.raises(VerificationFailed, match="did not print the value"):
        await command.timed("pbft", ["echo", "old"], b"new")


def test_the_five_worst_attacks_are_confirmed_beside_equivocators_and_healthy_clusters():
    screened = [Screened((f"0=delay(ms={ms})",), 4, 1, None, None, 1 / ms, ms) for ms in range(9, 1, -1)]
    worst = [each.faults[0] for each in screened[:5]]
    behaviours = [point.values["behaviour"] for point in attacks.points_of("wan", screened)]
    assert behaviours == ["none", "none", *worst, "0=equivocate", "0=equivocate 1=equivocate"]
