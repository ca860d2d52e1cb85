"""Each execution version reproduces its recorded results, state roots and work, so no rule changes unnoticed."""

from typing import Any

import pytest

from tests.golden.executions.compare import RECORDINGS, RELEASE_OF_VERSION, difference
from tests.golden.executions.pausing import resumed
from tests.helpers.execution.script import Script

# The oldest and the newest version differ in every rule, so `make test` leaves those in between to `make test-all`.
OLDEST, *BETWEEN, NEWEST = RELEASE_OF_VERSION
VERSIONS = [*BETWEEN, *[pytest.param(version, marks=pytest.mark.essential) for version in (OLDEST, NEWEST)]]

ADVICE = (
    "Replicas with old and new code would diverge.  A released version of execution never changes: see "
    "docs/internals/changing.md.  For a version that is not released yet, run `make golden ARGS=--overwrite`."
)


@pytest.mark.parametrize("name", RECORDINGS)
@pytest.mark.parametrize("version", VERSIONS)
def test_each_execution_version_reproduces_its_recording(version: int, name: str) -> None:
    if found := difference(name, version):
        pytest.fail(f"{found}\n{ADVICE}", pytrace=False)


@pytest.mark.parametrize("name", [name for name in RECORDINGS if not name.startswith("depths")])  # they have no batches
@pytest.mark.parametrize(
    "version", [*[pytest.param(old, marks=pytest.mark.slow) for old in (OLDEST, *BETWEEN)], NEWEST]
)
def test_a_pause_before_every_batch_changes_no_recording(version: int, name: str, monkeypatch: pytest.MonkeyPatch):
    execute = Script.batch
    pauses = []

    def pause_and_execute(script: Script, *arguments: Any, **options: Any) -> str:
        script.execution = resumed(script.execution)
        script.state = script.execution.state
        pauses.append(script.execution.last_executed)
        return execute(script, *arguments, **options)

    monkeypatch.setattr(Script, "batch", pause_and_execute)
    assert difference(name, version) is None
    assert pauses
