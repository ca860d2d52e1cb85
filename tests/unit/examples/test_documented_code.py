"""The code in the pages on services and in docs/reference/attack-it.md works as documented."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from counter import Counter

from bft.sim.byzantine import parse
from bft.sim.simulation import scenario
from bft.testing import ServiceHarness
from bft_bench.faults import CRASH, Fault
from tests.helpers.repository import ROOT

DOCS = ROOT / "docs"
TUTORIALS = [DOCS / "coding" / "own-services.md", DOCS / "coding" / "changing-a-service.md"]


def snippet(page: str, part: str) -> str:
    """Return the only Python snippet on the page that contains `part`."""
    snippets = re.findall(r"^```python\n(.*?)^```$", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    (found,) = (text for text in snippets if part in text)
    return str(found)


def run(code: str, names: dict[str, Any]) -> dict[str, Any]:
    exec(code, names)  # noqa: S102 (our own documentation)
    return names


def defined(page: str, *parts: str) -> dict[str, Any]:
    """Run these snippets, after the imports that the page omits, and return the names they define."""
    names = run("from typing import Annotated\nfrom bft.service import *", {"__name__": __name__})
    for part in parts:
        run(snippet(page, part), names)
    return names


def test_the_migration_in_the_manual_is_a_valid_second_version():
    names = run(
        "from datetime import datetime\nfrom decimal import Decimal\n"
        "class Loan(Record):\n"
        "    due: datetime\n"
        "    fine: Annotated[Decimal, places(2), since(2)] = Decimal('2.50')",
        defined("coding/changing-a-service.md"),
    )
    library = run(snippet("coding/changing-a-service.md", "class Library"), names)["Library"]
    assert [table.indexes for table in ServiceHarness(library()).tables()] == [["by_due"]]


def test_the_path_to_a_second_version_has_at_most_8000_words():
    pages = [DOCS.parent / "README.md", DOCS / "index.md", *TUTORIALS]
    assert sum(len(page.read_text().split()) for page in pages) <= 8000


@pytest.mark.parametrize("page", TUTORIALS, ids=lambda page: page.name)
def test_the_tutorials_omit_locks_the_agreed_clock_and_old_execution_versions(page):
    assert re.findall(r"(?i)\b(?:locks?|leases?|time_ns|agreed clock|of execution)\b", page.read_text()) == []


def test_a_query_does_not_change_the_total_in_the_sum_example():
    harness = ServiceHarness(defined("reference/services.md", "class Sum")["Sum"]())
    assert [harness.call(b"40"), harness.query(b"5"), harness.call(b"2")] == [b"40", b"40", b"42"]


def test_the_description_in_the_reference_matches_the_counter_service():
    described = json.loads(Counter.describe(1, documented=False))
    del described["operations"]["add"]
    assert json.dumps(described, separators=(",", ":")) in (DOCS / "reference" / "typed-encoding.md").read_text()


@pytest.fixture
def liars(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The module that docs/reference/attack-it.md asks the reader to write."""
    (tmp_path / "liars.py").write_text(snippet("reference/attack-it.md", "class TwoFaced"))
    monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.usefixtures("liars")
def test_every_behaviour_example_in_the_reference_parses():
    (examples,) = re.findall(
        r"^```text\n(.*?)^```$", (DOCS / "reference" / "attack-it.md").read_text(), re.MULTILINE | re.DOTALL
    )
    for line in examples.splitlines():
        parse(re.split(r"\s{2,}", line)[0])


@pytest.mark.usefixtures("liars")
@pytest.mark.parametrize("page", [*sorted(DOCS.rglob("*.md")), DOCS.parent / "README.md"], ids=lambda page: page.name)
def test_every_behaviour_option_in_the_documentation_parses(page):
    for quoted, plain in re.findall(r"--behaviour (?:'([^']*)'|([^\s'`]+))", page.read_text()):
        replica, _, behaviour = (quoted or plain).partition("=")
        assert replica.isdecimal() or replica == "$primary"
        if behaviour.startswith(f"{CRASH}@"):  # only the benchmark has this fault
            Fault.parse(quoted or plain)
        else:
            parse(behaviour)


@pytest.mark.usefixtures("liars")
def test_a_custom_behaviour_runs_in_the_simulator():
    held = scenario(1, n=4, byzantine=((0, "liars:TwoFaced"),), loss=0.05)
    assert held.accepted > 0
    assert held.accused == (0,)


def test_the_page_on_web_applications_shows_the_code_that_is_tested():
    (section,) = re.findall(r"(?ms)^## In a web application\n(.*?)^## ", (DOCS / "coding" / "client.md").read_text())
    shown = re.findall(r"(?ms)^```python\n(.*?)^```$", section)
    for code, framework in zip(shown, ("fastapi", "django", "celery"), strict=True):
        assert code in (DOCS / "examples" / "web" / f"with_{framework}.py").read_text()
