"""`bft kv` against real nodes: old revisions, counts, transactions, leases and the status."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft import kv, sync
from bft.cli import main
from bft.errors import ExitCode
from bft.kv import table
from tests.integration.harness import add_client, make_cluster
from tests.integration.sdk_clients import cluster_on_a_thread


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    make_cluster(directory, durability="memory")
    add_client(directory, "default")
    with cluster_on_a_thread(directory):
        yield directory


@pytest.fixture
def client(cluster: Path) -> Iterator[sync.SyncClient]:
    """Each test begins without keys."""
    with sync.connect(cluster, identity="test") as connected:
        connected.delete_range(from_first=True, to_last=True)
        yield connected


@pytest.fixture
def command(cluster, capfd):
    """Runs `bft kv`; returns stdout, or stderr for a failure."""

    def run(*words: object, code: int = ExitCode.OK) -> str:
        capfd.readouterr()
        returned = main.run(["kv", *map(str, words), "--cluster", str(cluster)])
        out, err = capfd.readouterr()
        assert returned == code, err
        return str(out or err)

    return run


def test_get_and_range_show_the_store_as_it_was_at_a_revision(client, command):
    revision = client.put(b"a", b"old")
    client.txn([], [kv.Put(b"a", b"new"), kv.Put(b"ab", b"later")])
    assert command("get", "a", "--revision", revision) == "old"
    assert command("range", "--revision", revision) == "a\told\n"
    missing = command("get", "ab", "--revision", revision, code=ExitCode.FAILED)
    assert missing == f"error: there is no key ab at revision {revision}\n"


def test_range_can_print_only_the_keys_or_only_the_count(client, command):
    client.txn([], [kv.Put(key, b"value") for key in (b"a/1", b"a/2", b"b")])
    assert command("range", "--prefix", "a/", "--keys-only") == "a/1\na/2\n"
    assert "value" not in json.loads(command("range", "--keys-only", "--json"))["items"][0]
    assert command("range", "--prefix", "a/", "--count", "--limit", 1) == "2\n"
    assert json.loads(command("range", "--count", "--json"))["count"] == 3


def test_reading_a_compacted_revision_reports_the_oldest_available_one(client, command):
    first, second = client.put(b"a", b"1"), client.put(b"a", b"2")
    assert command("compact", second) == f"compacted up to revision {second}\n"
    assert f"begins with revision {second};" in command("get", "a", "--revision", first, code=ExitCode.FAILED)
    assert command("get", "a", "--revision", second) == "2"


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        ("value a/ == 1 prefix", False),
        ("value a/ > 0 prefix", True),
        ("value a/ == 1 end=a/2", True),
        ("value a/ > 0 end=", False),
        ("value b == ''", True),
        ("lease b == 0", True),
    ],
)
def test_a_condition_can_apply_to_a_key_a_prefix_or_a_range(client, command, condition, holds):
    client.txn([], [kv.Put(b"a/1", b"1"), kv.Put(b"a/2", b"2"), kv.Put(b"b", b"")])
    command("txn", "--if", condition, "--then", "get b", code=ExitCode.OK if holds else ExitCode.FAILED)


def test_a_nested_transaction_chooses_its_own_branch(client, command):
    nested = "txn --if 'exists a' --then 'get a' --then 'get b' --else 'put a 1'"
    done = json.loads(command("txn", "--then", nested, "--json"))
    revision = done["revision"]
    assert done["results"] == [{"succeeded": False, "revision": revision, "results": [{"revision": revision}]}]
    assert client.get(b"a").mod_revision == revision
    assert command("txn", "--then", nested) == f"{nested}\tthen (1; there is no such key)\n"


def test_granting_a_lease_prints_the_id_chosen_by_the_cluster(client, command):
    number = int(command("lease", "grant", 60))
    command("put", "a", "", "--lease", number)
    assert client.get(b"a").lease == number


def test_a_lease_may_have_a_negative_id(client, command):
    client.call(kv.encode_lease_grant(-5, 60))
    command("put", "a", "", "--lease", -5)
    command("txn", "--if", "lease a == -5", "--then", "put b '' lease=-5")
    assert command("lease", "status", -5).splitlines()[1:] == ["a", "b"]
    assert json.loads(command("lease", "renew", -5, "--json")) == {"lease": -5, "ttl": 60}
    assert command("lease", "revoke", -5) == "revoked, keys removed: 2\n"


@pytest.mark.parametrize("expiring", [0, 256], ids=["by the command", "by the cluster meanwhile"])
def test_revoking_a_lease_waits_until_all_its_keys_are_deleted(client, command, monkeypatch, expiring):
    client.call(kv.encode_lease_grant(7, 60))
    client.txn([], [kv.Put(b"%d" % number, b"", lease=7) for number in range(12)])
    assert client.get(b"0")  # waits for the execution, which an early reply does not
    monkeypatch.setattr(table, "REVISION_EVENTS_MAX", 8)
    monkeypatch.setattr(table, "SPENT_EVENTS", 7)
    monkeypatch.setattr(table, "EXPIRED_PER_BATCH", expiring)
    done = json.loads(command("lease", "revoke", 7, "--json"))
    assert done["deleted"] == (8 if expiring else 12)
    assert client.range(revision=done["revision"]).items == ()


@pytest.mark.parametrize(
    "words", [(), ("--prefix",), ("--prefix", ""), ("--all", ""), ("--all", "a"), ("--all", "--prefix")], ids=str
)
def test_an_unset_shell_variable_deletes_nothing(client, command, words):
    client.put("a", "")
    command("del", *words, code=ExitCode.USAGE)
    assert client.get("a")


def test_deleting_all_keys_continues_until_the_store_is_empty(client, command, monkeypatch):
    client.txn([], [kv.Put(bytes([number]), b"") for number in range(0, 256, 15)])
    assert client.get(b"\xff")  # waits for the execution, which an early reply does not
    monkeypatch.setattr(table, "SPENT_EVENTS", 7)
    assert command("del", "--all") == "deleted keys: 18\n"
    assert client.range().items == ()


def test_the_status_shows_keys_size_and_alarms(client, command):
    client.put(b"a", b"1")
    client.call(kv.encode_alarm(9, is_set=True))
    try:
        shown, document, size = command("status"), json.loads(command("status", "--json")), client.store_status().size
    finally:
        client.call(kv.encode_alarm(9, is_set=False))
    assert f"\nkeys: 1, bytes: {size}," in shown
    assert "\nalarms: 9;" in shown
    assert (document["keys"], document["size"], document["alarms"], document["is_full"]) == (1, size, [9], False)
