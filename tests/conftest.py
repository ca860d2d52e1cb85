"""Settings for every test."""

import gc
import os
import signal
import sys
from collections.abc import Callable, Iterator

import pytest
from hypothesis import settings

from bft.client.lies import LIES
from bft.releases import importer
from bft.releases.search_path import Isolation
from tests.helpers.programs import need

# Property tests are deterministic by default, so a failure means a change. HYPOTHESIS_PROFILE=explore searches.
settings.register_profile("repeatable", derandomize=True, database=None, deadline=None, max_examples=60)
settings.register_profile("explore", deadline=None, max_examples=2000, print_blob=True)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "repeatable"))

# A shell's background jobs ignore SIGINT, and every program that a test starts would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Thousands of collected tests make a full collection take most of a second, which also stalls the nodes of a test.
gc.set_threshold(50_000, 20, 100)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*programs): programs that the test runs; see tests/helpers/programs.py")
    # After `gc.freeze` below, hypothesis may no longer see its own reference to its generator.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        need(*marker.args)


def pytest_collection_finish() -> None:
    gc.freeze()
    os.environ.pop("PYTEST_ADDOPTS", None)  # a pytest started by a test must not inherit these


@pytest.fixture
def lies() -> Callable[[], set[str]]:
    """A function that returns the lies reported during this test, such as "state: replica 0"."""
    LIES.clear()
    return lambda: {f"{lie.kind}: {lie.source.partition(' of epoch')[0]}" for lie in LIES.times()}


@pytest.fixture(scope="module", autouse=True)
def small_reserve() -> Iterator[None]:
    """Hundreds of replicas start in this process, and each would write 16 MiB of random bytes first."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bft.storage.disk_space.RESERVE_BYTES", 4096)
        yield


@pytest.fixture(autouse=True)
def own_release() -> Iterator[None]:
    """Let each test import one release, as if it had a process of its own."""
    yield
    importer._imported.clear()


@pytest.fixture(scope="module", autouse=True)
def same_import_path() -> Iterator[None]:
    """Restore the import path, because a replica in this process permanently removes its service's folder from it."""
    entries = list(sys.path)
    yield
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, Isolation)]
    sys.path[:] = entries
