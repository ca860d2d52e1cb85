"""The catalogue of mutants matches the code.  `make mutants` checks whether each one is caught."""

import re
import subprocess
import sys
from collections import Counter

from tests.campaigns.mutants.catalogue import MUTANTS
from tests.campaigns.mutants.run import last_tests
from tests.campaigns.mutants.track_record import SCENARIOS
from tests.helpers.repository import ROOT


def test_the_target_text_of_each_mutant_occurs_exactly_once():
    stale = [mutant.name for mutant in MUTANTS if (ROOT / mutant.path).read_text().count(mutant.old) != 1]
    assert stale == []


def test_no_mutant_begins_in_the_middle_of_a_name():
    """That happens when an attribute becomes private, and the linter does not notice."""
    before = {mutant: (ROOT / mutant.path).read_text().partition(mutant.old)[0][-1:] for mutant in MUTANTS}
    assert [mutant.name for mutant in MUTANTS if re.fullmatch(r"\w\w", before[mutant] + mutant.old[0])] == []


def test_no_mutant_has_a_syntax_error_or_an_undefined_name(tmp_path):
    """Otherwise it would be broken code rather than a weakness."""
    for mutant in MUTANTS:
        if mutant.path.endswith(".py"):
            weakened = (ROOT / mutant.path).read_text().replace(mutant.old, mutant.new)
            (tmp_path / f"{mutant.name.replace('/', ' ')}.py").write_text(weakened)
    lint = (sys.executable, "-m", "ruff", "check", "--isolated", "--no-cache", "--quiet", "--output-format=concise")
    done = subprocess.run(
        (*lint, "--target-version=py314", "--select=F821"), cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.stdout + done.stderr == ""


def test_no_mutant_uses_an_attribute_that_the_product_no_longer_has():
    """The linter does not notice that either."""
    attribute = re.compile(r"\.([A-Za-z_]\w*)")
    known = set()
    for file in [*ROOT.glob("bft/**/*.py"), *ROOT.glob("crypto/**/*.py")]:
        known.update(attribute.findall(file.read_text()))
    assert [mutant.name for mutant in MUTANTS if not known.issuperset(attribute.findall(mutant.new))] == []


def test_no_mutant_is_listed_twice():
    assert [name for name, count in Counter(mutant.name for mutant in MUTANTS).items() if count > 1] == []
    assert len({(mutant.path, mutant.old, mutant.new) for mutant in MUTANTS}) == len(MUTANTS)


def test_each_scenario_of_the_track_record_has_its_mutant():
    assert set(SCENARIOS.values()) <= {mutant.name for mutant in MUTANTS}


def test_each_mutant_has_a_catching_test_that_still_exists():
    """`make test` keeps these tests by name, so a renamed one could drop out of it."""
    catchers = last_tests()
    lost = []
    for mutant in MUTANTS:
        file, *names = catchers.get(mutant.name, "").split("::")
        if not (names and (ROOT / file).exists() and re.search(rf"{names[0]}\b", (ROOT / file).read_text())):
            lost.append(mutant.name)
    assert lost == [], "run `make mutants ARGS='--remember --only NAME'`"
