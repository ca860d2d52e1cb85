"""Data that needs version 1 or 2 of execution is refused, and a cluster that has left those versions keeps working.

The clusters in `upgraded` were founded and written to by the release in their name.  Then 0.3 or 0.4 ran
`bft cluster upgrade`, wrote `upgraded.backup`, passed another checkpoint, synced `archive`, and was killed after one
more write.  The key-value clusters continue those of tests/golden/0.1 and 0.2, and the typed ones are in their first
epoch.
"""

import json
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bft import sync
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.state.blocks import Blocks
from bft.storage.data_copy import copy_state
from bft.storage.first_start import Marker
from tests.golden.clusters import finding_service_in, unpack
from tests.golden.files import GOLDEN, RETIRED
from tests.helpers.processes.cluster import ProcessCluster, kill, make, wait_until
from tests.helpers.processes.old_releases import BRIDGE_VERSION, NEW, old_release

pytestmark = pytest.mark.usefixtures("stopped_afterwards")

WAIT = "--timeout", "100"
USE_0_4 = r"error: [^\n]*needs version [12] of execution, which is retired; use bft 0\.4 first: [^\n]*\n"
ORDERS = {b"order/1": b"before the checkpoint", b"order/2": b"in the WAL", b"order/leased": b"held"}
OLD_BOOKS = {
    "Emma": {"author": "Zoë", "cover": "/wA=", "loans": [7], "note": "lent"},
    "a/b c": {"author": "Anon", "cover": "/wA=", "loans": [], "note": None},
}

each_retired_release = pytest.mark.parametrize("release", RETIRED, ids=lambda release: release.name)


# --- data that needs a retired version


def contents(directory: Path) -> dict[Path, bytes]:
    """Leave out the journal's open segment, which every start of any release discards and rebuilds from the WAL."""
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.suffix != ".open"}


@pytest.mark.e2e
@each_retired_release
@pytest.mark.parametrize("name", ["key-value.tar.xz", "own-service.tar.xz"], ids=["a saved state", "only a WAL"])
def test_a_replica_refuses_data_of_a_retired_version_and_leaves_it_unchanged(release, name, tmp_path):
    cluster = unpack(release / name, tmp_path / "old")
    before = contents(cluster.replica(0))
    said = NEW.with_service(cluster.directory).bft_error("replica", "run", cluster.replica(0), code=ExitCode.OUTDATED)
    assert re.fullmatch(USE_0_4, said)
    after = contents(cluster.replica(0))
    assert [path.name for path in before if before[path] != after.get(path)] == []


@pytest.mark.e2e
def test_a_refused_first_start_is_not_used_up(tmp_path):
    replica = make(tmp_path / "new").replica(0)
    file = replica / "cluster.toml"
    file.write_text(re.sub('execution = ".*"', 'execution = "2.1"', file.read_text()))
    assert re.fullmatch(USE_0_4, NEW.bft_error("replica", "run", replica, code=ExitCode.OUTDATED))
    assert Marker.of(replica).is_unused


@each_retired_release
def test_a_backup_of_a_retired_version_is_not_restored(release, tmp_path):
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    restore = "restore", cluster.directory / "state.backup", "--cluster", cluster.directory, "--out", tmp_path / "new"
    assert re.fullmatch(USE_0_4, cluster.bft(*restore, "--trust-edited", code=ExitCode.OUTDATED))
    assert not (tmp_path / "new").exists()


@each_retired_release
def test_batches_of_a_retired_version_are_not_replayed(release, tmp_path):
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    replay = "journal", "replay", cluster.directory / "archive", "--cluster", cluster.directory
    assert re.fullmatch(USE_0_4, cluster.bft(*replay, code=ExitCode.OUTDATED))


def test_a_cluster_cannot_be_founded_with_a_retired_version(tmp_path):
    member = ProcessCluster(tmp_path / "north")
    member.bft("member", "init", member.directory)
    found = "cluster", "found", member.directory, member.directory / "north.card", "--execution", "2.1"
    assert "version 2 of execution is retired" in member.bft(*found, code=ExitCode.CONFIGURATION)
    assert not (member.directory / "cluster.toml").exists()


@pytest.mark.slow
@pytest.mark.e2e
@each_retired_release
def test_a_refused_cluster_starts_after_the_steps_that_the_error_names(release, tmp_path):
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    old = old_release(BRIDGE_VERSION)
    NEW.bft_error("replica", "run", cluster.replica(0), code=ExitCode.OUTDATED)
    old.bft("cluster", "up", cluster.directory, *WAIT)
    for command in (
        ("cluster", "restart", cluster.directory),
        ("cluster", "restart", cluster.directory, "--together"),
        ("cluster", "upgrade", cluster.directory),
        ("ca", "revoke", cluster.directory, "default"),
    ):
        assert re.search(USE_0_4, cluster.bft(*command, code=ExitCode.OUTDATED)), command
    reconfigure = "cluster", "reconfigure", cluster.directory, "--replace", "3"  # it connects before it checks
    assert "no common wire version" in cluster.bft(*reconfigure, code=ExitCode.UNAVAILABLE)
    old.bft("cluster", "upgrade", cluster.directory)
    old.bft("backup", cluster.directory, "--fresh", "--out", tmp_path / "old" / "fresh.backup")
    old.bft("cluster", "down", cluster.directory)  # 0.4 shares no wire version with today's code
    cluster.up(*WAIT)
    assert orders_in(cluster) == ORDERS


# --- clusters that have left the retired versions


@pytest.fixture(params=["0.1", "0.2"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> ProcessCluster:
    return unpack(GOLDEN / "upgraded" / f"{request.param}-key-value.tar.xz", tmp_path / "old")


@pytest.fixture(params=["0.1", "0.2"])
def library(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch) -> Iterator[ProcessCluster]:
    cluster = unpack(GOLDEN / "upgraded" / f"{request.param}-typed.tar.xz", tmp_path / "old")
    monkeypatch.syspath_prepend(cluster.directory)
    with patch.dict(os.environ, finding_service_in(cluster.directory)):
        yield cluster


def orders_in(cluster: ProcessCluster) -> dict[bytes, bytes]:
    with sync.connect(cluster.directory, timeout=100) as client:
        return {key: entry.value for key, entry in client.range(prefix=b"order/").items}


def ask(cluster: ProcessCluster, *words: str) -> Any:
    return json.loads(cluster.bft(*words, "--cluster", cluster.directory, *WAIT))


@pytest.mark.e2e
def test_an_upgraded_store_restarts_and_accepts_a_joiner(store):
    store.up(*WAIT)
    store.bft("cluster", "reconfigure", store.directory, "--replace", "3")
    kill(store, 2)  # every quorum now includes the joiner
    store.bft("kv", "put", "order/3", "today", "--cluster", store.directory, *WAIT)
    assert orders_in(store) == ORDERS | {b"order/later": b"after the upgrade", b"order/3": b"today"}


@pytest.mark.e2e
def test_a_wiped_replica_rejoins_the_first_epoch_and_updates_an_old_row(library):
    shutil.rmtree(library.replica(3) / "data")
    library.up(*WAIT)
    wait_until(lambda: not library.status()["findings"])
    kill(library, 2)
    assert OLD_BOOKS.items() < ask(library, "query", "catalogue").items()
    assert ask(library, "call", "lend", "title=Emma", "reader=8") == [7, 8]


@pytest.mark.e2e
def test_a_wiped_replica_can_restart_before_it_has_fetched_a_state(library):
    shutil.rmtree(library.replica(3) / "data")
    for _ in range(2):
        launcher.start(library.replica(3))
        wait_until(lambda: library.status()["replicas"][3]["reachable"])
        kill(library, 3)
    assert copy_state(library.replica(3) / "data", Blocks()) is None


@pytest.mark.e2e
def test_the_backups_of_an_upgraded_cluster_restore_its_old_rows(library, tmp_path):
    library.bft("backup", library.replica(0), "--no-fresh", "--out", library.directory / "replica.backup")
    new = ProcessCluster(tmp_path / "new")
    backups = [library.directory / name for name in ("upgraded.backup", "replica.backup")]
    place = "--base-port", str(free_base_port(4))
    library.bft("restore", *backups, "--cluster", library.directory, "--out", new.directory, *place, "--trust-edited")
    new.up(*WAIT)
    books = ask(new, "query", "catalogue")
    assert OLD_BOOKS.items() < books.items()
    assert "Later" in books


def test_the_journal_of_an_upgraded_cluster_replays_from_a_later_backup(store):
    replay = "journal", "replay", store.directory / "archive", "--cluster", store.directory
    assert re.fullmatch(USE_0_4, store.bft(*replay, code=ExitCode.OUTDATED))
    assert "equal: the batches" in store.bft(*replay, "--backup", store.directory / "upgraded.backup")
