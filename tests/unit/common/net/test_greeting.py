"""Replicas whose copies of cluster.toml differ reject each other, and report which key differs."""

from dataclasses import fields, replace

import pytest
from msgspec import structs

from bft.common.codec import Hello, Limits, decode_body, encode_body
from bft.common.config import Address, ClusterConfig, load_cluster
from bft.common.config.first_values import first_values
from bft.common.net.greeting import ConnectionRefused, Greeting, Stage
from bft.errors import ConfigurationError
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.protocol.parameters import Parameters
from bft.sim.signatures.symbolic import symbolic_replica
from bft_crypto.certificates import Role
from tests.helpers.execution.consortium import FOUR, card, founded, offer

CLUSTER = replace(founded(*FOUR, threshold=3), parameters=Parameters(n=4), service_options={"history_seconds": 1})


def refusal(own: ClusterConfig, other: ClusterConfig, dialled: int | None = None) -> str:
    """Return the reason why replica 0 rejects replica 3, or "" if the connection opens."""
    greeting = Greeting(Hello("c", 0, Role.REPLICA, "0", first_values(own)), dialled, lambda _: b"")
    greeting.on_certificate(symbolic_replica(3), "")
    sent = encode_body(Hello("c", 0, Role.REPLICA, "3", first_values(other)))
    try:
        greeting.on_hello(decode_body(*sent, Limits.of(own.parameters)).unverified)
    except ConnectionRefused as error:
        return str(error)
    assert greeting.stage is Stage.OPEN
    return ""


@pytest.mark.parametrize("dialled", [None, 3])
def test_both_ends_report_an_option_missing_from_one_cluster_config(dialled):
    told = refusal(CLUSTER, replace(CLUSTER, service_options={}), dialled)
    assert "cluster.toml differ: [service_options] history_seconds is 1 here and not set there;" in told


@pytest.mark.parametrize(
    "name",
    [
        f.name
        for f in fields(Parameters)
        if f.name not in ("n", "begins", "timeout_min_ns", "journal_burst_bytes", "journal_refill_ns", "thresholds")
    ],
)
def test_peers_compare_both_public_and_internal_protocol_parameters(name, tmp_path):
    value = getattr(CLUSTER.parameters, name)
    other = replace(CLUSTER.parameters, **{name: value // 2 if name == "checkpoint_interval" else 2 * value})
    (tmp_path / "cluster.toml").write_text(replace(CLUSTER, parameters=other).dump())
    assert f"] {name.removesuffix('_ns')}" in refusal(CLUSTER, load_cluster(tmp_path))


@pytest.mark.parametrize(
    ("key", "other"),
    [
        ("service", {"service": "a_package_with_a_long_name.and_a_module_in_it:Service"}),
        ("threshold", {"threshold": 2}),
        ("execution", {"versions": Versions(1, 2)}),
        ("genesis_root", {"genesis_root": bytes(32)}),
        ("[policy]", {"policy": Policy([("access-control",)])}),
        ("[[member]]", {"members": (card("east", administrator="thief").member, *CLUSTER.members[1:])}),
        ("[[member]]", {"members": (card("east", generations=(1,)).member, *CLUSTER.members[1:])}),
        ("[[replica]]", {"replicas": (*CLUSTER.replicas[:3], offer("west", "other").entry(3, "west"))}),
        ("[service_options] history_seconds", {"service_options": {"history_seconds": True}}),
        ("[service_options] history_seconds", {"service_options": {"history_seconds": "1"}}),
    ],
)
def test_a_mismatch_in_any_setting_that_affects_execution_is_reported(key, other):
    assert f"differ: {key} is " in refusal(CLUSTER, replace(CLUSTER, **other))


@pytest.mark.parametrize(
    "options", [{f"option_{number}": 1 for number in range(200)}, {"k" * 200: 1}, {"é\n": 1}, {"text": "é\n" * 9000}]
)
def test_service_options_are_compared_regardless_of_their_number_or_size(options):
    own = replace(CLUSTER, service_options=options)
    assert refusal(own, replace(CLUSTER, service_options=dict(reversed(options.items())))) == ""
    assert "[service_options]" in refusal(own, replace(CLUSTER, service_options=options | {min(options): 2}))


def test_different_addresses_and_explicit_defaults_are_not_a_mismatch(tmp_path):
    proxied = tuple(structs.replace(entry, peer=Address("proxy", 9000 + entry.id)) for entry in CLUSTER.replicas)
    (tmp_path / "cluster.toml").write_text(replace(CLUSTER, replicas=proxied).dump() + "[protocol]\nwindow = 256\n")
    assert refusal(CLUSTER, load_cluster(tmp_path)) == ""


@pytest.mark.parametrize(
    "table", ["[protocol]\npipeline_depth = 2", "[internal]\nwindow = 512", "[internal]\ntimeout_min_ms = 9000"]
)
def test_a_config_key_in_the_wrong_table_is_rejected(table, tmp_path):
    (tmp_path / "cluster.toml").write_text(f"{CLUSTER.dump()}{table}\n")
    with pytest.raises(ConfigurationError, match="unknown key"):
        load_cluster(tmp_path)
