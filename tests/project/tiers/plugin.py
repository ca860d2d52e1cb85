"""A pytest plugin that chooses the tests of `make test` by their measured CPU time.

costs.json lists the test functions that took more than their allowance.  These get the mark `costly`, which
`make test` leaves out, unless they are marked `essential` or catch a mutant cheaply.  A new test is not listed, so it
runs.
Every run is measured, and ends with a notice about unlisted tests that were far above their allowance.
"""

import json
from collections import defaultdict
from collections.abc import Generator
from dataclasses import dataclass
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage
from typing import Any, Final

import pytest

COSTS_FILE: Final = "tests/project/tiers/costs.json"
CATCHERS_FILE: Final = "tests/campaigns/mutants/caught_by.json"

_FUNCTION_ALLOWANCE_S: Final = 0.05
_CASE_ALLOWANCE_S: Final = 0.005  # in addition, so that a long table of cheap cases stays
_CATCHER_ALLOWANCE_S: Final = 2  # for a function that catches a mutant
_NOTICE_FACTOR: Final = 20  # leaves room for a slower machine, and for the first test that fills a cache
_CHOSEN_BY_HAND: Final = ("essential", "e2e", "slow")


@dataclass
class Cost:
    """The CPU time of a test function with all its cases, including the processes that it waited for."""

    cpu_s: float = 0
    cases: int = 0
    has_passed: bool = True

    @property
    def allowance_s(self) -> float:
        return _FUNCTION_ALLOWANCE_S + _CASE_ALLOWANCE_S * self.cases


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-costs", action="store_true", help=f"update {COSTS_FILE} for the tests that pass")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Tiers(config))


def cpu_time_s() -> float:
    usages = getrusage(RUSAGE_SELF), getrusage(RUSAGE_CHILDREN)
    return sum([usage.ru_utime + usage.ru_stime for usage in usages])


def _function_of(test_id: str) -> str:
    return test_id.partition("[")[0]


class Tiers:
    """Under pytest-xdist the workers measure, and the controller adds up the figures in their reports."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._listed: dict[str, float] = json.loads((config.rootpath / COSTS_FILE).read_text())
        self._catchers = set(json.loads((config.rootpath / CATCHERS_FILE).read_text()).values())
        self._measured: dict[str, Cost] = defaultdict(Cost)
        self._counted_until_s = 0.0  # a reading of `cpu_time_s`

    # --- choosing

    @pytest.hookimpl(tryfirst=True)  # before -m selects
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        costly = {
            name for name, cpu_s in self._listed.items() if name not in self._catchers or cpu_s > _CATCHER_ALLOWANCE_S
        }
        for item in items:
            if item.get_closest_marker("costly"):
                raise pytest.UsageError(f"{item.nodeid} is marked `costly`: remove the mark and run `make test-costs`")
            if _function_of(item.nodeid) in costly and not item.get_closest_marker("essential"):
                item.add_marker("costly")

    # --- measuring

    def pytest_runtest_logstart(self) -> None:
        self._counted_until_s = cpu_time_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, Any]:
        """A shared fixture does not count, because leaving its first test out would only pass the cost to the next."""
        began_s = cpu_time_s()
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self._counted_until_s += cpu_time_s() - began_s

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, Any]:
        report = yield
        if report.when == "teardown" and not any(mark.name in _CHOSEN_BY_HAND for mark in item.iter_markers()):
            report.cpu_s = cpu_time_s() - self._counted_until_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        cost = self._measured[_function_of(report.nodeid)]
        cost.has_passed &= report.passed
        if hasattr(report, "cpu_s"):
            cost.cpu_s += report.cpu_s
            cost.cases += 1

    # --- reporting

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if hasattr(self._config, "workerinput"):
            return
        passed = {name: cost for name, cost in self._measured.items() if cost.has_passed and cost.cases}
        if self._config.option.record_costs:
            self._record(passed)
            return
        for name, cost in passed.items():
            if name not in self._listed and cost.cpu_s > _NOTICE_FACTOR * cost.allowance_s:
                terminalreporter.write_line(
                    f"note: {name} took {cost.cpu_s:.1f} s of CPU time: make it faster, or leave it out of `make test` "
                    f"with `make test-costs ARGS={name.partition('::')[0]}`",
                    yellow=True,
                )

    def _record(self, passed: dict[str, Cost]) -> None:
        costs = {name: cpu_s for name, cpu_s in self._listed.items() if name not in passed and self._exists(name)}
        costs |= {name: round(cost.cpu_s, 2) for name, cost in passed.items() if cost.cpu_s > cost.allowance_s}
        (self._config.rootpath / COSTS_FILE).write_text(json.dumps(costs, indent=1, sort_keys=True) + "\n")

    def _exists(self, function: str) -> bool:
        file, name, *_ = function.split("::")
        path = self._config.rootpath / file
        return path.exists() and name in path.read_text()
