"""Invalid benchmark options are rejected with a one-line error before anything starts."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from bft.errors import ConfigurationError
from bft_bench.emulation.disk import SlowDisk
from bft_bench.emulation.network import Profile
from bft_bench.faults import Fault
from bft_bench.helper import typed
from bft_bench.options import BenchOptions
from bft_bench.systems import class_for
from bft_bench.turns import check


@pytest.mark.parametrize("text", ["0=silent", "0=equivocate_split@8s", "2=delay(ms=20)@0.5s..3s", "1=crash@1s..2s"])
def test_a_fault_specification_round_trips_through_parsing(text):
    assert str(Fault.parse(text)) == text


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("silent", "expected REPLICA=NAME"),
        ("x=silent", "expected REPLICA=NAME"),
        ("0=silent@soon", "expected REPLICA=NAME"),
        ("0=silent@-1s", "expected REPLICA=NAME"),
        ("0=sulk@3s", "unknown name 'sulk'"),
        ("0=crash", "requires a time"),
        ("0=freeze", "requires a time"),
    ],
)
def test_an_invalid_fault_specification_is_rejected(text, says):
    with pytest.raises(ConfigurationError, match=says):
        Fault.parse(text)


@pytest.mark.parametrize(
    ("faults", "says"),
    [
        (["4=silent"], "between 0 and 3"),
        (["0=silent", "1=crash@1s"], "at most 1 faulty, got 2"),
        (["0=silent", "0=delay"], r"use NAME\+NAME"),
        (["0=silent@10s"], "within --duration"),
        (["0=silent@3s..2s"], "within --duration"),
        (["0=silent@3s..12s"], "within --duration"),
    ],
)
def test_faults_that_the_cluster_does_not_tolerate_are_refused(faults, says):
    with pytest.raises(ConfigurationError, match=says):
        BenchOptions(duration_s=10.0, faults=tuple(map(Fault.parse, faults)))


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"clients": 2, "concurrency": 257, "bundle": 1}, "use more --clients"),
        ({"clients": 1, "concurrency": 8193}, "too many"),
        ({"clients": 5, "concurrency": 5 * 8192}, "too many"),
        ({"concurrency": 3}, "keep every client busy"),
        ({"concurrency": 64, "bundle": 64}, "keep every client busy"),
        ({"concurrency": 300, "bundle": 64}, "a multiple of --bundle"),
        ({"identities": 5}, "must not exceed --clients"),
        ({"full_history_mib": 1, "reads": 1.0}, "requires some writes"),
        ({"cluster": Path(), "identities": 2}, "--cluster cannot be combined"),
        ({"system": "etcd", "full_history_mib": 1}, "does not support --full-history"),
        ({"cluster": Path(), "network": Profile(20)}, "--cluster cannot be combined"),
        ({"cluster": Path(), "disk": SlowDisk(5)}, "--cluster cannot be combined"),
        ({"system": "bft_bench.systems:System", "disk": SlowDisk(5)}, "does not support --disk"),
        ({"system": "etcd", "durability": "os"}, "does not support --durability"),
        ({"system": "etcd", "faults": (Fault(0, "silent"),)}, "does not support --behaviour"),
        ({"system": "etcd", "faults": (Fault(3, "crash", 1.0),)}, "does not support --behaviour"),
        ({"hosts": tuple("abc")}, "each of the 4 replicas, got 3"),
        ({"hosts": (*"abc", "")}, "invalid host"),
        ({"hosts": (*"abc", "-oProxyCommand=x")}, "invalid host"),
        ({"hosts": tuple("abcd"), "network": Profile(20)}, "omit --network"),
        ({"hosts": tuple("abcd"), "system": "etcd"}, "does not support --hosts"),
        ({"hosts": tuple("abcd"), "cluster": Path()}, "cannot be combined with --hosts"),
        ({"system": "ectd"}, "expected pbft, etcd, gateway, or module:Class"),
        ({"system": "no.such:Thing"}, "No module named"),
        ({"system": "bft_bench.options:BenchOptions"}, "not a subclass"),
    ],
)
def test_conflicting_or_invalid_options_are_rejected(options: dict[str, Any], says: str):
    with pytest.raises(ConfigurationError, match=says):
        class_for(BenchOptions(**options))


@pytest.mark.parametrize(("concurrency", "clients", "bundle"), [(1, 1, None), (200, 12, 1), (4096, 5, 64)])
def test_the_requested_concurrency_is_split_evenly_among_the_clients(concurrency, clients, bundle):
    options = BenchOptions(clients=clients, bundle=bundle, concurrency=concurrency)
    shares = [options.concurrency_of(client) for client in range(clients)]
    assert sum(shares) == concurrency
    assert max(shares) - min(shares) in (0, bundle)


def test_identities_are_assigned_to_clients_round_robin():
    options = BenchOptions(clients=4, identities=3)
    assert [options.identity_of(client) for client in range(4)] == ["default", "tenant-1", "tenant-2", "default"]


def test_load_network_and_disk_options_reach_a_helper_process_unchanged():
    options = BenchOptions(bundle=2, reads=0.5, network=Profile(20, 100), disk=SlowDisk(5))
    assert typed(json.loads(msgspec.json.encode(options, enc_hook=str)), BenchOptions) == options


def test_a_network_profile_is_parsed_from_a_name_or_explicit_values():
    assert Profile.parse("wan") == Profile(20, 100)
    assert Profile.parse("ms=5") == Profile(5)
    with pytest.raises(ConfigurationError, match="expected lan, wan"):
        Profile.parse("moon")


@pytest.mark.parametrize("given", [{"faults": (Fault(0, "silent"),)}, {"hosts": tuple("abcd")}])
def test_faults_and_hosts_are_not_allowed_in_a_comparison(given):
    with pytest.raises(ConfigurationError, match="cannot be used in a comparison"):
        check(BenchOptions(**given))
