"""`bft journal export` with a real PostgreSQL."""

from random import Random

import pytest

from bft import kv
from tests.helpers.execution.journaled import Journaled, bft, putting
from tests.helpers.sql.databases import Postgres

pytestmark = pytest.mark.e2e


def test_an_export_resumes_and_fills_gaps(postgres: Postgres, tmp_path):
    reports = postgres.new_database()
    cluster = putting(30)
    bft("journal", "export", cluster.archive(tmp_path, without=[17]), "--to", reports.address, code=13)
    assert "added 8 batches" in bft("journal", "export", cluster.archive(tmp_path), "--to", reports.address)
    assert reports.rows("SELECT * FROM exported") == [(1, 32)]
    assert reports.rows("SELECT value FROM writes ORDER BY seq") == [(b"%d" % seq,) for seq in range(2, 32)]


def test_a_nul_and_a_long_key_do_not_stop_an_export(postgres: Postgres, tmp_path):
    reports = postgres.new_database()
    cluster = Journaled()
    key = Random(1).randbytes(4000)
    cluster.call("north/ada", kv.encode_put(key, b"a\0"))
    bft("journal", "export", cluster.archive(tmp_path), "--to", reports.address)
    assert reports.rows("SELECT key, value FROM writes") == [(key, b"a\0")]


def test_a_user_needs_no_right_beyond_owning_the_schema(postgres: Postgres, tmp_path):
    reports = postgres.new_database()
    reports.rows("CREATE USER auditor")
    command = ("journal", "export", putting(1).archive(tmp_path), "--to", reports.address.replace("admin@", "auditor@"))
    remedy = bft(*command, code=4).split("`")[1]
    reports.rows(remedy)
    assert "added 8 batches" in bft(*command)
