"""A call that is meant for another service fails with the name of the service that the cluster runs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import bft
from bft import kv
from bft.client.typed.other_service import explained
from bft.errors import ExitCode
from tests.helpers.nodes.cluster import add_client, make_cluster
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.services.registry import Registry
from tests.integration.sdk_clients import cluster_on_a_thread

TYPED = "lent:Registry"
KEY_VALUE_CALLS = {
    "put": lambda client: client.put(b"key", b"value"),
    "fast read": lambda client: client.get(b"key"),
    "ordered read": lambda client: client.range(ordered=True),
    "receipt": lambda client: client.with_receipt.delete(b"key"),
    "lock": lambda client: client.lock(b"name").__enter__(),
    "watch": lambda client: next(client.watch()),
    "resumed watch": lambda client: next(client.watch(since=1)),
}
TYPED_CALLS = {
    "call": lambda registry: registry.remove("vase"),
    "query": lambda registry: registry.find("vase"),
    "receipt": lambda registry: registry.remove.with_receipt("vase"),
    "topic": lambda registry: next(registry.changes.subscribe()),
}


def serving(directory: Path, service: str) -> Iterator[Path]:
    make_cluster(directory, durability="memory", service=service)
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture(scope="module")
def typed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    yield from serving(tmp_path_factory.mktemp("typed"), TYPED)


@pytest.fixture(scope="module")
def key_value(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    yield from serving(tmp_path_factory.mktemp("store"), "bft.kv:KeyValue")


@pytest.mark.parametrize("name", KEY_VALUE_CALLS)
def test_a_key_value_call_fails_with_the_name_of_the_typed_service(typed, name):
    with bft.sync.connect(typed) as client, pytest.raises(bft.ApplicationError, match=TYPED) as refused:
        KEY_VALUE_CALLS[name](client)
    assert refused.value.code == "bad_operation"
    assert "JSON" not in str(refused.value)


def test_a_stale_read_fails_with_the_name_of_the_typed_service(typed):
    with bft.sync.connect(typed) as client, pytest.raises(bft.NoProof, match=TYPED):
        client.get(b"key", consistency="stale")


def test_a_malformed_typed_call_still_reports_its_json_error(typed):
    with bft.sync.connect(typed) as client, pytest.raises(bft.ApplicationError, match="canonical JSON"):
        client.call(b'[ "find" ]')


@pytest.mark.parametrize("words", ["get key", "lease grant 5", "lease list", "holder name", "lock name true", "watch"])
def test_a_kv_command_fails_with_the_name_of_the_typed_service(typed, words):
    assert TYPED in ProcessCluster(typed).bft("kv", *words.split(), "--cluster", typed, code=ExitCode.FAILED)


def test_the_etcd_gateway_does_not_start_for_a_typed_service(typed):
    assert TYPED in ProcessCluster(typed).bft(
        "etcd", typed, "--listen", f"unix:{typed}/etcd", code=ExitCode.CONFIGURATION
    )


@pytest.mark.parametrize("name", TYPED_CALLS)
def test_a_typed_call_reports_that_the_cluster_runs_the_kv_service(key_value, name):
    with bft.sync.connect(key_value) as client, pytest.raises(bft.ApplicationError, match="runs the key-value"):
        TYPED_CALLS[name](client.service(Registry))


def test_a_typed_command_reports_that_the_cluster_runs_the_kv_service(key_value):
    said = ProcessCluster(key_value).bft("call", "remove", "name=vase", "--cluster", key_value, code=ExitCode.USAGE)
    assert "runs the key-value service" in said


def test_a_raw_service_error_names_the_service_and_keeps_its_details():
    error = explained(bft.ApplicationError("unknown", "no such verb"), kv.encode_get(b"key"), "counter:Counter")
    assert (error.code, error.message) == ("unknown", "no such verb")
    assert "counter:Counter" in str(error)
