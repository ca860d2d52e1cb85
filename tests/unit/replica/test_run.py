"""The resources that a replica's process requests before serving."""

import gc
import os
import resource
import subprocess
import sys

import pytest

from bft.common.net.strangers import STRANGER_BYTES, STRANGERS_BYTES_MAX
from bft.common.net.tcp import allow_open_files
from bft.replica.network import file_shares
from bft.replica.rounds.accounts import TENANTS_MAX
from bft.replica.run import collect_in_small_steps


@pytest.mark.parametrize(
    ("granted", "most", "taken"),
    [
        (64, 20_000, 4096),
        (1024, resource.RLIM_INFINITY, 4096),
        (64, 256, 256),
        (8192, 20_000, 8192),
        (resource.RLIM_INFINITY, resource.RLIM_INFINITY, resource.RLIM_INFINITY),
    ],
)
def test_a_replica_raises_its_open_file_limit_to_fit_its_connections(monkeypatch, granted, most, taken):
    """`ulimit -n 64` in the starting shell must not stop the replica from opening a WAL segment."""
    limits = [(granted, most)]
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda _, changed: limits.append(changed))
    allow_open_files(4096)
    assert limits[-1] == (taken, most)


@pytest.mark.parametrize("limit", [4096, resource.RLIM_INFINITY])
def test_the_open_files_that_a_replica_asks_for_suffice_for_all_its_connections(monkeypatch, limit):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert file_shares().clients >= TENANTS_MAX.connections
    assert file_shares().strangers >= STRANGERS_BYTES_MAX // STRANGER_BYTES


def test_the_garbage_collector_scans_only_a_few_objects_at_a_time():
    """It used to scan 50,000 at a time, taking 40 ms of CPU on all replicas together; callers waited up to 0.3 s."""
    looked_at = []

    def note(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            looked_at.append(sum(len(gc.get_objects(generation)) for generation in range(info["generation"] + 1)))

    thresholds = gc.get_threshold()
    gc.collect()
    gc.callbacks.append(note)
    try:
        collect_in_small_steps()
        kept: list[object] = [[] for _ in range(100_000)]
    finally:
        gc.callbacks.remove(note)
        gc.set_threshold(*thresholds)
    assert len(kept) / 100 < max(looked_at) < len(kept) / 5


def test_importing_the_node_loads_no_library_for_terminals_or_monitoring():
    """Such libraries were a third of a replica's memory, and several commands import the package too."""
    code = "import sys, bft.replica; print([m for m in ('rich', 'aiohttp', 'prometheus_client') if m in sys.modules])"
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=environment)
    assert done.stdout == "[]\n"
