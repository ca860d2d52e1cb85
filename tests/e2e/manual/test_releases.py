"""Four companies follow releases.md: a founding, three versions, a bad one, and an audit."""

import contextlib
import re
from pathlib import Path

import pytest

from tests.helpers.processes.transcript import Transcript

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_a_consortium_runs_four_releases_and_each_replays_its_own_batches(tmp_path: Path) -> None:
    with contextlib.closing(Transcript(Path(__file__).with_name("releases.md"), tmp_path)) as page:
        for heading in page.sections:
            page.follow(heading)
    replayed = re.findall(r"executed by the code (\w+), which is the approved release", page.typed[-1].output)
    assert sorted(replayed) == sorted([path.stem for path in (tmp_path / "west" / "reviewed").iterdir()])
    assert len(set(replayed)) == 4
