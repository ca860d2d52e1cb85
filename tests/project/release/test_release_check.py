"""`make release-check` passes nothing silently, and goes on where it stopped."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.helpers.programs import REQUIRE, need
from tests.project.release.inputs import Checkout
from tests.project.release.lowest import pins
from tests.project.release.run import ELSEWHERE, INSTALL, branch_coverage, own_tests, steps, tally
from tests.project.release.runner import ROOT, Part, Runner, Step


@pytest.fixture(autouse=True)
def own_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def step(*scripts: str, budget_s: float = 200, inputs: str = "same") -> Step:
    parts = [Part(f"part {number}", ("sh", "-c", script), inputs) for number, script in enumerate(scripts)]
    return Step("step", "a step", budget_s, parts, lambda logs: f"{len(logs)} ended")


def run(folder, step: Step, commit: str = "abc") -> tuple[bool, str]:
    """Whether the step passed, and its result in the table."""
    runner = Runner(folder, commit, os.environ)
    runner.run(step)
    return runner.has_passed(step), runner.table([step]).splitlines()[2].split(" | ")[1]


def test_a_step_passes_if_all_its_parts_do(tmp_path):
    assert run(tmp_path, step("true", "true")) == (True, "ok: 2 ended")


def test_a_failed_part_fails_the_step_without_stopping_the_other_parts(tmp_path):
    failing = step("echo no java; echo 'make[1]: Error 2'; false", "true")
    assert run(tmp_path, failing) == (False, "**FAILED**: 2 ended; part 0: no java")


def test_a_step_without_parts_does_not_pass(tmp_path):
    assert run(tmp_path, step()) == (False, "**not run**")


def test_a_later_commit_with_the_same_inputs_keeps_the_result_and_shows_where_it_ran(tmp_path):
    counted = step(f"echo once >> {tmp_path}/runs")
    run(tmp_path, counted, "abc")
    assert run(tmp_path, counted, "def") == (True, "ok: 1 ended")
    assert (tmp_path / "runs").read_text() == "once\n"
    assert Runner(tmp_path, "def", {}).table([counted]).endswith("| abc |\n")


def test_a_step_has_not_passed_once_its_inputs_change(tmp_path):
    run(tmp_path, step("true"))
    assert not Runner(tmp_path, "def", os.environ).has_passed(step("true", inputs="changed"))


def test_a_step_that_passes_only_on_a_later_attempt_fails_until_something_is_fixed(tmp_path):
    run(tmp_path, step("false"))
    for _ in range(2):
        assert run(tmp_path, step("true")) == (False, "**FAILED**: 1 ended; part 0: passed only on a later attempt")
    assert run(tmp_path, step("true", inputs="fixed")) == (True, "ok: 1 ended")


def test_a_failure_keeps_its_log_and_its_files_and_stays_in_the_table_after_it_is_forgotten(tmp_path):
    run(tmp_path, step("echo the cause; touch $PYTEST_DEBUG_TEMPROOT/replica.log; false"))
    Runner(tmp_path, "abc", {}).forget(step("true"))
    assert run(tmp_path, step("true")) == (True, "ok: 1 ended; failed attempts before --again: 1")
    (log,) = tmp_path.glob("*failure*")
    assert log.read_text().startswith("the cause")
    assert Path(log.read_text().split()[-1], "replica.log").exists()


@pytest.mark.parametrize("ending", ["false", "kill -INT $PPID; exec sleep 1000"])
def test_no_process_outlives_its_part_even_in_another_session(tmp_path, ending):
    lock = tmp_path / "lock"
    with suppress(KeyboardInterrupt):
        run(tmp_path, step(f"exec 9> {lock}; flock 9; setsid sleep 100 & sleep 0.2; {ending}"))
    subprocess.run(("flock", "--wait", "50", lock, "true"), check=True)


@pytest.mark.parametrize(
    ("changed", "is_input"),
    [
        ("bft/core.py", True),
        ("tests/a/test_own.py", True),
        ("tests/conftest.py", True),
        ("tests/campaigns.mk", True),
        ("tests/b/helper.py", True),
        ("tests/b/data.json", True),
        ("tests/shop.py", True),
        ("tests/a/test_other.py", False),
        ("tests/c/data.json", False),
        ("docs/index.md", False),
    ],
)
def test_the_inputs_of_a_test_are_the_product_and_what_the_test_uses(tmp_path, changed, is_input):
    def fingerprint_with(name: str, text: str) -> str:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        subprocess.run(("git", "add", name), cwd=tmp_path, check=True)
        return Checkout(tmp_path).fingerprint("tests/a/test_own.py")

    need("git")
    subprocess.run(("git", "init", "--quiet", tmp_path), check=True)
    fingerprint_with("tests/a/test_own.py", "from tests.b import helper")
    before = fingerprint_with("tests/b/helper.py", 'SERVICE = "tests.shop:Shop"')
    assert (fingerprint_with(changed, "changed") != before) == is_input


def test_the_tests_that_the_steps_name_exist():
    assert [path for paths in own_tests([]).values() for path in paths if not (ROOT / path).exists()] == []


def test_two_runners_on_one_commit_keep_each_others_results(tmp_path):
    other = Step("other", "another step", 200, [Part("other part", ("true",), "same")], lambda _: "")
    first = Runner(tmp_path, "abc", os.environ)
    second = Runner(tmp_path, "abc", os.environ)
    first.run(step("true"))
    second.run(other)
    assert first.has_passed(other)
    assert second.has_passed(step("true"))


def test_mutation_testing_progress_is_kept_only_for_the_same_inputs():
    def progress(inputs: str) -> Path | None:
        every = steps(1, 1, quick=[], slow=[], fingerprint=lambda *_: inputs)
        (mutants,) = (each for each in every if each.name == "mutants")
        return mutants.parts[0].progress

    assert progress("abc") != progress("def")


def test_forgetting_a_step_clears_its_passed_status(tmp_path):
    run(tmp_path, step("true"))
    Runner(tmp_path, "abc", os.environ).forget(step("true"))
    assert not Runner(tmp_path, "abc", os.environ).has_passed(step("true"))


def test_a_step_over_its_budget_fails(tmp_path):
    said = "**FAILED**: 0 ended; part 0: over budget; 1 of 2 parts not run"
    assert run(tmp_path, step("exec sleep 1000", "true", budget_s=0)) == (False, said)


def test_ctrl_c_stops_the_running_part_and_keeps_earlier_passes(tmp_path):
    waits = f"import os, time; time.sleep(0.2); os.kill({os.getpid()}, {signal.SIGINT:d}); time.sleep(1000)"
    interrupted = step("true", f"echo $$ > {tmp_path}/pid; exec {sys.executable} -c '{waits}'")
    with pytest.raises(KeyboardInterrupt):
        run(tmp_path, interrupted)
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)
    assert "**unfinished**: 1 ended; part 1: interrupted" in Runner(tmp_path, "abc", {}).table([interrupted])


def test_the_counts_of_pytest_are_added_up():
    logs = ["..\n1000 passed, 3 deselected in 61.20s (0:01:01)\n", "1 failed, 5 passed, 2 skipped in 0.30s\nmake: ***"]
    assert tally(logs) == "1,005 passed, 2 skipped, 1 failed"


def test_branch_coverage_is_reported_overall_and_for_the_core():
    counts = {"bft/consensus/clock.py": (9, 10), "crypto/keys.py": (1, 10)}
    files = {name: {"summary": {"covered_branches": hit, "num_branches": of}} for name, (hit, of) in counts.items()}
    assert branch_coverage({"files": files}) == "50.0% of the branches of `bft` and `crypto`, 90.0% of `bft/consensus`"


def test_the_files_excluded_from_the_slow_step_exist():
    assert [file for file in ELSEWHERE if not (ROOT / file).exists()] == []


def test_the_lowest_versions_match_the_lower_bounds_including_extras():
    assert pins('[project]\ndependencies = ["a>=1.2,<2"]\noptional-dependencies.x = ["b>=3"]') == ["a==1.2", "b==3"]


def test_a_lower_bound_may_name_an_extra():
    assert pins('[project]\ndependencies = ["a[b]>=1"]\noptional-dependencies = {}') == ["a[b]==1"]


def test_the_lowest_versions_include_the_dev_group_but_not_the_docs_group():
    names = {pin.partition("==")[0] for pin in pins((ROOT / "pyproject.toml").read_text())}
    assert "pytest" in names
    assert "sphinx" not in names


def test_a_dependency_without_a_lower_bound_is_refused():
    with pytest.raises(ValueError, match="a has no lower bound"):
        pins('[project]\ndependencies = ["a"]\noptional-dependencies = {}')


@pytest.mark.parametrize("program", ["no-such-program", "/no/such/library.so"])
@pytest.mark.parametrize(("required", "ending"), [("", pytest.skip.Exception), ("1", pytest.fail.Exception)])
def test_a_missing_program_skips_a_test_unless_programs_are_required(monkeypatch, program, required, ending):
    monkeypatch.setenv(REQUIRE, required)
    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception), match=f"{program} is not installed") as raised:
        need("sh", program)
    assert raised.type is ending


def test_without_apt_the_missing_packages_of_the_chosen_steps_are_listed(tmp_path):
    command = (str(shutil.which("bash")), INSTALL, "spec")
    done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.endswith(" strace default-jre-headless\n")
