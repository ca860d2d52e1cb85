"""A copy follows PostgreSQL to another of the hosts that the user has listed, and keeps its cache."""

import os
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

from bft.ops.copy.cache import find_cache
from bft.ops.sql.postgres import PostgresSchema
from tests.helpers.sql.databases import Postgres, Reports, running_postgres


@pytest.fixture(scope="module")
def standby() -> Iterator[Postgres]:
    """A second server, which accepts no writes."""
    with running_postgres() as server:
        Reports(server.url("postgres")).rows("ALTER DATABASE postgres SET default_transaction_read_only = on")
        yield server


def locations(url: str, *, read_only: bool = False) -> list[str]:
    with closing(PostgresSchema(url, "bft", read_only=read_only)) as database:
        return list(database.locations)


@pytest.mark.e2e
@pytest.mark.parametrize("source", ["url", "variable", "service"])
def test_a_writer_skips_a_standby_and_finds_the_cache_that_it_used_there(
    source: str, postgres: Postgres, standby: Postgres, tmp_path: Path, monkeypatch
):
    hosts = f"{standby.directory},{postgres.directory}"
    url = "postgresql://admin@/postgres"
    if source == "url":
        url += f"?host={hosts}"
    elif source == "variable":
        monkeypatch.setenv("PGHOST", hosts)
    else:
        (tmp_path / "services").write_text(f"[reports]\nhost={hosts}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        url += "?service=reports"
    before = f"{standby.directory}:5432/postgres/bft"
    cache = tmp_path / sha256(before.encode()).hexdigest()[:16]  # as release 0.5 names it
    cache.mkdir()
    assert locations(url, read_only=True)[0] == before
    assert locations(url)[0] == f"{postgres.directory}:5432/postgres/bft"
    assert find_cache(tmp_path, locations(url)) == cache


def test_of_several_caches_the_one_with_the_latest_commit_is_used(tmp_path: Path):
    """Release 0.5 left a cache behind at each failover."""
    for committed_at, host in enumerate(["a", "c", "b"]):
        top = find_cache(tmp_path, [host]) / "copy-of-cluster" / "top"
        top.parent.mkdir(parents=True)
        top.touch()
        os.utime(top, (committed_at, committed_at))
    assert find_cache(tmp_path, ["a", "b", "c"]) == find_cache(tmp_path, ["b"])
    assert not find_cache(tmp_path, ["d"]).exists()
