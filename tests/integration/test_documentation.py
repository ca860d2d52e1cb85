"""The examples of the manual and of the SDK's docstrings run against a real cluster, exactly as printed."""

import ast
import asyncio
import doctest
import inspect
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import bft
from bft.client import Client
from bft.client.admin import Admin
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft_crypto.keys import PrivateKey
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster
from tests.helpers.repository import ROOT
from tests.integration.sdk_clients import cluster_on_a_thread

START = (ROOT / "docs" / "start.md").read_text()


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A directory in which `mycluster` is a running cluster, as docs/start.md leaves its reader."""
    directory = tmp_path_factory.mktemp("start")
    made = directory / "mycluster"
    made.mkdir()
    make_cluster(made, checkpoint_interval=4, window=8, **PATIENT)  # checkpoints to prove
    add_client(made, "default")
    with cluster_on_a_thread(made):
        asyncio.run(write(made))
        yield directory


async def write(cluster: Path) -> None:
    """Write keys, so that there is something to watch whichever test runs first."""
    async with bft.connect(cluster, timeout=60) as client:
        for value in (b"hello", b"goodbye"):
            await client.put(b"greeting", value)


def snippets() -> list[str]:
    names = ("coding/key-value.md", "coding/client.md", "operating/operate.md")
    pages = START + "".join((ROOT / "docs" / name).read_text() for name in names)
    # tests/e2e/test_web.py runs the examples of this section, which need their frameworks.
    pages = re.sub(r"^## In a web application\n.*?(?=^## )", "", pages, flags=re.MULTILINE | re.DOTALL)
    return re.findall(r"^```python\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL)


@pytest.mark.e2e
@pytest.mark.parametrize("snippet", snippets(), ids=range(len(snippets())))
def test_each_snippet_in_the_manual_prints_its_documented_output(home, snippet):
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", snippet]
    ran = subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert ran.returncode == 0, ran.stderr
    assert ran.stdout.splitlines() == re.findall(r"  # prints (.*)$", snippet, re.MULTILINE)


def test_the_manual_has_snippets_with_expected_output():
    assert sum("# prints" in snippet for snippet in snippets()) >= 2


@pytest.mark.e2e
@pytest.mark.parametrize("line", re.findall(r"^bft kv [^\n|]*--cluster mycluster\b", START, re.MULTILINE))
@pytest.mark.needs("bash")
def test_every_kv_command_on_the_start_page_is_valid(home, line):
    """Exit code 1 is allowed: the page's lines run out of order here, so a read may find nothing."""
    script = f'bft() {{ {sys.executable} -m bft.cli.main "$@"; }}; number=0; {line}'
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    ran = subprocess.run(
        ["bash", "-c", script], cwd=home, env=environment, capture_output=True, text=True, timeout=100, check=False
    )
    assert ran.returncode in (0, 1), ran.stderr


METHODS = {
    name: method
    for owner in (Client, Admin)
    for name, method in inspect.getmembers(owner, inspect.isfunction)
    if not name.startswith(("_", "table")) and name not in ("close", "service")  # this cluster has no typed service
}


@pytest.mark.parametrize("name", METHODS)
def test_every_public_method_has_a_working_example(home, name):
    text = inspect.cleandoc(METHODS[name].__doc__ or "")
    assert ">>>" in text
    examples = doctest.DocTestParser().get_examples(text)
    identity = "admin" if METHODS[name].__module__ == Admin.__module__ else "default"
    administrator = PrivateKey.load(home / "mycluster" / "administrator.key")

    async def run_all() -> None:
        async with bft.connect(home / "mycluster", identity=identity, timeout=60) as client:
            for key in [key async for key, _ in client.scan()]:
                await client.delete(key)
            await asyncio.wait_for(run_examples(client, administrator, examples), 100)

    asyncio.run(run_all())


async def run_examples(client: Client, key: PrivateKey, examples: list[doctest.Example]) -> None:
    """Run the examples as doctest would, at a prompt that supports `await`."""
    told: list[str] = []
    names: dict[str, object] = {
        "client": client,
        "admin": Admin(client),
        "key": key,
        "bft": bft,
        "CommandKind": CommandKind,
        "PendingCommand": PendingCommand,
        "print": lambda *words: told.append(" ".join(map(str, words))),
    }
    for example in examples:
        told.clear()
        try:
            code = compile(example.source.strip(), "<example>", "eval", flags=_AWAIT)
        except SyntaxError:
            code = compile(example.source, "<example>", "exec", flags=_AWAIT)
        value = eval(code, names)  # noqa: S307 (the project's own documentation)
        if inspect.iscoroutine(value):
            value = await value
        if value is not None:
            told.append(repr(value))
        assert "\n".join(told) == textwrap.dedent(example.want).rstrip("\n"), example.source


_AWAIT = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
