"""An upgrade installs a release over the running one, so a late import would mix two releases."""

import ast
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from importlib.util import find_spec
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple

import pytest

from bft.common.config import Address
from bft.common.config.replica import load_replica
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, make, wait_until

pytestmark = pytest.mark.e2e

PROGRAMS = ["replica-0", "etcd", "http"]
PAGES = ["/healthz", "/livez", "/readyz", "/health", "/version", "/status", "/metrics", "/openapi.json"]
COMPUTED = "a computed name"
# `bft` loads the SDK for applications, and the loader imports the service before the replica serves.
# Compiling the service imports a module of Python's own for each `import *`.
IMPORTERS = ("bft", "bft.protocol.contract.loader", "bft.releases.confinement.sources")
IMPORTS_BY_NAME = {(module, COMPUTED) for module in IMPORTERS}


class Program(NamedTuple):
    address: Address
    log: Path
    at_start: set[str]  # the modules that it had imported when it began to serve


def imported(log: Path) -> set[str]:
    """Return our modules among those that `python -v` has reported."""
    return set(re.findall(r"import '(bft[\w.]*)'", log.read_text()))


@pytest.fixture(scope="module")
def programs(tmp_path_factory) -> Iterator[dict[str, Program]]:
    cluster = make(tmp_path_factory.mktemp("imports") / "c")
    started: dict[str, Program] = {}

    def start(name: str, address: Address, *arguments: str | Path) -> None:
        log = cluster.directory.with_name(name)
        with log.open("ab") as output:
            command = [sys.executable, "-v", "-m", "bft.cli.main", *arguments]
            process = stack.enter_context(Popen(command, env=ENVIRONMENT, stdout=output, stderr=output))
        stack.callback(process.kill)
        wait_until(lambda: process.poll() is not None or bool(re.search(r'"serving"|serving \w', log.read_text())))
        assert process.poll() is None, log.read_text()[-2000:]
        started[name] = Program(address, log, imported(log))

    with ExitStack() as stack:
        for directory in map(cluster.replica, range(cluster.n)):
            start(directory.name, load_replica(directory).listen_admin, "replica", "run", directory)
        for gateway in ("etcd", "http"):
            address = Address("127.0.0.1", free_base_port(1))
            start(gateway, address, gateway, cluster.directory, "--listen", str(address))
        cluster.bft("kv", "put", "greeting", "hello", "--cluster", cluster.directory)
        yield started


def imports_in_functions(source: str) -> Iterator[str]:
    """Yield each of our modules that a function imports, and `COMPUTED` for each use of an importing function."""
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            for node in ast.walk(function):
                match node:
                    case ast.Import(names):
                        yield from [each.name for each in names if each.name.startswith("bft")]
                    case ast.ImportFrom(str(module), names) if module.startswith("bft"):
                        yield module
                        if file_of(module).name == "__init__.py":
                            yield from filter(find_spec, [f"{module}.{each.name}" for each in names])
                    case ast.Name("import_module" | "__import__") | ast.Attribute(attr="import_module"):
                        yield COMPUTED


def file_of(module: str) -> Path:
    spec = find_spec(module)
    assert spec is not None
    return Path(str(spec.origin))


@pytest.mark.parametrize("name", PROGRAMS)
def test_serving_a_write_and_the_monitoring_pages_imports_none_of_our_modules(programs, name):
    address, log, at_start = programs[name]
    for page in PAGES:
        with closing(HTTPConnection(address.host, address.port)) as connection:
            connection.request("GET", page)
            connection.getresponse().read()
    assert "bft.common.net.tcp" in at_start
    assert imported(log) == at_start


@pytest.mark.parametrize("name", PROGRAMS)
def test_every_module_that_a_function_imports_is_loaded_at_the_start(programs, name):
    """This covers the paths that no test takes.  The functions of `bft.cli` only start the program."""
    at_start = programs[name].at_start
    late = set()
    for module in at_start:
        if not module.startswith("bft.cli"):
            needed = set(imports_in_functions(file_of(module).read_text()))
            late |= {(module, each) for each in needed - at_start}
    assert late - IMPORTS_BY_NAME == set()


@pytest.mark.parametrize(
    ("line", "module"),
    [
        ("import bft.kv", "bft.kv"),
        ("from bft import kv", "bft.kv"),
        ("from bft.errors import Timeout", "bft.errors"),
        ("to_thread(import_module, NAME)", COMPUTED),
    ],
)
def test_each_form_of_a_late_import_is_found(line, module):
    assert module in imports_in_functions(f"def late(): {line}")
