"""Helpers that several test files share live in modules of their own."""

import re
from pathlib import Path


def test_no_file_imports_from_a_test_file():
    importing = re.compile(r"^(from|import) tests\S*\.test_", re.MULTILINE)
    files = Path(__file__).parents[2].rglob("*.py")
    assert [str(file) for file in files if importing.search(file.read_text())] == []
