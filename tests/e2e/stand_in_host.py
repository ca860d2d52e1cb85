"""A folder that stands in for the hosts of a member's replicas."""

import os
import sys
from pathlib import Path

import pytest

from bft.ops.directory import replicas_by_key
from bft.ops.machines.hosts import CURRENT, REPLICAS, add_directories
from tests.helpers.processes.cluster import ProcessCluster


def use_a_stand_in_host(cluster: ProcessCluster, host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The `ssh` runs its command here, without sudo and with other paths.  test_hosts.py has real hosts."""
    add_directories(cluster.directory, {key: path.name for key, path in replicas_by_key(cluster.directory).items()})
    edits = f"s|^sudo [^ ]* \\(--user=bft\\)*||; s|{REPLICAS}|{host}|g; s|{CURRENT}|{Path(sys.executable).parents[1]}|g"
    (host / "ssh").write_text(f'#!/bin/sh\nfor last; do :; done\nsh -c "$(printf %s "$last" | sed \'{edits}\')"')
    (host / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(host), prepend=os.pathsep)
