"""`bft sim` never ignores a violation."""

import json
import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.sim import simulation
from bft.sim.violation import Violation


@pytest.fixture
def broken(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every simulation run fail with a violation."""

    def fail(*_: object) -> None:
        raise Violation("two batches at one sequence number", event=7, now_ns=0)

    monkeypatch.setattr(simulation, "simulate", fail)


@pytest.mark.usefixtures("broken")
@pytest.mark.parametrize(
    "arguments", [["--seed", 3], ["--seeds", 2, "-n", 4, "--jobs", 1]], ids=["a seed", "a campaign"]
)
def test_a_violation_is_printed_and_fails_the_command(bft, arguments):
    result = bft("sim", *arguments)
    assert result.code == ExitCode.FAILED
    assert "two batches at one sequence number" in result.out


@pytest.mark.parametrize("form", [[], ["--json"]], ids=["table", "json"])
def test_an_interrupted_campaign_reports_the_completed_seeds(bft, monkeypatch, form):
    simulate = simulation.simulate

    def interrupted_at_seed_2(options):
        if options.seed == 2:
            raise KeyboardInterrupt
        return simulate(replace(options, clients=1, requests=2))

    monkeypatch.setattr(simulation, "simulate", interrupted_at_seed_2)
    result = bft("sim", "--seeds", 9, "-n", 4, "--jobs", 1, *form)
    assert result.code == 130
    assert result.err.strip() == "error: interrupted"
    assert len(json.loads(result.out)["results"]) == 2 if form else "2 runs in" in result.out


@pytest.mark.parametrize(("workers", "later_s"), [(1, 0.0), (3, 0.3)], ids=["while they start", "while they import"])
def test_ctrl_c_stops_a_campaign_with_a_one_line_error(workers, later_s):
    command = [sys.executable, "-m", "bft.cli.main", "sim", "--seeds", "500", "--jobs", "2"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as campaign:
        children = Path(f"/proc/{campaign.pid}/task/{campaign.pid}/children")
        while len(children.read_text().split()) < workers:  # and the helper processes of multiprocessing
            time.sleep(0.01)
        time.sleep(later_s)
        os.killpg(campaign.pid, signal.SIGINT)
        try:
            _, said = campaign.communicate(timeout=60)
        except subprocess.TimeoutExpired:
            os.killpg(campaign.pid, signal.SIGKILL)
            raise
    assert said.strip() == "error: interrupted"
    assert campaign.returncode == 130


def test_the_workers_of_a_campaign_import_nothing_from_the_current_directory(tmp_path):
    marker = tmp_path / "imported"
    (tmp_path / "pickle.py").write_text(
        f"import os, sys; open({str(marker)!r}, 'w').close(); del sys.path[0], sys.modules['pickle']; import pickle"
    )
    script = "from bft.cli.main import main; main()"
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "run").write_text(f"if __name__ == '__main__':\n    {script}")  # like the installed command
    command = [sys.executable, tmp_path / "bin" / "run", "sim", "--seeds", "1", "-n", "1", "--jobs", "2"]
    subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    assert not marker.exists()


def test_the_kind_of_run_can_be_chosen(bft):
    for kind, count in (("timely", 3), ("faults", 0)):
        assert bft("sim", "--seeds", 3, "--kind", kind, "--show-options").out.count("timely=True") == count


def test_the_kind_and_family_options_cannot_be_combined(bft):
    result = bft("sim", "--kind", "timely", "--family", "crash")
    assert result.code == ExitCode.USAGE
    assert "--family cannot be used with --kind" in result.err


def test_the_behaviour_option_makes_a_simulated_replica_misbehave(bft, monkeypatch):
    simulate = simulation.simulate
    monkeypatch.setattr(simulation, "simulate", lambda options, *show: simulate(replace(options, requests=10), *show))
    result = bft("sim", "--seed", 1, "-n", 4, "--quiet", "--behaviour", "0=equivocate_split")
    assert result.code == ExitCode.OK
    assert 'byzantine=((0, "equivocate_split"' in result.out
    assert "accused [0]" in result.out


@pytest.mark.parametrize(
    ("behaviours", "says"),
    [
        (["0=equivocat"], "unknown name"),
        (["4=silent"], "replica 4"),
        (["0=silent", "1=silent"], "too many faulty replicas"),
    ],
)
def test_invalid_behaviours_or_too_many_faulty_replicas_are_rejected(bft, behaviours, says):
    result = bft("sim", "--seed", 1, "-n", 4, *(word for text in behaviours for word in ("--behaviour", text)))
    assert result.code == ExitCode.USAGE
    assert says in result.err
