"""Code that may run in another release's installation names none of its private modules.

Neither the type checker nor the import contracts see such a name if it is in a string, a playbook or a unit.
"""

import ast
import re
from pathlib import Path

import pytest

from tests.e2e.harness import ROOT

PUBLIC = {"bft.kv", "bft.sealing", "bft.service", "bft.sync", "bft.testing"}
#: The fallbacks for a release that has no suitable command.  Its modules can no longer move.
FALLBACKS = {"bft/ops/machines/service_check.py": {"bft.node", "bft.releases.importer", "bft.releases.importer.loaded"}}

#: These run elsewhere as a whole.
SENT = (
    "deploy/*.service",
    "deploy/systemd/*.service",
    "deploy/*.sh",
    "deploy/hosts/*.yml",
    "deploy/hosts/probe.py",
    "tests/golden/executions/depot/*.py",
    "tests/upgrade/programs/*.py",
)
#: These build the commands that run elsewhere, so only their strings matter.
SENDERS = (
    "bft/ops/kubernetes/*.py",
    "bft/ops/machines/hosts.py",
    "bft/ops/machines/service_check.py",
    "bft/ops/running/units.py",
    "deploy/hosts/*.py",
    "tests/e2e/test_hosts.py",
    "tests/e2e/test_old_release.py",
    "tests/upgrade/*.py",
)

_FOLDERS_OF_0_4 = ("config", "core", "node", "releases", "rules", "storage")
_FOLDERS = [path.parent.name for path in ROOT.glob("bft/*/__init__.py")]
_MODULE = re.compile(rf"(?<![\w./-])bft\.(?:{'|'.join([*_FOLDERS, *_FOLDERS_OF_0_4])})\b(?:\.\w+)*")


def private_modules_in(text: str) -> set[str]:
    return {name.removesuffix(".__all__") for name in _MODULE.findall(text)} - PUBLIC


def strings_in(path: Path) -> str:
    """Return the strings of a Python file, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return "\n".join(str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)


@pytest.mark.parametrize("pattern", [*SENT, *SENDERS])
def test_no_private_module_is_an_interface_between_releases(pattern: str) -> None:
    paths = sorted(ROOT.glob(pattern))
    assert paths, "the files have moved; update the pattern"
    for path in paths:
        name = str(path.relative_to(ROOT))
        text = path.read_text() if pattern in SENT else strings_in(path)
        assert private_modules_in(text) == FALLBACKS.get(name, set()), f"{name}: use a command, or a public name"


def test_a_private_module_is_found_in_a_command_or_an_import() -> None:
    text = "python -m bft.cli.main; from bft.rules.versions import NEWEST; import bft.service; bft.connect()"
    assert private_modules_in(text) == {"bft.cli.main", "bft.rules.versions"}
