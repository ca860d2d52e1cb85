"""Each execution version reproduces its recorded results, state roots and work, so no rule changes unnoticed."""

import pytest

from tests.golden.executions.compare import RECORDINGS, RELEASE_OF_VERSION, difference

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
