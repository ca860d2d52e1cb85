"""Help texts and messages make sense to a user who has installed only the wheel."""

import ast
import re
from collections.abc import Iterator

from bft_crypto.extras import installation_advice
from tests.helpers.commands import all_commands
from tests.helpers.repository import ROOT

NOT_INSTALLED = r"(?<![\w/.-])(docs|deploy|tests)/\w|bench/tools|README"


def literals_matching(pattern: str) -> Iterator[tuple[str, str]]:
    """The file's name and the text of each matching string in the installed code, except for docstrings."""
    for package in ("bft", "crypto/bft_crypto", "bench/bft_bench", "deploy/bft_deploy"):
        for file in (ROOT / package).rglob("*.py"):
            source = file.read_text()
            if not re.search(pattern, source):
                continue
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and node not in docstrings and re.search(pattern, str(node.value)):
                    yield file.name, str(node.value)


def test_no_help_text_names_a_file_that_is_not_installed():
    assert [name for name, command in all_commands() if re.search(NOT_INSTALLED, command.help or "")] == []


def test_no_message_or_option_names_a_file_that_is_not_installed():
    assert list(literals_matching(NOT_INSTALLED)) == []


def test_no_message_names_an_installer_that_the_user_may_not_have():
    assert list(literals_matching(r"\b(pip|pipx|uv tool|apt|apt-get|dnf|brew) install")) == []


def test_the_manual_spells_extras_as_the_messages_do():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    text = "".join(page.read_text() for page in pages).replace("'../bft[", "'.[")  # the clone, from beside it
    commands = re.findall(r"pip (install \S*\[([\w,]+)\]'?)", text)
    assert commands
    assert [command for command, extra in commands if command not in installation_advice(extra)] == []
