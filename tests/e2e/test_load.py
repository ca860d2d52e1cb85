"""`bft load` and `bft table --csv` on real processes."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

import bft.sync
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.e2e.test_dev import Author
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, make_lone, make_patient, stop, wait_until
from tests.helpers.services import stockroom

pytestmark = pytest.mark.e2e

MANY = 12_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[ProcessCluster]:
    folder = tmp_path_factory.mktemp("stockroom")
    (folder / "code").mkdir()
    shutil.copy(stockroom.__file__, folder / "code")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        patch.setitem(ENVIRONMENT, "XDG_STATE_HOME", str(folder / "state"))
        patch.setenv("PYTHONPATH", str(folder / "code"), prepend=":")
        patch.syspath_prepend(folder / "code")
        made = make_lone(folder / "cluster", "stockroom:Stockroom")
        make_patient(made)
        try:
            made.up()
            yield made
        finally:
            stop(made)


class Moves:
    """A file of moves whose items begin with a test's own name."""

    def __init__(self, cluster: ProcessCluster, path: Path) -> None:
        self.cluster = cluster
        self.path = path
        self.prefix = f"{path.parent.name}/"
        self.operation = "move"
        self._before = self._count()

    def write(self, items: Sequence[int], refused: Sequence[int] = ()) -> None:
        rows = [f"{self.prefix}{item},{-1 if item in refused else 1}\n" for item in items]
        self.path.write_text("".join(["item,count\n", *rows]))

    def load(self, *options: str, code: int = 0) -> str:
        return self.cluster.bft(
            "load", self.operation, self.path, "--cluster", self.cluster.directory, *options, code=code
        )

    @contextmanager
    def under_way(self, *options: str) -> Iterator[subprocess.Popen[str]]:
        """Run the command in a process of its own, and yield when it has executed some rows."""
        words = ["load", self.operation, str(self.path), "--cluster", str(self.cluster.directory), *options]
        with subprocess.Popen(
            [sys.executable, "-m", "bft.cli.main", *words],
            env=ENVIRONMENT,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                wait_until(lambda: self._count() > self._before or process.poll() is not None)
                yield process
            finally:
                process.kill()

    def executed(self) -> list[int]:
        with bft.sync.connect(self.cluster.directory, identity="admin") as client:  # ordered after earlier requests
            items = [each.row for each in client.table_rows("moves")]
        return [int(item.removeprefix(self.prefix)) for item in items if item.startswith(self.prefix)]

    def settle_and_finish(self) -> None:
        """Do as the manual says about rows in doubt."""
        found = re.search(r"the outcome is unknown for lines (\d+)-(\d+)\n", self.load(code=ExitCode.FAILED))
        assert found is not None
        first, last = map(int, found.groups())
        assert last - first < 1000
        missing = len(self.executed()) + 2
        assert first <= missing <= last + 1
        self.load("--confirm", f"1-{missing - 1}", "--forget", f"{missing}-{MANY + 2}")
        self.load()

    def _count(self) -> int:
        return int(self.cluster.bft("query", "moved", "--cluster", self.cluster.directory))


@pytest.fixture
def moves(cluster, tmp_path) -> Moves:
    return Moves(cluster, tmp_path / "moves.csv")


def test_a_problem_in_the_last_row_keeps_the_first_from_being_sent(moves):
    moves.write(range(2000))
    moves.path.write_text(f"{moves.path.read_text()}last,many\n")
    assert moves.load(code=ExitCode.USAGE).startswith("line 2002: column count: 'many' is not a number")
    assert moves.executed() == []


def test_a_refusal_stops_the_load_and_the_corrected_file_continues_it(moves):
    moves.write(range(3000), refused=[7, 2500])
    assert "line 9: refused: negative: the count is negative\n999 rows loaded, 1 refused, 2000 left" in moves.load(
        code=1
    )
    assert "1999 rows loaded, 999 loaded earlier, 2 refused\n" in moves.load("--keep-going", code=1)
    moves.path = moves.path.with_name("corrected.csv")
    moves.write(range(3000, -1, -1))
    assert json.loads(moves.load("--json").partition("\n")[2]) == {
        "loaded": 3,
        "loaded_earlier": 2998,
        "refused": 0,
        "in_doubt": 0,
        "left": 0,
    }
    assert sorted(moves.executed()) == list(range(3001))


def test_rows_are_loaded_again_only_on_purpose(moves):
    moves.write([1, 1, 2])
    moves.load()
    assert moves.load().endswith("lines 2-4\n0 rows loaded, 3 loaded earlier\n")
    moves.load("--forget", "all")
    moves.load()
    moves.write([3, 2])
    assert "the same values as on line 3\n" in moves.load(code=ExitCode.FAILED)
    assert moves.executed() == [1, 1, 2, 1, 1, 2]


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, -signal.SIGTERM)])
def test_an_interrupted_load_leaves_no_row_in_doubt(moves, number, code):
    moves.write(range(MANY))
    with moves.under_way() as process:
        process.send_signal(number)
        assert " left\n" in process.communicate()[0]
        assert process.returncode == code
    moves.load()
    assert moves.executed() == list(range(MANY))


def test_a_killed_load_names_its_unknown_rows_and_executes_none_twice(moves):
    moves.write(range(MANY))
    with moves.under_way() as process:
        process.send_signal(signal.SIGSTOP)
        assert "another load" in moves.load(code=ExitCode.ENVIRONMENT)
    moves.settle_and_finish()
    assert moves.executed() == list(range(MANY))


def test_a_killed_load_with_an_idempotency_key_simply_continues(moves):
    moves.operation = "move_once"
    moves.write([1, 2, 1], refused=[2])
    moves.path.write_text(moves.path.read_text().replace("2,-1", "1,5"))
    assert "line 3: line 2 has the same item" in moves.load(code=ExitCode.USAGE)
    moves.write(range(MANY))
    with moves.under_way() as process:
        assert process.poll() is None
    moves.load()
    assert moves.executed() == list(range(MANY))


def test_an_outage_ends_the_load_with_the_rows_that_were_sent_in_doubt(moves):
    moves.write(range(MANY))
    pid = moves.cluster.pid(0)
    with moves.under_way("--timeout", "5") as process:
        try:
            os.kill(pid, signal.SIGSTOP)
            (in_doubt,) = re.findall(r"(\d+) in doubt", process.communicate()[0])
        finally:
            os.kill(pid, signal.SIGCONT)
        assert process.returncode == ExitCode.UNAVAILABLE
    assert 0 < int(in_doubt) <= 500  # at most one window, depending on how much of it was sent
    moves.settle_and_finish()
    assert moves.executed() == list(range(MANY))


def test_the_rows_of_the_old_cluster_are_in_doubt_in_a_restored_one(moves, tmp_path):
    moves.write([1, 2])
    moves.load()
    old = moves.cluster
    old.bft("backup", old.directory, "--out", tmp_path / "backup")
    new = moves.cluster = ProcessCluster(tmp_path / "restored")
    port = str(free_base_port(4))
    new.bft("restore", tmp_path / "backup", "--cluster", old.directory, "--out", new.directory, "-p", port)
    try:
        new.up()
        moves.write([1, 2, 3])
        assert "unknown for lines 2-3\n1 row loaded, 2 in doubt" in moves.load("--keep-going", code=ExitCode.FAILED)
        assert moves.executed() == [1, 2, 3]
    finally:
        stop(new)


@pytest.mark.parametrize("decimal", ["point", "comma"])
def test_an_export_loads_again_with_the_same_values(cluster: ProcessCluster, tmp_path, decimal):
    def run(*words: str | Path) -> str:
        return cluster.bft(*words, "--cluster", cluster.directory)

    def table(*options: str) -> str:
        return run("table", "articles", "--as", "admin", *options)

    fields = "weight=1.234 is_sold=true day=2027-03-04 seen=2027-03-04T05:06:07.5Z keeps=-PT1S grade=-used count=-3"
    note = f'note=@{decimal};"=1,-2\r\n+é'
    run("call", "add", "number==1+1", "unit_price=-0.5", *fields.split(), note, "sizes=[1,-2]", "photo=\x00ÿ")
    run("call", "add", "number=1.23E+15", "unit_price=1000")
    before = table("--json")
    exported = table("--csv", "--decimal", decimal)
    assert exported.startswith("\ufeffkey")
    assert ("'=1+1,-0.50,-3,1.234,TRUE," if decimal == "point" else "'=1+1;-0,50;-3;1,234;TRUE;") in exported
    for number in ("=1+1", "1.23E+15"):
        run("call", "add", f"number={number}", "unit_price=0")
    (tmp_path / "out.csv").write_bytes(exported.encode())
    words = ("load", "add", tmp_path / "out.csv", "--ignore", "key", *["--decimal", "comma"] * (decimal == "comma"))
    run(*words, "--forget", "all")
    assert run(*words) == "2 rows loaded\n"
    assert table("--json") == before


def test_the_record_of_bft_dev_survives_a_restart_but_not_a_reset(tmp_path):
    author = Author(tmp_path)
    (tmp_path / "notes.csv").write_text("text\nfirst\nsecond\n")
    try:
        for options, loaded in (((), 2), ((), 0), (("--reset",), 2)):
            author.start(*options)
            printed = author.cluster.bft("load", "add", tmp_path / "notes.csv", "--cluster", author.cluster.directory)
            assert f"{loaded} rows loaded" in printed
    finally:
        author.kill()
