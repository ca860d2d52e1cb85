"""Four companies follow docs/coding/releases.md as written: a founding, three versions, a bad one, and an audit."""

import contextlib
import re
from pathlib import Path

import pytest

from tests.e2e.harness import ROOT
from tests.e2e.transcript import Transcript

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_the_releases_page_works_and_each_release_replays_its_own_batches(tmp_path: Path) -> None:
    with contextlib.closing(Transcript(ROOT / "docs" / "coding" / "releases.md", tmp_path)) as page:
        for heading in page.sections:
            page.follow(heading)
    replayed = re.findall(r"executed by the code (\w+), which is the approved release", page.typed[-1].output)
    assert sorted(replayed) == sorted([path.stem for path in (tmp_path / "west" / "reviewed").iterdir()])
    assert len(set(replayed)) == 4
