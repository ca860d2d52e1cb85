"""Every way to delete a range requires an open side to be explicit, and every way to read one refuses a lone start."""

import inspect
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import call

import pytest

import bft
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster
from tests.integration.sdk_clients import cluster_on_a_thread

KEYS = [b"a", b"job/1", b"job/2", b"z", b"\xff\xff"]
DELETIONS = {
    "plain": lambda client, *args, **kwargs: client.delete_range(*args, **kwargs),
    "receipt": lambda client, *args, **kwargs: client.with_receipt.delete_range(*args, **kwargs),
    "transaction": lambda client, *args, **kwargs: client.txn(then=[bft.DeleteRange(*args, **kwargs)]),
    "nested": lambda client, *args, **kwargs: client.with_receipt.txn(
        [bft.Compare.absent("a")],
        otherwise=[bft.Txn([bft.Compare.absent("a")], otherwise=[bft.DeleteRange(*args, **kwargs)])],
    ),
}
REFUSED = [
    call(),
    call("job/"),
    call(start="job/"),
    call("job/", None),
    call("job/", prefix=None),
    call("job/", from_first=True),
    call(prefix=None),
    call(prefix=""),
    call(prefix=b""),
    call("a", "z", prefix=""),
    call("a", prefix="", to_last=True),
    call(end="z"),
    call("", "z"),
    call(None, "z"),
    call("", to_last=True),
    call(None, to_last=True),
    call(end=None, from_first=True),
    call(None, from_first=True, to_last=True),
]
ACCEPTED = [
    (call(prefix="job/"), KEYS[1:3]),
    (call("job/2", prefix="job/"), [b"job/2"]),
    (call(prefix=b"\xff"), [b"\xff\xff"]),
    (call("a", "z"), KEYS[:3]),
    (call("z", to_last=True), KEYS[3:]),
    (call(end="job/", from_first=True), [b"a"]),
    (call(from_first=True, to_last=True), KEYS),
    (call("b", "z", from_first=True, to_last=True), KEYS[1:3]),
    (call("a", ""), []),
    (call("a", b"\0"), []),
]
READS = {
    "range": lambda client, *args, **kwargs: client.range(*args, **kwargs).items,
    "scan": lambda client, *args, **kwargs: list(client.scan(*args, **kwargs, limit=2)),
    "receipt": lambda client, *args, **kwargs: client.with_receipt.range(*args, **kwargs).result.items,
    "transaction": lambda client, *args, **kwargs: client.txn(then=[bft.Range(*args, **kwargs)]).results[0].items,
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, durability="memory", **PATIENT)
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
def client(cluster):
    with bft.sync.connect(cluster) as connected:
        fill(connected)
        yield connected


def fill(client) -> None:
    client.txn(then=[bft.Put(key, "") for key in KEYS])


def missing(client) -> list[bytes]:
    present = dict(client.scan())
    return [key for key in KEYS if key not in present]


@pytest.mark.parametrize("delete", DELETIONS.values(), ids=DELETIONS)
@pytest.mark.essential
async def test_both_clients_refuse_to_delete_a_range_that_is_open_by_accident(cluster, client, delete):
    async with bft.connect(cluster) as async_client:
        for asked in REFUSED:
            with pytest.raises(ValueError, match="refusing to delete"):
                delete(client, *asked.args, **asked.kwargs)
            with pytest.raises(ValueError, match="refusing to delete"):
                await delete(async_client, *asked.args, **asked.kwargs)
    assert missing(client) == []


@pytest.mark.parametrize("delete", DELETIONS.values(), ids=DELETIONS)
@pytest.mark.essential
def test_an_explicit_range_deletes_exactly_its_keys(client, delete):
    for asked, deleted in ACCEPTED:
        fill(client)
        delete(client, *asked.args, **asked.kwargs)
        assert missing(client) == deleted, asked


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_a_read_with_a_lone_start_is_refused(client, read):
    with pytest.raises(ValueError, match="prefix="):
        read(client, "job/")
    with pytest.raises(ValueError, match="prefix="):
        read(client, "job/", prefix=None)


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_an_unambiguous_read_is_accepted(client, read):
    assert list(dict(read(client))) == KEYS
    assert list(dict(read(client, start="job/"))) == KEYS[1:]
    assert list(dict(read(client, "job/", None))) == KEYS[1:]
    assert list(dict(read(client, "job/", end="z"))) == KEYS[1:3]
    assert list(dict(read(client, "job/2", prefix="job/"))) == [b"job/2"]


async def test_the_async_client_refuses_a_lone_start(cluster):
    async with bft.connect(cluster) as reader:
        for read in (reader.range, reader.with_receipt.range):
            assert inspect.iscoroutinefunction(read)
            with pytest.raises(ValueError, match="prefix="):
                await read("a")
        with pytest.raises(ValueError, match="prefix="):
            await anext(reader.scan("a"))
