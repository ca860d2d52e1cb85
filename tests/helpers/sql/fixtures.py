"""Databases as fixtures, for a conftest.py to import."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.helpers.sql.databases import Postgres, Reports, running_postgres


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    with running_postgres() as server:
        yield server


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.e2e)])
def reports(request: pytest.FixtureRequest, tmp_path: Path) -> Reports:
    """An empty database of each kind."""
    if request.param == "sqlite":
        return Reports(str(tmp_path / "copy.db"))
    server: Postgres = request.getfixturevalue("postgres")
    return server.new_database()
