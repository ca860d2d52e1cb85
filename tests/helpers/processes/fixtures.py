"""Clusters of real processes as fixtures, for a conftest.py to import."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import ProcessCluster, make, make_lone, make_patient, stop
from tests.helpers.processes.shop import ShopCode

#: For a test of something other than replication.  Starting replicas takes most of the CPU time of such a test.
one_replica = pytest.mark.parametrize("cluster_size", [1], ids=["one replica"])


@pytest.fixture
def cluster_size() -> int:
    return 4


@pytest.fixture
def cluster(tmp_path: Path, cluster_size: int) -> Iterator[ProcessCluster]:
    """A cluster that has not been started.  Any process still running at the end is stopped."""
    cluster = make_lone(tmp_path / "c") if cluster_size == 1 else make(tmp_path / "c")
    yield cluster
    stop(cluster)


@pytest.fixture
def running(cluster: ProcessCluster) -> ProcessCluster:
    """A cluster for a single test, which may break the cluster."""
    cluster.up()
    return cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """A running cluster shared by non-destructive tests."""
    cluster = make(tmp_path_factory.mktemp("shared") / "c")
    make_patient(cluster)
    cluster.up()
    yield cluster
    stop(cluster)


@pytest.fixture
def code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ShopCode:
    """The code of the service `Shop`, where replicas and commands find it."""
    code = ShopCode(tmp_path / "code")
    monkeypatch.setenv("PYTHONPATH", str(code.directory), prepend=os.pathsep)
    monkeypatch.syspath_prepend(code.directory)
    monkeypatch.delitem(sys.modules, "shop", raising=False)  # left by an earlier test
    return code
