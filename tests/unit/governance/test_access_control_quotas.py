"""A quota limits the data under a prefix, regardless of the writer, and refuses nothing else."""

import random

import pytest

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import NotOk, Ok, decode_result
from tests.helpers.execution.checkpoints import blocks_at
from tests.unit.kv.kv_client import SECOND, Client

KEY_COSTS = 512 + 2  # overhead per key: memory, and the key space and table prefixes


def set_quota(client: Client, prefix: bytes, size: int | None, keys: int | None) -> None:
    client.change_policy(("quota", prefix, size, keys), without=("quota", prefix))


@pytest.fixture
def client() -> Client:
    """north/ holds one key with a 10-byte value. Its quota is three keys and the size of four such entries."""
    client = Client()
    client.put(b"north/1", bytes(10))
    set_quota(client, b"north/", 4 * (KEY_COSTS + 17), 3)
    return client


def test_a_write_over_quota_is_refused_with_the_usage_and_the_limit(client):
    for number in (2, 3):
        client.put(b"north/%d" % number, bytes(10))
    before = client.range().items
    assert client.call(kv.encode_put(b"north/4", b"")) == NotOk(
        "quota_exceeded", "the quota of 'north/' is 3 keys, but this write would bring it to 4"
    )
    size = 4 * (KEY_COSTS + 17)
    assert client.call(kv.encode_put(b"north/1", bytes(KEY_COSTS + 17 + 12))) == NotOk(
        "quota_exceeded", f"the quota of 'north/' is {size} bytes, but this write would bring it to {size + 2}"
    )
    assert client.code(kv.encode_txn([], [kv.Put(b"south", b""), kv.Put(b"north/4", b"")])) == "quota_exceeded"
    assert client.range().items == before


def test_a_full_quota_still_allows_overwrites_and_deletes(client):
    for number in (2, 3):
        client.put(b"north/%d" % number, bytes(10))
    client.put(b"north/1", bytes(10))
    client.put(b"north/1", b"")
    client.put(b"south/1", bytes(1000))
    assert client.delete(b"north/2").deleted
    client.value(kv.encode_txn([], [kv.Delete(b"north/1"), kv.Put(b"north/4", b""), kv.Put(b"north/5", b"")]))


def test_bulk_puts_are_accepted_until_the_quota_is_reached(client):
    operations = [kv.encode_put(b"north/%d" % number, b"") for number in range(2, 6)]
    who = {"client": bytes(32), "client_name": "ada", "seq": 9, "time_ns": client.time_ns + 1, "budget": 1 << 20}
    results, _ = client.state.apply_all([*operations, kv.encode_put(b"south", b"")], **who)
    assert [isinstance(decode_result(result), Ok) for result in results] == [True, True, False, False, True]


def test_a_quota_below_the_current_usage_refuses_only_growth(client):
    set_quota(client, b"", 0, 0)
    client.put(b"north/1", b"")
    assert client.code(kv.encode_put(b"north/1", b"x")) == client.code(kv.encode_put(b"a", b"")) == "quota_exceeded"
    assert client.delete(b"north/1").deleted
    client.change_policy(without=("quota", b""))
    client.put(b"a", b"")


def test_expired_keys_free_space(client):
    for number in (2, 3):
        client.put(b"north/%d" % number, b"", ttl=5)
    assert client.code(kv.encode_put(b"north/4", b"")) == "quota_exceeded"
    client.pass_time(6)
    client.put(b"north/4", b"")
    client.put(b"north/5", b"")


def test_a_key_equal_to_a_quota_prefix_is_counted_once(client):
    set_quota(client, b"north/1/", None, 1)
    set_quota(client, b"north/1/more/", None, 1)
    client.put(b"north/1/", b"")
    assert [used.keys for _, used, _ in client.state.reads.quotas] == [2, 1, 0]


@pytest.mark.parametrize("seed", range(10))
def test_quota_usage_is_the_same_after_a_state_transfer(seed):
    """This also holds after operations that were refused and rolled back."""
    chance = random.Random(seed)
    client = Client()
    for prefix in (b"", b"a", b"ab", b"abcd", b"b"):
        set_quota(client, prefix, 20_000, chance.choice((5, 20, None)))
    refused = 0
    for _ in range(200):
        keys = [bytes(chance.choices(b"abcd", k=chance.randint(1, 5))) for _ in range(2)]
        put = kv.Put(keys[0], bytes(chance.randrange(2000)), chance.choice((None, 1.0)))
        parts: list[kv.TxnOperation] = (
            [put, kv.Delete(keys[1])] if chance.random() < 0.7 else [kv.Delete(keys[1]), put, put]
        )
        client.time_ns += chance.randrange(2 * SECOND)
        refused += isinstance(client.call(kv.encode_txn([], parts)), NotOk)
    assert refused
    present = len(client.range().items)
    client.state.checkpoints.take(client.seq)
    other = ReplicatedState(kv.KeyValue())
    other.checkpoints.restore(client.seq, blocks_at(client.state, client.seq))
    assert other.reads.quotas == client.state.reads.quotas
    assert other.reads.quotas[0][1].keys == present
    assert other.reads.store_bytes == client.state.reads.store_bytes
