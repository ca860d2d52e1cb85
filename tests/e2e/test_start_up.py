"""Every module adds to startup time.  Module counts are not noisy, so growth shows immediately."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from bft import kv
from tests.helpers.processes.cluster import ENVIRONMENT, make

pytestmark = pytest.mark.e2e

# Only our own modules are counted, because the others differ between versions of Python and of the libraries.
CLIENT_MODULES = 137
KV_GET_MODULES = 148
ADVICE = "find the new imports with `python -X importtime`, and raise the number only if a client needs them"
UNUSED_LIBRARIES = {
    "aiohttp",
    "cryptography",
    "lmdb",
    "lz4",
    "opentelemetry",
    "prometheus_client",
    "rich",
    "structlog",
    "yaml",
}


def modules_after(script: str, *arguments: str | Path) -> set[str]:
    command = [sys.executable, "-c", f"import sys; {script}; print(); print(*sys.modules)", *arguments]
    output = subprocess.check_output(command, env=ENVIRONMENT, text=True)
    return set(output.splitlines()[-1].split())


def count_ours(modules: set[str]) -> int:
    return len([name for name in modules if name.startswith("bft")])


def modules_of_command(*arguments: str | Path) -> set[str]:
    return modules_after("from bft.cli.main import run; assert run(sys.argv[1:]) == 0", *arguments)


@pytest.fixture(scope="module")
def commands(tmp_path_factory) -> dict[str, set[str]]:
    """The modules that each short command loads."""
    lines = {
        "kv put": ("kv", "put", "greeting", "hello"),
        "kv get": ("kv", "get", "greeting"),
        "call": ("call", "--hex", kv.encode_put(b"greeting", b"hi").hex(), "--print-hex"),
        "query": ("query", "--hex", kv.encode_get(b"greeting").hex(), "--print-hex"),
    }
    cluster = make(tmp_path_factory.mktemp("start") / "c")
    try:
        cluster.bft("cluster", "up", cluster.directory)
        return {name: modules_of_command(*line, "--cluster", cluster.directory) for name, line in lines.items()}
    finally:
        cluster.bft("cluster", "down", cluster.directory)


@pytest.mark.essential
def test_the_clients_module_count_has_grown_less_than_ten_percent():
    assert count_ours(modules_after("from bft import connect")) < 1.1 * CLIENT_MODULES, ADVICE


def test_the_module_count_of_kv_get_has_grown_less_than_ten_percent(commands):
    assert count_ours(commands["kv get"]) < 1.1 * KV_GET_MODULES, ADVICE


def test_a_short_command_loads_no_library_that_it_does_not_use(commands):
    assert set.union(*commands.values()) & UNUSED_LIBRARIES == set()


@pytest.mark.parametrize(
    "module",
    [
        "client._journal",
        "client.store.lease",
        "common.config.replica",
        "common.net.strangers",
        "common.proofs.journal",
        "common.proofs.receipt",
        "common.proofs.state_proof",
        "consensus",
        "execution",
        "governance.admin_commands",
        "kv.service",
        "ops",
        "protocol.values.schema",
        "releases",
        "replica",
        "service",
        "state.blocks",
        "storage",
    ],
)
def test_a_short_command_loads_no_feature_that_it_does_not_use(commands, module):
    assert find_spec(f"bft.{module}") is not None
    assert [name for name, modules in commands.items() if f"bft.{module}" in modules] == []


@pytest.mark.essential
def test_the_annotations_of_a_feature_resolve_before_its_first_use():
    script = "import bft, typing; assert typing.get_type_hints(bft.Client.receipts)['return'] == list[bft.Receipt]"
    subprocess.run([sys.executable, "-c", script], env=ENVIRONMENT, check=True)


@pytest.mark.essential
def test_the_blocking_client_loads_no_code_that_executes_a_service():
    executing = {
        "bft.protocol.contract.state_machine",
        "bft.kv.service",
        "bft.kv.table",
        "bft.service",
        "bft.state.blocks",
    }
    assert modules_after("import bft.sync") & executing == set()


@pytest.mark.essential
def test_reading_the_status_loads_no_replica():
    assert modules_after("import bft.ops.status.health") & {"bft.consensus.replica", "bft.replica.node"} == set()


@pytest.mark.essential
def test_a_replica_does_not_load_rich():
    assert "rich" not in modules_after("import bft.replica.run")


@pytest.mark.essential
def test_a_replica_of_the_key_value_store_does_not_load_the_typed_framework():
    assert "bft.service" not in modules_after("import bft.replica.run; from bft.kv import KeyValue")


@pytest.mark.essential
def test_a_replica_binds_all_public_names_before_a_service_runs():
    """Otherwise the first call that uses one would need more frames than it does on the other replicas."""
    script = "import bft.replica.run; assert {*vars(bft.kv)} >= {*bft.kv.__all__}"
    subprocess.run([sys.executable, "-c", script], env=ENVIRONMENT, check=True)
