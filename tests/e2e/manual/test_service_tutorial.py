"""A reader follows docs/coding/own-services.md word by word, and tests the switch as changing-a-service.md shows."""

import contextlib
import os
import re
import sys
from pathlib import Path

import pytest

import bft
from tests.helpers.processes.cluster import ENVIRONMENT, wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900)]

TUTORIAL = ROOT / "docs" / "coding" / "own-services.md"
CHANGING = TUTORIAL.with_name("changing-a-service.md")


def blocks(text: str) -> list[tuple[str, str]]:
    return re.findall(r"^```(\w*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def apply_diff(folder: Path, diff: str) -> None:
    """Apply a diff whose first line names the file, and whose hunks are separated by `...`."""
    header, _, hunks = diff.partition("\n")
    file = folder / header.split()[1]
    source = file.read_text()
    for hunk in hunks.split("...\n"):
        lines = hunk.splitlines(keepends=True)
        before = "".join([line[1:] for line in lines if not line.startswith("+")])
        after = "".join([line[1:] for line in lines if not line.startswith("-")])
        assert source.count(before) == 1, before
        source = source.replace(before, after)
    file.write_text(source)


def dev_refuses_strangers(folder: Path) -> bool:
    with bft.sync.connect(folder / ".bft-dev", identity="stranger") as client:
        try:
            client.query(b'["balance",{}]')
        except bft.ApplicationError:
            return True
    return False


def test_the_tutorial_leads_from_the_first_line_to_a_restored_consortium(tmp_path, monkeypatch):
    monkeypatch.setitem(ENVIRONMENT, "PATH", f"{Path(sys.executable).parent}{os.pathsep}{ENVIRONMENT['PATH']}")
    folder = tmp_path / "you"
    folder.mkdir()
    with contextlib.closing(Transcript(TUTORIAL, tmp_path)) as transcript:
        for language, block in blocks(transcript.with_own_ports(TUTORIAL.read_text())):
            if language in ("python", "toml"):
                (folder / block.split()[1]).write_text(block)
                if language == "toml":  # a reader is slower than the reload
                    wait_until(lambda: dev_refuses_strangers(folder))
            elif language == "csv":
                (folder / "deliveries.csv").write_text(block)
            elif language == "diff":
                apply_diff(folder, block)
            elif block.startswith("bft dev"):
                transcript.run("you$ bft release pallets:Pool --out version-1.zip\n")
                transcript.run(f"you$ {block.strip()} &\n...\n...\n...\n...\nready...\n")
            elif "pip install" not in block:
                transcript.run(block)
        transcript.run(
            "you$ bft table deliveries --cluster .bft-dev --as south/bob\n...quantity...\n...A-1...true...\n"
        )
        (test,) = [block for _, block in blocks(CHANGING.read_text()) if block.startswith("# test_upgrade.py")]
        (folder / "test_upgrade.py").write_text(test)
        transcript.run("you$ pytest -q test_upgrade.py\n1 passed in ...\n")
    assert [typed.command for typed in transcript.typed if "warning: " in typed.output] == []
    (restored,) = [typed.output for typed in transcript.typed if typed.command == "bft table deliveries north"]
    assert "A-5" not in restored
