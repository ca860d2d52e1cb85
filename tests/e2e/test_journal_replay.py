"""Real replicas write the journal that a replay recomputes: after a restore, and when all four of them steal."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.free_addresses import free_base_port
from bft.ops.journal.archive.opening import open_archive
from tests.helpers.execution.journaled import PAYMENTS, bft, shown
from tests.helpers.processes.cluster import ProcessCluster, stop

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SMALL = ("--protocol", "checkpoint_interval=4", "--protocol", "window=8")


@pytest.fixture
def old(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "old"
    for name in ("old", "new"):
        stop(ProcessCluster(tmp_path / name))


def test_a_restore_can_undo_a_mistaken_delete_and_continue_the_journal(old: Path, tmp_path):
    new, file, archive, later = [tmp_path / name for name in ("new", "backup", "archive", "later")]
    bft("cluster", "init", old, "--base-port", free_base_port(7), *SMALL)
    bft("cluster", "up", old)
    bft("kv", "put", "k", "backed up", "--cluster", old)
    bft("backup", old, "--fresh", "--out", file)
    bft("kv", "put", "k", "archived", "--cluster", old)
    bft("kv", "del", "k", "--cluster", old)
    bft("journal", "sync", archive, "--fresh", "--cluster", old)
    bft("cluster", "down", old)
    until = shown(archive, "--key", "k")[-1]["seq"] - 1
    bft(
        "restore", file, "--archive", archive, "--until", until, "--cluster", old, "--out", new, "-p", free_base_port(7)
    )
    bft("cluster", "up", new)
    assert "archived" in bft("kv", "get", "k", "--cluster", new)
    bft("kv", "put", "k", "again", "--cluster", new)
    bft("journal", "sync", later, "--fresh", "--cluster", new)

    first = open_archive(later, new).entry(1)
    assert first.follows == (until, root := open_archive(archive, old).root_at(until))
    assert f"after batch {until} of its journal, with the root {root.hex()}" in bft("journal", "show", later)
    assert "pass --genesis" in bft("journal", "replay", later, code=2)
    through = "--genesis", new / "replica-0" / "genesis", "--earlier", archive
    assert f"follows from the state after batch {until}" in bft("journal", "replay", later, *through)


def test_a_replay_exposes_a_theft_by_all_four_replicas(old: Path, tmp_path, monkeypatch):
    honest = re.sub(r'\(role="\w+"\)', "", (PAYMENTS / "ledger.py").read_text())
    stealing = honest.replace("put(ctx, member, balance)", "put(ctx, member, balance - int(getenv('THEFT', 0)))")
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "agreed.py").write_text(f"{stealing}\nfrom tests.helpers.library import getenv\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "code"))
    monkeypatch.syspath_prepend(tmp_path / "code")
    bft("member", "init", old, "--name", "north", "--replicas", 4, "--base-port", free_base_port(7))
    bft("cluster", "found", old, old / "north.card", "--service", "agreed:Ledger", *SMALL)
    with monkeypatch.context() as replicas:
        replicas.setenv("THEFT", "1")  # stands in for a modified bft, because this one refuses unapproved code
        bft("cluster", "up", old)
    bft("call", "open", "--cluster", old)
    bft("call", "issue", "to=north", "amount=100", "--cluster", old)
    for _ in range(2):  # the batch after a checkpoint has its root
        bft("journal", "sync", tmp_path / "archive", "--fresh", "--cluster", old)
    bft("journal", "verify", tmp_path / "archive")
    said = bft("journal", "replay", tmp_path / "archive", code=9)
    assert "the replay differs from the journal in the state" in said
