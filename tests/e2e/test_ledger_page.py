"""A reader follows docs/coding/ledger.md word by word."""

import contextlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.e2e.harness import ENVIRONMENT, ROOT
from tests.e2e.transcript import Transcript
from tests.unit.proofs.test_verifier_page import by_page
from tests.unit.proofs.vectors import Vector

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


def test_the_page_of_the_ledger_does_what_it_says_and_the_browser_accepts_the_receipt(tmp_path, monkeypatch):
    copy = Path(shutil.copytree(ROOT / "docs" / "examples" / "payments", tmp_path / "payments"))
    monkeypatch.setitem(ENVIRONMENT, "PATH", f"{Path(sys.executable).parent}{os.pathsep}{ENVIRONMENT['PATH']}")
    with contextlib.closing(Transcript(ROOT / "docs" / "coding" / "ledger.md", tmp_path)) as page:
        for heading in page.sections:
            page.follow(heading)
    if shutil.which("node") is None:
        pytest.skip("node is not installed, and stands for the browser")
    receipt, cluster = (copy / "invoice-17.receipt").read_bytes(), (copy / "south" / "cluster.toml").read_bytes()
    (verdict,) = by_page([Vector(receipt, cluster, None, None, ())])
    assert verdict.facts is not None
    assert "north paid south 30 for invoice-17" in verdict.text
