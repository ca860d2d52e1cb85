"""An upgrade migrates a table on real replicas, which serve meanwhile."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from bft.ops.free_addresses import free_base_port
from tests.e2e.recovery import recovery_state
from tests.helpers.processes.cluster import ProcessCluster, kill, stop, wait_until
from tests.helpers.processes.shop import ShopCode, call, make_shop

pytestmark = pytest.mark.e2e

ROWS = 3000
FILLING = """
    rows = Table[int, int]()

    @operation
    def fill(self, ctx: Context, start: int) -> None:
        for key in range(start, start + 1000):
            self.rows.put(ctx, key, key)

    @operation
    def drop(self, ctx: Context, key: int) -> None:
        self.rows.delete(ctx, key)
"""
MIGRATING = """
    halved = rows.migration(lambda key, row, version: row // 2 + 0 // (key - 2500), since=2)
    by_value = rows.index(lambda row: row, since=2)

    @query(since=2)
    def below(self, ctx: ReadContext, stop: int) -> int:
        return self.by_value.count(ctx, stop=stop)
"""


@pytest.mark.slow
def test_a_migration_survives_faults_a_replay_and_a_restore(tmp_path: Path, code: ShopCode) -> None:
    def install(version: int, members: str) -> None:
        code.install(version=version)
        source = code.directory / "shop.py"
        source.write_text(source.read_text() + members)

    install(1, FILLING)
    shop = make_shop(tmp_path / "c")
    restored = ProcessCluster(tmp_path / "restored")
    try:
        shop.up()
        for start in range(0, ROWS, 1000):
            call(shop, "fill", f"start={start}")
        install(2, FILLING + MIGRATING)
        shop.bft("cluster", "upgrade", shop.directory, "--no-trial")
        kill(shop, 3)
        wait_until(lambda: f"1 of its rows (rows/{2500:020d})" in shop.bft("cluster", "status", shop.directory))
        shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")
        shutil.rmtree(shop.replica(3) / "data")
        shop.up()
        wait_until(lambda: recovery_state(shop, 3) == "")
        kill(shop, 1)  # so that the replica that has fetched the state has to vote
        finish(shop)
        assert "equal: " in replayed(shop, tmp_path / "archive")
        stop(shop)
        port = str(free_base_port(7))
        shop.bft("restore", tmp_path / "backup", "--cluster", shop.directory, "--out", restored.directory, "-p", port)
        restored.up()
        finish(restored)
    finally:
        stop(shop)
        stop(restored)


def finish(shop: ProcessCluster) -> None:
    def migration() -> Any:
        return (shop.status()["service"] or {}).get("migrations", {}).get("rows", {})

    wait_until(lambda: migration().get("is_complete") and migration().get("set_aside") == 1)
    assert (call(shop, "below", "stop=10"), call(shop, "below", f"stop={ROWS}")) == ("20", str(ROWS - 1))
    call(shop, "drop", "key=2500")
    wait_until(lambda: migration().get("set_aside") == 0)


def replayed(shop: ProcessCluster, archive: Path) -> str:
    shop.bft("journal", "sync", archive, "--fresh", "--cluster", shop.directory)
    return shop.bft(
        "journal", "replay", archive, "--releases", shop.directory / "releases", "--cluster", shop.directory
    )
