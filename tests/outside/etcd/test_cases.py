"""Answers of `bft etcd` on a real cluster with a faulty replica, compared with answers recorded from etcd."""

import json
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tests.helpers.processes.cluster import make, stop
from tests.helpers.processes.etcd_gateway import gateway
from tests.outside.etcd.cases import CASES
from tests.outside.etcd.client import OPTIONS, Case, normalised

pytestmark = pytest.mark.e2e

ANSWERS = json.loads(Path(__file__).with_name("answers-3.4.23.json").read_text())


@pytest.fixture(scope="module")
def channel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[grpc.Channel]:
    """A client's connection. The first primary equivocates, and later lies to the gateway as a backup."""
    cluster = make(tmp_path_factory.mktemp("lying") / "c")
    try:
        cluster.up("--behaviour", "0=equivocate_split + lying_replies")
        with gateway(cluster) as address, grpc.insecure_channel(address, options=OPTIONS) as open_channel:
            yield open_channel
    finally:
        stop(cluster)


DIFFERENT = {  # docs/coding/etcd.md
    "large_key": "our keys have at most 4000 bytes",
    "server_auth_status": "the answers are those of etcd 3.4, which lacks this call of 3.5",
    "server_defragment": "only an administrator has a replica defragment",
}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.xfail(reason=DIFFERENT[name])) if name in DIFFERENT else name
        for name in CASES
    ],
)
def test_responses_match_those_recorded_from_etcd(channel, name):
    case = Case(channel, list(CASES).index(name))
    try:
        answer = normalised(case, CASES[name](case))
    finally:
        case.close()
    assert json.loads(json.dumps(answer)) == ANSWERS[name]
