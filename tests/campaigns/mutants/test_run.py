"""`make mutants` runs the most likely tests first, and does not count broken code as caught."""

import shutil
from pathlib import Path

import pytest

from tests.campaigns.mutants import first_failure, run
from tests.campaigns.mutants.catalogue import MUTANTS
from tests.campaigns.mutants.run import Verdict, failing_test, failure_without_mutant, spread, stages_for

_HANGS = "import pytest, time\n@pytest.mark.timeout(0.1)\ndef test_claim():\n    time.sleep(1000)"
_BROKEN = """
import pytest

@pytest.mark.parametrize("kind", [NameError, AttributeError, ImportError, SyntaxError])
def test_broken(kind):
    raise kind

def test_wrapped():
    raise RuntimeError from NameError()
"""


@pytest.mark.parametrize(
    ("weakened", "first"),
    [
        ("bft/gateways/etcd/watches.py", "tests/unit/gateways/etcd/test_etcd_watches.py"),
        ("bft/kv/table.py", "tests/unit/kv/test_key_value.py"),
        ("crypto/bft_crypto/merkle.py", "tests/unit/crypto/test_crypto_merkle.py"),
    ],
)
def test_the_tests_of_the_mutated_package_run_first(weakened, first):
    assert stages_for(weakened)[0][0] == first


def test_likely_files_run_early_without_changing_the_set_of_tests():
    usual = stages_for("bft/consensus/replica.py")
    hinted = stages_for("bft/consensus/replica.py", [usual[-1][-1], "tests/e2e/test_crash.py"])
    assert hinted[0][0] == usual[-1][-1]
    assert sorted(file for stage in hinted for file in stage) == sorted(file for stage in usual for file in stage)


@pytest.mark.parametrize(("count", "indices"), [(3, [0, 3, 6]), (20, range(9))])
def test_a_sample_is_spread_evenly_over_the_catalogue(count, indices):
    assert spread(MUTANTS[:9], count) == [MUTANTS[index] for index in indices]


def test_a_test_that_also_fails_without_the_mutant_does_not_count():
    assert (
        failure_without_mutant([Verdict(MUTANTS[0], "tests/consensus/spec/test_spec.py::test_that_is_gone")])
        is not None
    )


@pytest.mark.parametrize(("still_catches", "runs"), [("test_last", 1), ("test_other", 2)])
def test_the_test_that_last_caught_a_mutant_runs_first(monkeypatch, still_catches, runs):
    asked = []

    def first_failure_of(_tree, _marks, tests):
        asked.append(tests)
        return still_catches if still_catches in tests else None

    monkeypatch.setattr(run, "weakened_copy", lambda *_: None)
    monkeypatch.setattr(run, "stages_for", lambda *_: [["test_other"]])
    monkeypatch.setattr(run, "_first_failure", first_failure_of)
    assert run.judge(MUTANTS[0], seeds=0, last_test="test_last").caught_by == still_catches
    assert asked == [["test_last"], ["test_other"]][:runs]


@pytest.mark.parametrize(
    ("source", "caught_by"),
    [
        (_BROKEN, None),
        ("import a_missing_module", None),
        ("def (", None),
        (_BROKEN + "def test_claim():\n    assert False", "test_it.py::test_claim"),
        (_HANGS, None),
    ],
    ids=["in tests", "import", "syntax", "and a failed claim", "a hang"],
)
def test_neither_broken_code_nor_a_timeout_catches_a_mutant(tmp_path, source, caught_by):
    plugins = tmp_path / "tests/campaigns/mutants"
    plugins.mkdir(parents=True)
    shutil.copy(Path(first_failure.__file__), plugins)
    (tmp_path / "test_it.py").write_text(source)
    assert failing_test(tmp_path, [["test_it.py"]]) == caught_by
