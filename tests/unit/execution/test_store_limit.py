"""A full store refuses every write that would make it larger, and nothing else."""

import pytest

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.protocol.contract.results import NotOk
from bft.protocol.rules.limits import STORE_BYTES_MAX, STORE_LIMIT_MAX
from tests.helpers.execution.checkpoints import blocks_at, restored_blocks
from tests.unit.kv.kv_client import SECOND, Client

NO_SPACE = NotOk("no_space", "the store is full: delete some data, or raise its limit in the policy")


@pytest.fixture
def full() -> Client:
    """Ten keys, among them a lease, and no space for an eleventh."""
    client = Client()
    client.put(b"lease", b"alice", ttl=100)
    for number in range(9):
        client.put(b"%d" % number, bytes(1000))
    client.limit_store(client.state.reads.store_bytes + 100)
    return client


def test_a_write_to_a_full_store_is_refused_without_effect(full):
    before = full.state.reads.store_bytes
    assert full.call(kv.encode_put(b"new", b"")) == NO_SPACE
    assert full.call(kv.encode_put(b"0", bytes(1200))) == NO_SPACE
    assert full.call(kv.encode_txn([], [kv.Delete(b"0"), kv.Put(b"0", bytes(1200))])) == NO_SPACE
    assert full.get(b"new") is None
    assert full.state.reads.store_bytes == before


def test_a_full_store_still_allows_reads_and_overwrites(full):
    assert len(full.range().items) == 10
    full.put(b"0", bytes(999))
    full.put(b"0", bytes(1000))
    for _ in range(100):  # the history grows, and does not count
        full.pass_time(1)
        full.put(b"lease", b"alice", ttl=100)


def test_a_full_store_accepts_writes_again_after_it_is_emptied(full):
    for item in full.range().items:
        assert full.delete(item[0]).deleted
    assert full.state.reads.store_bytes == 0
    full.put(b"new", bytes(1000))


def test_deletes_succeed_in_a_full_store_even_though_the_history_grows():
    client = Client()
    keys = [(b"%d" % number).ljust(kv.KEY_BYTES_MAX) for number in range(50)]
    for key in keys:
        client.put(key, b"")
    client.limit_store(1)
    assert all(client.delete(key).deleted for key in keys)


def test_expired_keys_free_space(full):
    full.limit_store(full.state.in_force.policy.store_bytes_max - 50)
    full.put(b"0", b"", ttl=1)
    full.pass_time(2)
    full.call(kv.encode_status())
    full.put(b"new", b"")


def test_the_store_reports_full_from_a_refused_write_until_space_is_freed(full):
    assert not full.status().is_full
    assert full.call(kv.encode_put(b"new", b"")) == NO_SPACE
    assert full.status().is_full
    full.put(b"0", bytes(1050))
    assert full.status().is_full
    full.put(b"0", bytes(999))
    assert not full.status().is_full


def test_a_store_with_a_raised_limit_no_longer_counts_as_full(full):
    assert full.call(kv.encode_put(b"new", b"")) == NO_SPACE
    full.limit_store(full.state.in_force.policy.store_bytes_max + 1)
    assert not full.status().is_full


def test_the_store_full_flag_is_restored_from_a_checkpoint(full):
    states = []
    for seq in (1, 2):
        full.state.checkpoints.take(seq)
        states.append(blocks_at(full.state, seq))
        assert full.call(kv.encode_put(b"new", b"")) == NO_SPACE
    for blocks, is_full in zip(states, (False, True), strict=True):
        full.state.checkpoints.restore(3, blocks)
        assert kv.decode_status(full.query(kv.encode_status()).value).is_full == is_full


def test_bulk_puts_hit_the_store_limit_exactly_like_individual_puts():
    def results(*requests: list[bytes]) -> tuple[list[bytes], bytes]:
        state = ReplicatedState(kv.KeyValue())
        state.set_policy(Policy([("store-limit", 5000)]))
        told: list[bytes] = []
        for operations in requests:
            told += state.apply_all(
                operations, client=bytes(32), client_name="ada", seq=1, time_ns=SECOND, budget=1 << 20
            )[0]
        state.finish_batch()
        return told, state.reads.query(kv.encode_range(), client=bytes(32), client_name="ada")

    puts = [kv.encode_put(b"%d" % number, bytes(100 * (number % 3))) for number in range(20)]
    assert results(puts) == results(*[[put] for put in puts])


# --- the policy sets the limit


def test_a_raised_store_limit_takes_effect_immediately(full):
    full.limit_store(STORE_LIMIT_MAX)
    full.put(b"new", bytes(1000))


def test_a_limit_below_the_present_size_loses_nothing_and_refuses_only_growth(full):
    before = full.range().items
    full.limit_store(1)
    assert full.range().items == before
    assert full.call(kv.encode_put(b"0", bytes(1001))) == NO_SPACE
    full.put(b"0", bytes(1000))
    assert full.delete(b"1").deleted


@pytest.mark.parametrize("limit", [5000, STORE_BYTES_MAX])
@pytest.mark.parametrize("way", ["restart or state transfer", "restore"])
def test_the_store_limit_survives_a_state_transfer_and_a_restore(full, limit, way):
    full.limit_store(limit)
    full.state.checkpoints.take(1)
    blocks = blocks_at(full.state, 1)
    other = ReplicatedState(kv.KeyValue())
    other.set_policy(Policy([("store-limit", 7)]))
    other.checkpoints.restore(1, restored_blocks(blocks, now_ns=0) if way == "restore" else blocks)
    assert other.in_force.policy.store_bytes_max == limit


def test_reverting_to_an_earlier_checkpoint_reverts_the_store_limit(full):
    before = full.state.in_force.policy.store_bytes_max
    full.state.checkpoints.take(1)
    blocks = blocks_at(full.state, 1)
    full.limit_store(1 << 20)
    full.state.checkpoints.restore(1, blocks)
    assert full.state.in_force.policy.store_bytes_max == before
