from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.harness import Cluster, make, make_patient, stop


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster that was made and not started; any process that still runs at the end is stopped."""
    cluster = make(tmp_path / "c")
    yield cluster
    stop(cluster)


@pytest.fixture
def running(cluster: Cluster) -> Cluster:
    """A cluster for a single test, which may break the cluster."""
    cluster.up()
    return cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster for tests that do no harm."""
    cluster = make(tmp_path_factory.mktemp("shared") / "c")
    make_patient(cluster)
    cluster.up()
    yield cluster
    stop(cluster)
