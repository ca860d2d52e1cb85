"""`bft copy` on real processes."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import bft.sync
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, make, stop, wait_until
from tests.helpers.processes.shop import ShopCode, call, make_shop
from tests.helpers.sql.databases import Postgres, Reports

pytestmark = pytest.mark.e2e
BFT = str(Path(sys.executable).with_name("bft"))


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = make(tmp_path_factory.mktemp("store") / "c")
    cluster.up()
    yield cluster
    stop(cluster)


def copy_once(cluster: ProcessCluster, address: str | Path, *options: str | Path, code: int = 0) -> str:
    return cluster.bft("copy", "--cluster", cluster.directory, "--to", address, "--once", *options, code=code)


@contextmanager
def copying(cluster: ProcessCluster, reports: Reports, log: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a copier, which cannot import the service, and kill it at the end."""
    command = [BFT, "copy", "--cluster", str(cluster.directory), "--wait", "0.5"]
    command += ["--to", reports.address, "--metrics", str(log.with_suffix(".prom")), "--timeout", "5", *options]
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file, env=ENVIRONMENT) as process:
        try:
            wait_until(lambda: "has the state" in log.read_text())
            yield process
        finally:
            process.kill()


def test_the_copy_of_the_store_follows_puts_and_deletions(store: ProcessCluster, reports: Reports):
    long_key = b"\xff" + os.urandom(3999)
    with bft.sync.connect(store.directory) as client:
        client.delete_range(from_first=True, to_last=True)
        client.put(b"gone", b"1")
        client.put(long_key, b"1")
        copy_once(store, reports.address)
        client.delete(b"gone")
        revision = client.put(long_key, bytes(100_000))
    assert "rebuilding" not in copy_once(store, reports.address)
    found = reports.rows("SELECT key, value, mod_revision, version FROM keys")
    assert found == [(long_key, bytes(100_000), revision, 2)]


def test_copying_an_idle_cluster_again_orders_no_batch(store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "copy.db"))
    store.bft("kv", "put", "contract", "signed", "--cluster", store.directory)
    copy_once(store, reports.address)
    copied = reports.rows("SELECT seq FROM bft_copy")
    copy_once(store, reports.address)
    assert reports.rows("SELECT seq FROM bft_copy") == copied


def test_a_second_copier_is_refused_and_the_first_stops_cleanly(
    store: ProcessCluster, reports: Reports, tmp_path: Path
):
    with copying(store, reports, tmp_path / "log") as first:
        assert "another copier" in copy_once(store, reports.address, "--cache", tmp_path / "other", code=4)
        first.terminate()
        assert first.wait() == 0


def test_a_copier_that_starts_during_a_report_waits_for_it_and_blocks_no_reader(store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "copy.db"))
    copy_once(store, reports.address)
    command = [BFT, "copy", "--cluster", str(store.directory), "--to", reports.address]
    report = reports.connect()
    report.execute("BEGIN")
    before = report.execute("SELECT seq FROM bft_copy").fetchall()
    with subprocess.Popen([*command, "--once"], stderr=subprocess.PIPE, env=ENVIRONMENT) as copier, closing(report):
        assert copier.stderr is not None
        assert b"waiting for it to end" in copier.stderr.readline()
        assert reports.rows("SELECT seq FROM bft_copy") == before
        report.execute("COMMIT")
        assert copier.wait() == 0


def test_verify_only_reports_a_difference_and_the_next_run_repairs_it(
    store: ProcessCluster, reports: Reports, tmp_path: Path
):
    store.bft("kv", "put", "contract", "signed", "--cluster", store.directory)
    copy_once(store, reports.address)
    copy_once(store, reports.address, "--verify", "--cache", tmp_path / "none")
    reports.rows("UPDATE keys SET value = 'void' WHERE key = 'contract'")
    store.bft("kv", "put", "later", "1", "--cluster", store.directory)
    assert "1 changed rows in keys" in copy_once(store, reports.address, "--verify", code=8)
    assert "repaired 1 changed" in copy_once(store, reports.address)
    copy_once(store, reports.address, "--verify")


def test_verify_does_not_take_a_table_of_another_version_for_a_forgery(store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "copy.db"))
    copy_once(store, reports.address)
    reports.rows("ALTER TABLE keys DROP COLUMN lease")
    reports.rows("UPDATE bft_tables SET layout = 'earlier'")
    assert "to convert it" in copy_once(store, reports.address, "--verify", code=3)
    copy_once(store, reports.address)
    copy_once(store, reports.address, "--verify")


def test_a_changed_head_is_repaired_and_not_taken_for_a_rollback(store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "copy.db"))
    copy_once(store, reports.address)
    head = reports.rows("SELECT * FROM bft_copy")
    reports.rows("UPDATE bft_copy SET seq = seq + 1000000")
    assert "the database was changed" in copy_once(store, reports.address)
    assert reports.rows("SELECT * FROM bft_copy") == head


def test_a_running_copier_repairs_the_copy_of_an_idle_cluster(store: ProcessCluster, reports: Reports, tmp_path: Path):
    store.bft("kv", "put", "contract", "signed", "--cluster", store.directory)
    log = tmp_path / "log"
    with copying(store, reports, log, "--verify-every", "0.5"):
        for damage, told in (("DELETE FROM keys", "missing rows in keys"), ("DROP TABLE keys", "loading keys again")):
            reports.rows(damage)
            wait_until(lambda told=told: told in log.read_text())  # type: ignore[misc]
        with closing(reports.open()) as database, database.transaction():  # waits for the load
            pass
        copy_once(store, reports.address, "--verify")


def test_a_deleted_file_is_written_again(store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "db"))
    with copying(store, reports, tmp_path / "log"):
        (tmp_path / "db").unlink()
        wait_until(lambda: "was deleted" in (tmp_path / "log").read_text())
        wait_until(lambda: (tmp_path / "db").exists() and bool(reports.rows("SELECT 1 FROM sqlite_master")))


@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "damaged"])
def test_the_copy_is_rebuilt_without_its_cache(is_lost: bool, store: ProcessCluster, tmp_path: Path):
    reports = Reports(str(tmp_path / "db"))
    copy_once(store, reports.address, "--cache", tmp_path / "cache")
    (blocks,) = tmp_path.glob("cache/*/blocks*")
    blocks.write_bytes(bytes(blocks.stat().st_size))
    if is_lost:
        shutil.rmtree(tmp_path / "cache")
    store.bft("kv", "put", "later", str(is_lost), "--cluster", store.directory)
    assert "rebuilding the copy" in copy_once(store, reports.address, "--cache", tmp_path / "cache")
    assert reports.rows("SELECT value FROM keys WHERE key = 'later'") == [(str(is_lost),)]


@pytest.mark.parametrize(
    ("arguments", "code", "reason"),
    [
        (["mysql://ada:secret@host/db"], 2, "begins with postgresql://"),
        (["ada:secret@localhost"], 2, "begins with postgresql://"),
        (["postgresql://host/db&password=secret"], 2, "percent-encoded"),
        (["host=db password=secret"], 2, "begins with postgresql://"),
        (["postgresql://ada:secret%zz@host/db"], 2, "percent-encoded"),
        (["postgresql://ada:a@secret@host/db"], 2, "percent-encoded"),
        (["postgresql://ada:secret@127.0.0.1:1/db"], 4, "could not connect"),
        (["postgresql://host/db", "--schema", "a;b"], 2, "--schema"),
        (["db", "--schema", "a"], 2, "only to PostgreSQL"),
        (["missing/db"], 4, "no such directory"),
        (["db", "--as", "default"], 3, "admin certificate"),
        (["db", "--cache", "."], 4, "neither empty nor"),
    ],
)
def test_bad_input_causes_a_one_line_error_without_the_password(
    arguments, code: int, reason: str, store, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (line,) = copy_once(store, *arguments, code=code).splitlines()
    assert reason in line
    assert "secret" not in line


# --- the life cycle of a service

ROWS = int(os.environ.get("COPY_ROWS", "3000"))
FIRST_VERSION = """
    rows = Table[int, int]()

    @operation
    def fill(self, ctx: Context, start: int) -> None:
        for key in range(start, start + 1000):
            self.rows.put(ctx, key, key)

    @operation
    def remind_later(self, ctx: Context) -> None:
        self.remind.schedule(ctx, ctx.time_ns + 4 * 10**9)
"""
SECOND_VERSION = """
    negated = rows.migration(lambda key, row, version: -row + 0 // (key - 2500), since=2)
    notes = Table[str, str]()
"""


@pytest.mark.slow
def test_a_copy_stays_correct_through_faults_upgrades_and_a_restore(postgres: Postgres, tmp_path, monkeypatch):
    def install(version: int, members: str) -> None:
        code.install(version=version, remind="self.sold.put(ctx, 'by timer', 1)")
        source = code.directory / "shop.py"
        source.write_text(source.read_text() + members)

    def await_sold(*items: str) -> None:
        wait_until(lambda: {item for (item,) in reports.rows("SELECT key FROM sold")} == set(items))

    def is_migrated() -> bool:
        (found,) = reports.rows("SELECT version, total FROM bft_copy, totals")
        assert found in [(1, sum(range(ROWS))), (2, 2500 - sum(range(ROWS)))]
        return bool(found[0] == 2)

    code = ShopCode(tmp_path / "code")
    monkeypatch.setenv("PYTHONPATH", str(code.directory), prepend=os.pathsep)
    monkeypatch.syspath_prepend(code.directory)
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    install(1, FIRST_VERSION)
    shop = make_shop(tmp_path / "c")
    reports = postgres.new_database()
    log = tmp_path / "log"
    try:
        shop.up("--behaviour", "0=lying_replies")
        for start in range(0, ROWS, 1000):
            call(shop, "fill", f"start={start}")
        with copying(shop, reports, log):
            reports.rows("CREATE VIEW totals AS SELECT sum(value) AS total FROM rows")
            call(shop, "remind_later")
            await_sold("by timer")
            stop(shop)
            shop.up()
            install(2, FIRST_VERSION + SECOND_VERSION)
            shop.bft("cluster", "upgrade", shop.directory, "--no-trial")
        with copying(shop, reports, log):
            wait_until(is_migrated)
            assert reports.rows("SELECT count(*) FROM rows WHERE value = -key") == [(ROWS - 1,)]
            assert reports.records("notes") == []
            metrics = log.with_suffix(".prom")
            wait_until(lambda: f'bft_copy_set_aside_rows{{reporter="{metrics}"}} 1.0' in metrics.read_text())
            shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")

            postgres.crash()
            wait_until(lambda: "could not connect" in log.read_text())
            postgres.start()
            shop.bft("cluster", "reconfigure", shop.directory, "--replace", "0")
            call(shop, "sell", "item=lost")
            await_sold("by timer", "lost")
            assert "rebuilding" not in log.read_text()

        stop(shop)
        old = shop
        shop = ProcessCluster(tmp_path / "restored")
        port = str(free_base_port(7))
        old.bft("restore", tmp_path / "backup", "--cluster", old.directory, "--out", shop.directory, "-p", port)
        shop.up()
        assert "--rebuild" in copy_once(shop, reports.address, code=3)
        copy_once(shop, reports.address, "--rebuild")
        assert reports.rows("SELECT key FROM sold") == [("by timer",)]
        assert is_migrated()
    finally:
        stop(shop)
