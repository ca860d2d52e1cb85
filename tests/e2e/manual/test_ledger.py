"""A reader follows the payments in docs/coding/examples.md and docs/coding/http.md, and an auditor comes later."""

import contextlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.processes.transcript import Transcript
from tests.helpers.proofs.vectors import Vector
from tests.helpers.proofs.verifiers import by_page
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl", "sqlite3", "node"), pytest.mark.timeout(600)]


@pytest.mark.slow
def test_the_ledger_pages_work_and_the_browser_accepts_their_receipts(tmp_path, monkeypatch):
    copy = Path(shutil.copytree(ROOT / "docs" / "examples" / "payments", tmp_path / "payments"))
    monkeypatch.setitem(ENVIRONMENT, "PATH", f"{Path(sys.executable).parent}{os.pathsep}{ENVIRONMENT['PATH']}")
    with contextlib.closing(Transcript(ROOT / "docs" / "coding" / "examples.md", tmp_path)) as page:
        scenario = page.sections_of(Path(__file__).with_name("payments.md"))
        *running, stopping, auditing = scenario
        gateway = page.sections_of(ROOT / "docs" / "coding" / "http.md")
        page.follow("Payments")
        page.sections = scenario | gateway
        for heading in (*running, *gateway, stopping, auditing):
            page.follow(heading)
    cluster = (copy / "south" / "cluster.toml").read_bytes()
    for reference, amount in (("invoice-17", 30), ("invoice-19", 7)):
        (verdict,) = by_page([Vector((copy / f"{reference}.receipt").read_bytes(), cluster, None, None, ())])
        assert verdict.facts is not None
        assert f"pay(to='south', amount={amount}, reference='{reference}')" in verdict.text
