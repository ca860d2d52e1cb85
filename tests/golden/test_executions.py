"""Each execution version reproduces its recorded results, state roots and work, so no rule changes unnoticed."""

import pytest

from tests.golden.executions.compare import RECORDINGS, RELEASE_OF_VERSION, difference

pytestmark = pytest.mark.essential

ADVICE = (
    "Replicas with old and new code would diverge.  A released version of execution never changes: see "
    "docs/internals/changing.md.  For a version that is not released yet, run `make golden ARGS=--overwrite`."
)


@pytest.mark.parametrize("name", RECORDINGS)
@pytest.mark.parametrize("version", RELEASE_OF_VERSION)
def test_each_execution_version_reproduces_its_recording(version: int, name: str) -> None:
    if found := difference(name, version):
        pytest.fail(f"{found}\n{ADVICE}", pytrace=False)
