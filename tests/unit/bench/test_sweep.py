"""`--vary` and `--repeat`, with stores of known timing in place of processes."""

import asyncio
import json
import sys
from unittest.mock import Mock

import pytest

from bft.cli import main
from bft.errors import EnvironmentFailure, ExitCode
from bft.sim.behaviours.catalogue import BY_NAME
from bft.sim.behaviours.strategy import SETTINGS_IN_WORDS
from bft_bench import reports, sweep
from bft_bench.documents import Verdict
from bft_bench.faults import in_words
from bft_bench.options import BenchOptions
from bft_bench.reports import plots
from bft_bench.vary import combinations
from tests.unit.bench.known_stores import fixed_capacity, measured


class Bench:
    """Runs the command against a store that serves 50 calls a second, or 25 under a fault."""

    def __init__(self, out) -> None:
        self.out = out
        self.runs: list[BenchOptions] = []
        self.failures: dict[int, BaseException] = {}  # by the run's number
        self.violating = 0

    def __call__(self, arguments: str) -> int:
        return main.run(["bench", "run", "--out", str(self.out), *arguments.split()])

    @property
    def document(self):
        return json.loads((self.out / "sweep.json").read_text())

    async def run(self, sides, step, start):
        [options] = sides
        self.runs.append(options)
        if len(self.runs) in self.failures:
            raise self.failures[len(self.runs)]
        store = fixed_capacity(25 if options.faults else 50)
        result = await asyncio.to_thread(measured, store, rate=options.rate, concurrency=options.concurrency_of(0))
        if len(self.runs) == self.violating:
            result.document.verdict = Verdict.VIOLATED
            result.document.figures = None
        return [[result]]


@pytest.fixture
def bench(tmp_path, monkeypatch) -> Bench:
    bench = Bench(tmp_path / "out")
    monkeypatch.setattr(sweep, "run", bench.run)
    monkeypatch.setattr(reports, "plots", Mock())  # drawing takes seconds
    return bench


def test_commas_inside_a_behaviour_or_a_network_do_not_separate_values():
    found = combinations(["behaviour=0=after(2s,silent)", "network=lan,ms=2,mbit=5"], ["behaviour", "network"])
    assert found == [{"behaviour": "0=after(2s,silent)", "network": each} for each in ("lan", "ms=2,mbit=5")]


@pytest.mark.parametrize(
    ("written", "words"),
    [
        ("none", "no fault"),
        ("2=delay", "backup 2 delays every message by 300 milliseconds"),
        ("0=strategy(mute=1,ms=70)", "the primary holds each request for 70 ms, withholds its votes"),
        ("0=sequence_gap(gap=3)", "the primary skips sequence numbers, so that nothing can be executed, with gap=3"),
        ("primary=silent", "the primary sends nothing at all"),
        ("0=silent@2s", "0=silent@2s"),
        ("0=liars:TwoFaced", "0=liars:TwoFaced"),
    ],
)
def test_a_legend_describes_a_fault_in_words(written, words):
    assert in_words(written) == words


def test_every_setting_of_a_strategy_has_words():
    assert SETTINGS_IN_WORDS.keys() == BY_NAME["strategy"].defaults.keys()


def test_every_point_is_measured_once_before_any_is_repeated(bench):
    assert bench("--vary batch_requests_max=1,8 --rate 5 --repeat 2") == ExitCode.OK
    assert [options.parameters.batch_requests_max for options in bench.runs] == [1, 8, 8, 1]


@pytest.mark.parametrize(("given", "sizes"), [("--repeat 2", [5, 5]), ("--vary replicas=4,5", [4, 5])])
def test_each_host_gets_a_replica_unless_their_number_is_specified(bench, given, sizes):
    assert bench(f"--hosts a,b,c,d,e --rate 1 {given}") == ExitCode.OK
    assert [options.replicas for options in bench.runs] == sizes


def test_each_series_gets_the_highest_rate_that_meets_the_target(bench):
    bench("--vary rate=70,10,35 --vary behaviour=none,0=silent --p99 500")
    assert [each["rate"] for each in bench.document["capacities"]] == [35, 10]


def test_a_rate_at_which_the_queue_grows_meets_no_target(bench):
    bench("--vary rate=70 --p99 100000")
    assert bench.document["capacities"][0]["rate"] is None


def test_a_fault_is_compared_with_the_point_without_one(bench):
    bench("--vary behaviour=none,0=silent")
    assert bench.document["points"][1]["figures"]["left_percent"]["median"] == pytest.approx(50, rel=0.05)


def test_at_an_offered_rate_a_fault_is_compared_by_its_latency(bench):
    bench("--rate 5 --vary behaviour=none,0=silent")
    figures = bench.document["points"][1]["figures"]
    assert figures["p50_ratio"]["median"] == pytest.approx(2, rel=0.05)
    assert "left_percent" not in figures
    assert "p99 / no fault" in (bench.out / "sweep.md").read_text()


@pytest.mark.parametrize("arguments", ["--rate 5", "--vary rate=5,6"])
def test_json_needs_no_plotting_library(bench, monkeypatch, capsys, arguments):
    monkeypatch.setattr("bft_bench.run.run", bench.run)
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.delattr(reports, "plots")
    monkeypatch.setitem(sys.modules, "bft_bench.reports.plots", None)
    assert bench(arguments) == EnvironmentFailure.exit_code
    assert not bench.runs
    assert bench(f"{arguments} --json") == ExitCode.OK
    assert json.loads(capsys.readouterr().out)["schema"]


def test_an_interrupted_sweep_reports_its_finished_points(bench, capsys):
    bench.failures[2] = KeyboardInterrupt()
    assert bench("--vary rate=5,10") == 130
    assert [point["verdict"] for point in bench.document["points"]] == ["safe", None]
    assert "not measured" in capsys.readouterr().out


def test_a_sweep_continues_after_a_run_that_could_not_start(bench):
    bench.failures[2] = EnvironmentFailure("port in use")
    assert bench("--vary rate=5,6,7") == ExitCode.FAILED
    assert [point["notes"] for point in bench.document["points"]] == [[], ["port in use"], []]


def test_one_violation_hides_all_figures_of_its_point(bench):
    bench.violating = 2
    assert bench("--rate 5 --repeat 2") == ExitCode.VERIFICATION
    assert bench.document["points"][0]["figures"] == {}


@pytest.mark.parametrize("varied", ["rate=5,10", "behaviour=none,0=silent"])
def test_the_plots_can_be_redrawn_from_the_saved_files(bench, monkeypatch, varied):
    bench(f"--vary {varied}")
    monkeypatch.setattr(reports, "plots", plots)
    for directory in (bench.out, bench.out / "point-1" / "run-1"):
        assert main.run(["bench", "report", str(directory), "--format", "svg"]) == ExitCode.OK
    assert {path.stem for path in bench.out.rglob("*.svg")} == {"curve", "distribution", "throughput", "run"}


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ("--vary rat=1", "did you mean rate"),
        ("--vary rate", "distinct values"),
        ("--vary rate=5,fast", "--rate"),
        ("--vary rate=5,nan", "--rate"),
        ("--vary rate=5 --vary rate=6", "twice"),
        ("--vary rate=5 --rate 6", "both given and varied"),
        ("--vary window=512,3", "window"),
        ("--vary batch_requests_max=1,0", "batch_requests_max"),
        ("--vary n=7,4 --behaviour 5=silent", "with replicas 4"),
        ("--vary system=pbft,etcd --behaviour 0=silent", "does not support --behaviour"),
        ("--protocol windw=3", "windw"),
        ("--clients 100", "--identities"),
        ("--workload os:getcwd", "async def"),
        ("--workload nowhere:call", "No module named"),
        ("--service bft_bench.invoices:Invoices", "--workload"),
        ("--cluster . -n 7 --durability memory", "--durability, --replicas"),
    ],
)
def test_a_bad_option_is_refused_in_one_line_before_anything_starts(bench, capsys, arguments, says):
    assert bench(arguments) in (ExitCode.USAGE, ExitCode.CONFIGURATION)
    (line,) = capsys.readouterr().err.splitlines()
    assert says in line
    assert not bench.out.exists()
