"""The code that docs/coding/own-services.md and docs/reference/behaviours.md print does what they say."""

import re
from pathlib import Path
from typing import Any

import pytest

from bft.service import ApplicationError
from bft.sim.byzantine import parse
from bft.sim.simulation import scenario
from bft.testing import ServiceHarness

DOCS = Path(__file__).parents[3] / "docs"


def snippet(page: str, part: str) -> str:
    """The one Python snippet of this page that has `part`."""
    snippets = re.findall(r"^```python\n(.*?)^```$", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    (found,) = (text for text in snippets if part in text)
    return str(found)


def run(code: str, names: dict[str, Any]) -> dict[str, Any]:
    exec(code, names)  # noqa: S102 (our own documentation)
    return names


def test_the_desk_shows_where_a_service_failed():
    names = run(snippet("coding/own-services.md", "Adds the number"), {"__name__": "counter"})
    with pytest.raises(ApplicationError, match="ValueError\ncode: internal") as caught:
        run(snippet("coding/own-services.md", "harness = ServiceHarness"), names)
    assert "invalid literal for int()" in str(caught.value.__cause__)


def test_new_code_of_a_service_does_what_the_old_did_until_the_version_is_raised():
    names = run(snippet("coding/own-services.md", "Adds the number"), {"__name__": "counter"})
    old = ServiceHarness(names["Counter"]())
    new = ServiceHarness(run(snippet("coding/own-services.md", "counts double"), names)["Counter"]())
    new.version = 1
    assert [new.call(b"%d" % n) for n in range(5)] == [old.call(b"%d" % n) for n in range(5)]
    new.version = 2
    assert new.call(b"1") == b"12"


@pytest.fixture
def liars(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The module that docs/reference/behaviours.md has its reader write."""
    (tmp_path / "liars.py").write_text(snippet("reference/behaviours.md", "class OneCommit"))
    monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.usefixtures("liars")
def test_every_way_to_write_a_behaviour_is_understood():
    (examples,) = re.findall(
        r"^```text\n(.*?)^```$", (DOCS / "reference" / "behaviours.md").read_text(), re.MULTILINE | re.DOTALL
    )
    for line in examples.splitlines():
        parse(re.split(r"\s{2,}", line)[0])


@pytest.mark.usefixtures("liars")
@pytest.mark.parametrize("page", [*sorted(DOCS.rglob("*.md")), DOCS.parent / "README.md"], ids=lambda page: page.name)
def test_every_behaviour_in_a_command_of_the_documentation_is_understood(page):
    for quoted, plain in re.findall(r"--behaviour (?:'([^']*)'|([^\s'`]+))", page.read_text()):
        replica, _, behaviour = (quoted or plain).partition("=")
        assert replica.isdecimal()
        parse(behaviour)


@pytest.mark.usefixtures("liars")
def test_a_behaviour_of_ones_own_runs_in_the_simulator():
    held = scenario(1, n=4, byzantine=((0, "liars:OneCommit(to=2)"),), loss=0.05)
    assert held.accepted > 0
    assert held.accused == ()
