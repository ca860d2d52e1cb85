"""A full store refuses every write that would make it larger, and nothing else."""

import pytest

from bft.statemachine import kv
from bft.statemachine.replicated import ReplicatedState
from bft.statemachine.results import Error
from tests.unit.statemachine.kv_client import SECOND, Client

NO_SPACE = Error(
    "no_space", "the store is full: delete something, or enlarge it with `bft cluster reconfigure --store-mib`"
)


@pytest.fixture
def full() -> Client:
    """Ten keys, among them a lease, and no room for an eleventh."""
    client = Client()
    client.put(b"lease", b"alice", ttl=100)
    for number in range(9):
        client.put(b"%d" % number, bytes(1000))
    client.state.store_bytes_max = client.state.store_bytes + 100
    return client


def test_a_write_for_which_there_is_no_room_is_refused_and_leaves_nothing(full):
    before = full.state.store_bytes
    assert full.call(kv.encode_put(b"new", b"")) == NO_SPACE
    assert full.call(kv.encode_put(b"0", bytes(1200))) == NO_SPACE
    assert full.call(kv.encode_txn([], [kv.Delete(b"0"), kv.Put(b"0", bytes(1200))])) == NO_SPACE
    assert full.get(b"new") is None
    assert full.state.store_bytes == before


def test_a_full_store_can_be_read_and_its_keys_written_anew(full):
    assert len(full.range().items) == 10
    full.put(b"0", bytes(999))
    full.put(b"0", bytes(1000))
    for _ in range(100):  # more events than a segment of the history holds
        full.pass_time(1)
        full.put(b"lease", b"alice", ttl=100)


def test_a_full_store_can_be_emptied_and_is_written_to_again(full):
    for item in full.range().items:
        assert full.delete(item[0]).deleted
    assert full.state.store_bytes == 0
    full.put(b"new", bytes(1000))


def test_small_keys_can_be_deleted_from_a_full_store_however_long_the_history():
    client = Client()
    keys = [(b"%d" % number).ljust(kv.KEY_BYTES_MAX) for number in range(50)]
    for key in keys:
        client.put(key, b"")
    client.state.store_bytes_max = 0
    assert all(client.delete(key).deleted for key in keys)


def test_keys_that_expire_make_room(full):
    full.state.store_bytes_max -= 50
    full.put(b"0", b"", ttl=1)
    full.pass_time(2)
    full.call(kv.encode_status())
    full.put(b"new", b"")


def test_puts_that_are_executed_together_stop_where_the_store_is_full():
    def results(*requests: list[bytes]) -> tuple[list[bytes], bytes]:
        state = ReplicatedState(kv.KeyValue())
        state.store_bytes_max = 5000
        told: list[bytes] = []
        for operations in requests:
            told += state.apply_all(
                operations, client=bytes(32), client_name="ada", seq=1, time_ns=SECOND, room=1 << 20
            )[0]
        return told, state.root()

    puts = [kv.encode_put(b"%d" % number, bytes(100 * (number % 3))) for number in range(20)]
    assert results(puts) == results(*[[put] for put in puts])


def test_a_replica_that_is_configured_otherwise_follows_the_agreed_limit(full):
    """An operator who raises the limit of a full cluster must not make its replicas execute differently."""
    agreed = full.state.store_bytes_max
    full.state.checkpoint(1)
    other = ReplicatedState(kv.KeyValue())
    other.store_bytes_max = 7 * agreed
    assert other.restore(1, full.state.snapshot_items(1)) == full.state.root_at(1)
    assert other.store_bytes_max == agreed
    assert other.store_bytes == full.state.store_bytes


def test_a_replica_that_restarts_before_the_first_operation_has_the_configured_limit():
    """It went on with the default, and so with another state than the others."""
    state, restarted = ReplicatedState(kv.KeyValue()), ReplicatedState(kv.KeyValue())
    state.store_bytes_max = restarted.store_bytes_max = 5000
    state.put_system(b"session", b"of a client that has only registered")
    state.checkpoint(1)
    restarted.restore(1, state.snapshot_items(1))
    assert restarted.store_bytes_max == 5000
