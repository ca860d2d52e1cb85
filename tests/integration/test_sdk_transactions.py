"""A transaction's range without a limit is never a silent part, under any version of execution."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import bft
from bft.client.store import paging
from bft.governance.versions import Versions
from bft.protocol.rules.versions import NEWEST, OLDEST
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster
from tests.integration.sdk_clients import cluster_on_a_thread

KEYS = [b"job/%04d" % number for number in range(2250)]
JOBS = bft.Range(prefix="job/")


@pytest.fixture(scope="module", params=[OLDEST, NEWEST])
def version(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, version: int) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, durability="memory", versions=Versions(version, 1), **PATIENT)
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
def client(cluster):
    with bft.sync.connect(cluster) as connected:
        for start in range(0, len(KEYS), 250):
            connected.txn(then=[bft.Put(key, "") for key in KEYS[start : start + 250]])
        yield connected


def keys_in(found) -> list[bytes]:
    return [key for key, _ in found.items]


def test_a_range_is_whole_and_shows_the_store_as_the_step_saw_it(client):
    counted = bft.Range(prefix="job/", count=True)
    steps = [bft.Delete(KEYS[-1]), bft.Txn([bft.Compare.exists("none")], otherwise=[counted]), bft.Delete(KEYS[-2])]
    (found,) = client.txn(then=steps).results[1].results
    assert (keys_in(found), found.count, found.more) == (KEYS[:-1], len(KEYS) - 1, False)
    assert keys_in(client.txn(then=[JOBS]).results[0]) == KEYS[:-2]


def test_a_range_with_a_limit_is_one_page(client):
    (found,) = client.txn(then=[bft.Range(prefix="job/", limit=1000)]).results
    assert (keys_in(found), found.next) == (KEYS[:1000], KEYS[1000])


def test_a_receipt_proves_the_whole_range_or_is_not_given(client, version):
    assert keys_in(client.with_receipt.txn(then=[bft.Range(prefix="job/000")]).result.results[0]) == KEYS[:10]
    if version == NEWEST:
        assert keys_in(client.with_receipt.txn(then=[JOBS]).result.results[0]) == KEYS
    else:
        with pytest.raises(bft.NoReceipt):
            client.with_receipt.txn(then=[JOBS])


@pytest.mark.parametrize("version", [OLDEST], indirect=True)
def test_a_failure_to_read_the_later_pages_does_not_deny_the_writes(client, monkeypatch):
    async def overloaded(*_arguments, **_options):
        raise bft.Overloaded("the cluster is busy")

    monkeypatch.setattr(paging, "page", overloaded)
    with pytest.raises(bft.BftError, match="was executed") as failed:
        client.txn(then=[bft.Put("done", "once"), JOBS])
    assert (type(failed.value), failed.value.executed, client.get("done").version) == (bft.BftError, "yes", 1)
    with pytest.raises(bft.Overloaded):
        client.txn(then=[JOBS])
