"""A real cluster changes its schema in every way, while an older client, a gateway and an SQL copy keep running."""

import json
import os
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import bft.sync
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, stop, wait_until
from tests.helpers.services.lending import first, second
from tests.helpers.sql.databases import Reports
from tests.outside.sql.test_copy_command import BFT, copying

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
FIRST, SECOND = [Path(str(each.__file__)).read_text() for each in (first, second)]
FEE = Decimal("1.25")
POLICY = """
revision = 0
access_control = true
roles = {clerk = {read_tables = ["loans"]}, librarian = {}}
grants = {admin = ["root"], default = ["clerk", "librarian"], ada = ["clerk"]}
"""


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path / "c")
    (tmp_path / "code").mkdir()
    (tmp_path / "code/lending.py").write_text(FIRST)
    (tmp_path / "policy.toml").write_text(POLICY)
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "code"), prepend=os.pathsep)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("BFT_CLUSTER", str(cluster.directory))
    options = ("--service", "lending:Lending", "--base-port", str(free_base_port(7)))
    cluster.bft("cluster", "init", cluster.directory, *options)
    cluster.bft("ca", "issue", cluster.directory, "ada")
    try:
        cluster.up()
        cluster.bft("policy", "apply", tmp_path / "policy.toml", "--anyway")
        yield cluster
    finally:
        stop(cluster)


@contextmanager
def older_client(cluster: ProcessCluster) -> Iterator[list[str]]:
    """Lend books with the first class until the block ends.  No call may fail."""
    lent: list[str] = []
    done = threading.Event()

    def lend() -> None:
        with bft.sync.connect(cluster.directory, timeout=120) as client:
            old = client.service(first.Lending)
            while not done.wait(0.01):
                book = f"book-{len(lent)}"
                assert (
                    old.borrow(book, "bob", FEE, book) == old.loan(book) == first.Loan("bob", FEE, (first.Note("new"),))
                )
                lent.append(book)

    with ThreadPoolExecutor(1) as pool:
        lending = pool.submit(lend)
        try:
            yield lent
            count = len(lent)
            wait_until(lambda: lending.done() or len(lent) > count + 5)
        finally:
            done.set()
        lending.result()


@contextmanager
def gateway(cluster: ProcessCluster) -> Iterator[str]:
    address = f"127.0.0.1:{free_base_port(1)}"

    def is_ready() -> bool:
        with suppress(urllib.error.URLError), urllib.request.urlopen(f"http://{address}/readyz"):
            return True
        return False

    command = [BFT, "http", "--cluster", str(cluster.directory), "--listen", address]
    with subprocess.Popen(command, env=ENVIRONMENT) as process:
        try:
            wait_until(is_ready)
            yield address
        finally:
            process.kill()


def post(address: str, path: str, **arguments: object) -> Any:
    with urllib.request.urlopen(f"http://{address}{path}", json.dumps(arguments).encode()) as response:
        return json.load(response)


def first_event(address: str) -> Any:
    with urllib.request.urlopen(f"http://{address}/subscribe?prefix=lent/dune/&offset=1") as stream:
        return next(json.loads(line[5:]) for line in stream if line.startswith(b"data:"))["value"]


def test_every_kind_of_change_under_load(cluster: ProcessCluster, reports: Reports, tmp_path: Path):
    receipt = tmp_path / "old.receipt"
    cluster.bft("call", "borrow", "book=dune", "reader=ada", "fee=1.25", "--as", "ada", "--receipt", receipt)
    (tmp_path / "books.csv").write_text("book,reader,fee\nfaust,bob,1.5\n")
    cluster.bft("load", "borrow", tmp_path / "books.csv")
    verified = cluster.bft("receipt", "verify", receipt)
    with copying(cluster, reports, tmp_path / "copy.log", "--as", "admin"), gateway(cluster) as http:
        reports.rows("CREATE VIEW mine AS SELECT reader, fee FROM loans")
        assert post(http, "/loan", book="dune") == {"reader": "ada", "fee": "1.25", "notes": [{"text": "new"}]}
        with older_client(cluster) as lent:
            (tmp_path / "code/lending.py").write_text(FIRST.replace("reader", "borrower").replace("= 0)", "= 1)"))
            refusal = cluster.bft("cluster", "upgrade", cluster.directory, code=ExitCode.SERVICE).splitlines()
            assert [line.split()[:3] for line in refusal[-5:-1]] == [
                ["1.", "impossible:", "the"],
                ["2.", "the", "field"],
                ["3.", "the", "argument"],
                ["4.", "version", "1"],
            ]
            (tmp_path / "code/lending.py").write_text(SECOND)
            cluster.bft("cluster", "upgrade", cluster.directory)

        new = {"borrower": "cy", "price": "1.2345", "notes": [{"remark": "new"}]}
        assert json.loads(cluster.bft("call", "lend", "book=emma", "borrower=cy", "fee=1.2345")) == new
        assert json.loads(cluster.bft("table", "borrowings", "emma", "--json"))["row"] == new
        assert "emma,cy,1.2345" in cluster.bft("table", "loans", "emma", "--csv")
        cluster.bft("call", "lend", "book=faust", "borrower=dan", "fee=1")
        cluster.bft("load", "lend", tmp_path / "books.csv")  # the row was loaded before, under the old names
        assert json.loads(cluster.bft("query", "loan", "book=faust"))["borrower"] == "dan"
        refused = cluster.bft("call", "borrow", "book=x", "reader=x", "fee=1", "--as", "ada", code=1)
        assert "does not have the role librarian" in refused

        both = {"reader": "ada", "borrower": "ada", "fee": "1.2500", "price": "1.2500"}
        both_notes = both | {"notes": [{"text": "new", "remark": "new"}]}
        wait_until(lambda: post(http, "/loan", book="dune") == both_notes)
        assert post(http, "/borrowing?offset=true", book="dune") == both_notes
        assert post(http, "/borrowing/receipt", book="dune")["result"] == both_notes
        assert post(http, "/tables/get", table="loans", key=["dune"]) == {"key": "dune", "row": both_notes}
        assert first_event(http) == both_notes | {"fee": "1.25", "price": "1.25"}

        wait_until(lambda: reports.rows("SELECT count(*) FROM mine") == [(len(lent) + 3,)])
        assert reports.rows("SELECT key, borrower FROM borrowings WHERE price = 1.2345") == [("emma", "cy")]
        assert "all rows equal" in cluster.bft("copy", "--to", reports.address, "--verify", "--as", "admin")

    assert cluster.bft("receipt", "verify", receipt) == verified
    policy = cluster.bft("policy", "show")
    (tmp_path / "policy.toml").write_text(policy + '\n[quotas."borrowings/"]\nkeys = 5\n')
    assert '"loans/"' in cluster.bft("policy", "apply", tmp_path / "policy.toml", code=ExitCode.CONFIGURATION)
    (tmp_path / "policy.toml").write_text('suspended = ["lend"]\n' + policy.replace("loans", "borrowings"))
    cluster.bft("policy", "apply", tmp_path / "policy.toml")
    assert "lend is suspended" in cluster.bft("call", "borrow", "book=x", "reader=x", "fee=1", code=1)
