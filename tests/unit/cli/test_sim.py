"""`bft sim` never ignores a violation."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.protocol.quorum import Quorums
from bft.sim import simulation
from bft.sim.options import ALL_FAMILIES, RunKind
from bft.sim.search.campaign import Draw
from bft.sim.violation import Violation

ONE_PUT = ("sim", "--requests", 1, "--no-faults")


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
    assert "lies of replica 0 as equivocate_split" in result.out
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


@pytest.mark.parametrize(
    "draw",
    [
        Draw(ALL_FAMILIES),
        Draw(ALL_FAMILIES, RunKind.DENSE, only_harm=True),
        Draw(("loss", "crash"), RunKind.FAULTS, requests=3),
        Draw(ALL_FAMILIES, RunKind.FAULTS, ((0, "only_to(1|2, silent)"),), has_faults=False),
    ],
)
def test_the_replay_command_selects_the_same_run(bft, draw):
    _, *words = shlex.split(draw.command(2, 4))
    assert bft(*words, "--show-options").out.strip() == draw.options(2, 4).describe()


@pytest.mark.parametrize(("suffix", "magic"), [("svg", b"<?xml"), ("pdf", b"%PDF"), ("png", b"\x89PNG")])
def test_a_run_is_drawn_in_the_format_of_the_files_name(bft, tmp_path, suffix, magic):
    assert bft(*ONE_PUT, "--draw", tmp_path / f"run.{suffix}").code == ExitCode.OK
    assert (tmp_path / f"run.{suffix}").read_bytes().startswith(magic)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["--no-faults", "--draw", "run.gif"], "ends in .svg, .pdf, .png"),
        (["--no-faults", "--requests", 40, "--draw", "run.svg"], "select a part of the run with --time or --seqs"),
        (["--no-faults", "--seqs", "9..2"], "two ascending ones"),
        (["--no-faults", "--time", "nan"], "two ascending ones"),
        (["--no-faults", "--kind", "dense"], "--no-faults cannot be used with --kind"),
        (["--draw", "run.svg"], "--draw requires a single run"),
        (["--replay", "file", "--seed", 1], "--replay cannot be used with --seed"),
    ],
)
def test_invalid_selections_are_rejected(bft, arguments, says):
    result = bft("sim", *arguments)
    assert result.code == ExitCode.USAGE
    assert says in result.err


@pytest.mark.parametrize("content", ["", "[]", "{}", '{"seed": 1, "m": 4}', '{"seed": 1, "limits": [["x", 1]]}'])
def test_an_invalid_file_is_not_replayed(bft, tmp_path, content):
    (tmp_path / "file").write_text(content)
    result = bft("sim", "--replay", tmp_path / "file")
    assert result.code == ExitCode.CONFIGURATION
    assert "could not replay" in result.err


def test_a_quorum_that_is_too_small_shrinks_to_a_fork_that_replays_from_a_file(bft, monkeypatch, tmp_path):
    monkeypatch.setattr(Quorums, "of", classmethod(lambda cls, n: cls(n=n, f=1, quorum=2, weak=2)))
    monkeypatch.chdir(tmp_path)
    shrunk = bft("sim", "--no-faults", "--behaviour", "0=fork_together", "--harm", "--shrink")
    replayed = bft("sim", "--replay", "counterexample-0.json")
    assert shrunk.out == f"replay: bft sim --replay counterexample-0.json\n{replayed.out}"
    assert replayed.code == ExitCode.FAILED
    assert "faulty: replica 0 (fork_together)" in replayed.out
    assert "executed different batches" in replayed.out


# --- one's own behaviour

_OWN = """
from bft.consensus.effects import Broadcast, Send
from bft.protocol.messages import Commit
from bft.sim.byzantine import Behaviour
class Mine(Behaviour):
    def {}
"""


@pytest.fixture
def own(bft, monkeypatch, tmp_path):
    """Simulate a behaviour that has one method, and whose file is in the current directory."""
    monkeypatch.chdir(tmp_path)

    def run(method: str, *arguments: object):
        (tmp_path / "mine.py").write_text(_OWN.format(method))
        return bft(*ONE_PUT, "--behaviour", "0=mine:Mine", *arguments)

    yield run
    sys.modules.pop("mine", None)


@pytest.mark.parametrize(
    "method",
    [
        "alter(self, effect, context): return effect.typo",
        "alter(self, effect, context): yield effect.typo",
        "alter(self effect",
        "__init__(self): len(1)",
        "hear(self, event, context): raise SystemError",
    ],
)
def test_an_error_in_a_custom_behaviour_has_its_traceback_and_its_own_exit_code(own, method):
    result = own(method)
    assert result.code == ExitCode.BEHAVIOUR
    assert 'mine.py", line 6' in result.err
    assert "VIOLATION" not in result.out


@pytest.mark.parametrize(
    ("method", "says"),
    [
        ("alter(self, effect, context): pass", "NoneType"),
        ("alter(self, effect, context): return [effect.message]", "expected effects such as Send"),
        ("alter(self, effect, context): return [Send(9, effect.message)]", "one of the receivers [1, 2, 3]"),
        ("alter(self, effect, context): return [Broadcast(Commit(0, 1, bytes(32), 0))]", "context.signer.sign"),
        ("alter(self, _, c): return [Broadcast(c.signer.sign(Commit(0, 1, bytes(32), 1)))]", "cannot sign"),
        (
            "alter(self, _, c): return [Broadcast(c.signer.sign(Commit(0, '1', bytes(32), 0)))]",
            "expected int as Commit.seq",
        ),
        ("hear(self, event, context): return [None]", "expected events"),
        ("propose(self, batch, context): pass", "expected a Batch"),
    ],
)
def test_a_custom_behaviour_that_returns_nonsense_is_no_violation(own, method, says):
    result = own(method)
    assert result.code == ExitCode.BEHAVIOUR
    assert says in result.err.splitlines()[-1]


@pytest.mark.parametrize("arguments", [[], ["--seeds", 2, "-n", 4, "--jobs", 1]], ids=["a seed", "a campaign"])
def test_a_behaviour_that_never_lies_fails_the_command(own, arguments):
    result = own("alters(self, effect, context): return []", *arguments)
    assert result.code == ExitCode.FAILED
    assert "replica 0 never told a lie as mine:Mine" in result.err


def test_false_answers_to_fast_reads_count_as_lies(bft):
    result = bft("sim", "--seed", 1, "--family", "delay", "--requests", 5, "--behaviour", "2=stale_reads", "--quiet")
    assert "lies of replica 2" in result.out
