"""A sync from real replicas brings the types that an export needs."""

from pathlib import Path

import pytest

from tests.helpers.execution.journaled import bft
from tests.helpers.processes.cluster import ProcessCluster, make_lone, set_protocol, stop
from tests.helpers.sql.databases import Reports

pytestmark = pytest.mark.e2e
SERVICE = """
from decimal import Decimal
from typing import Annotated

from bft.service import Context, Service, operation, places


class Till(Service):
    @operation
    def sell(self, ctx: Context, price: Annotated[Decimal, places(0)], version: str) -> None:
        pass
"""


def test_a_sync_from_the_cluster_turns_exported_decimals_into_numbers(tmp_path: Path, monkeypatch):
    code, cluster, synced, copied, file = [tmp_path / name for name in ("code", "c", "synced", "copied", "db")]
    code.mkdir()
    (code / "till.py").write_text(SERVICE)
    monkeypatch.setenv("PYTHONPATH", str(code))
    monkeypatch.syspath_prepend(code)
    set_protocol(make_lone(cluster, "till:Till"), checkpoint_interval=4, window=8)
    try:
        bft("cluster", "up", cluster)
        bft("call", "sell", "price=100", "version=1.10", "--cluster", cluster)
        bft("journal", "sync", synced, "--cluster", cluster)
    finally:
        stop(ProcessCluster(cluster))
    query = "SELECT arguments ->> 'price', arguments ->> 'version' FROM operations WHERE name = 'sell'"
    for replica in cluster.glob("replica-?"):
        if (replica / "data" / "journal" / "checkpoint").exists():
            bft("journal", "sync", copied, "--from", replica)
    assert "decimals are still strings" in bft("journal", "export", copied, "--to", file)
    assert Reports(str(file)).rows(query) == [("100", "1.10")]
    bft("journal", "verify", synced)
    assert "decimals" not in bft("journal", "export", synced, "--to", file).replace(str(file), "")
    assert Reports(str(file)).rows(query) == [(100, "1.10")]
