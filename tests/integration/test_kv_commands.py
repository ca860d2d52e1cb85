"""`bft kv` against real nodes: old revisions, counts, transactions, leases and the status."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from bft import NoReceipt, Ok, ProvenRefusal, Receipt, kv, sync
from bft.cli import main
from bft.client.store import paging
from bft.errors import ExitCode, NoQuorum
from bft.kv import reads, table
from tests.helpers.nodes.cluster import add_client, make_cluster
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


def test_json_in_a_value_reaches_a_pipe_unchanged(client, command):
    value = json.dumps({"quote": 'she said "hi"\n'})
    revision = client.put(b"a", value.encode())
    assert command("range") == f"a\t{value}\n"
    assert command("watch", "--since", revision, "--count", 1) == f"{revision}\tput\ta\t{value}\n"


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


def test_a_range_in_a_transaction_is_whole_unless_it_has_a_limit(client, command):
    for group in range(5):
        client.txn([], [kv.Put(b"a/%d/%03d" % (group, number), b"") for number in range(250)])
    page, whole = json.loads(command("txn", "--then", "range a/ limit=2", "--then", "range a/ a0", "--json"))["results"]
    assert [(len(each["items"]), each["more"]) for each in (page, whole)] == [(2, True), (1250, False)]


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


@pytest.fixture
def many_keys(client, monkeypatch) -> list[str]:
    """Keys that fill several pages, attached to a new lease."""
    keys = [f"k/{number:02}" for number in range(30)]
    lease = kv.decode_lease_new(client.call(kv.encode_lease_new(60)).value).lease
    client.txn([], [kv.Put(key, b"", lease=lease) for key in keys])
    assert client.get(keys[0])  # waits for the execution, which an early reply does not
    monkeypatch.setattr(reads, "RANGE_BYTES_MAX", 500)
    return keys


def test_a_range_is_listed_to_its_end_unless_it_has_a_limit(command, many_keys):
    assert command("range", "--keys-only").split() == many_keys
    whole = json.loads(command("range", "--json"))
    assert ([item["key"] for item in whole["items"]], whole["more"], "next" in whole) == (many_keys, False, False)
    page = json.loads(command("range", "--limit", 2, "--json"))
    assert (len(page["items"]), page["more"], page["next"]) == (2, True, many_keys[2])
    assert json.loads(command("range", "--prefix", "none", "--json"))["items"] == []


def test_a_listing_that_fails_half_way_is_one_json_document_with_the_error(command, many_keys, monkeypatch):
    read_page = paging.page

    async def only_the_first(client, asked, **options):
        if asked.position:
            raise NoQuorum("down")
        return await read_page(client, asked, **options)

    monkeypatch.setattr(paging, "page", only_the_first)
    printed = json.loads(command("range", "--json", code=ExitCode.UNAVAILABLE))
    assert (printed["code"], printed["next"]) == ("unavailable", many_keys[len(printed["items"])])


def test_all_keys_of_a_lease_are_listed(client, command, many_keys):
    lease = client.get(many_keys[0]).lease
    assert command("lease", "status", lease).splitlines()[1:] == many_keys
    assert [each["key"] for each in json.loads(command("lease", "status", lease, "--json"))["keys"]] == many_keys


def test_all_leases_are_listed(client, command, monkeypatch):
    granted = {int(command("lease", "grant", 60)) for _ in range(3)}
    monkeypatch.setattr(kv, "encode_leases", partial(kv.encode_leases, limit=1))
    assert granted <= set(map(int, command("lease", "list").split()))
    assert granted <= set(json.loads(command("lease", "list", "--json"))["leases"])


def test_a_listing_of_several_pages_has_no_receipt(client, command, many_keys, tmp_path):
    with pytest.raises(NoReceipt) as caught:
        client.with_receipt.range()
    assert len(caught.value.result.items) == len(many_keys)
    command("range", "--receipt", tmp_path / "receipt", code=ExitCode.VERIFICATION)
    assert not (tmp_path / "receipt").exists()


def test_the_receipt_of_a_deletion_proves_all_of_it(client, command, many_keys, monkeypatch, tmp_path):
    monkeypatch.setattr(table, "SPENT_EVENTS", 7)
    command("del", "--prefix", "k/", "--receipt", tmp_path / "receipt")
    proven = Receipt.load(tmp_path / "receipt").verify(client._client.cluster)
    assert isinstance(proven.result, Ok)
    done = kv.decode_txn(proven.result.value, [kv.DeleteRange(prefix="k/")], [])
    assert done.results == (kv.DeleteRangeResult(len(many_keys), done.revision, None),)


def test_a_deletion_that_is_too_large_for_a_receipt_deletes_nothing(client, many_keys, monkeypatch):
    monkeypatch.setattr(table, "REVISION_EVENTS_MAX", 8)
    with pytest.raises(ProvenRefusal, match="too large for one receipt"):
        client.with_receipt.delete_range(prefix="k/")
    assert len(client.range().items) == len(many_keys)


def test_the_keys_of_a_lease_are_gone_when_its_block_exits(client, monkeypatch):
    with client.lease() as lease:
        client.txn([], [kv.Put(b"%d" % number, b"", lease=lease.id) for number in range(30)])
        assert client.get(b"0")  # waits for the execution, which an early reply does not
        monkeypatch.setattr(table, "SPENT_EVENTS", 4)
        monkeypatch.setattr(table, "EXPIRED_PER_BATCH", 1)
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
