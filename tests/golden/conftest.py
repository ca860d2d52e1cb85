from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import ProcessCluster, stop


@pytest.fixture
def stopped_afterwards(tmp_path: Path) -> Iterator[None]:
    """Stop the clusters below `tmp_path` when the test ends."""
    yield
    for directory in tmp_path.iterdir():
        stop(ProcessCluster(directory))
