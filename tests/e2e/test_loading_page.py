"""docs/coding/loading.md on real processes."""

import subprocess
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

import pytest
from catalogue import Article, Catalogue

import bft.sync
from tests.e2e.transcript import example

pytestmark = pytest.mark.e2e

LOAD = (sys.executable, "load.py", "store")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with example("loading.md", "loading", tmp_path_factory.mktemp("loading")) as page:
        yield page.root / "owner"


@pytest.fixture
def catalogue(folder: Path) -> Iterator[type[Catalogue]]:
    with bft.sync.connect(folder / "store", identity="loader") as client:
        yield client.service(Catalogue)


def test_a_killed_load_continues_without_losing_or_repeating_a_row(folder, catalogue):
    rows = 4321
    before = catalogue.count()
    (folder / "more.csv").write_text("".join([f"B{number},Bolt,0.10\n" for number in range(rows)]))
    with subprocess.Popen([*LOAD, "more.csv"], cwd=folder, stdout=subprocess.PIPE) as loader:
        assert loader.stdout is not None
        loader.stdout.readline()
        loader.kill()
    assert 0 < catalogue.position("more.csv") < rows
    printed = subprocess.check_output([*LOAD, "more.csv"], cwd=folder, text=True)
    assert not printed.startswith("200 rows")
    assert catalogue.count() == before + rows


def test_a_resent_chunk_changes_nothing(catalogue):
    for start in (0, 1, 0):
        catalogue.load("late.csv", start, [Article(f"C{start}", "Cup", Decimal(1))])
    assert catalogue.position("late.csv") == 2


@pytest.mark.parametrize("row", ["D2,Dish,free", "D2,Dish,1,50", "D1,Dish,1"])
def test_a_bad_row_fails_its_chunk_with_a_one_line_error(folder, catalogue, row):
    before = catalogue.count()
    (folder / "bad.csv").write_text(f"D1,Dish,1\n{row}\n")
    done = subprocess.run([*LOAD, "bad.csv"], cwd=folder, capture_output=True, text=True, check=False)
    assert done.stderr.startswith("error: rows 1 to 2 were not loaded: ")
    assert catalogue.count() == before
