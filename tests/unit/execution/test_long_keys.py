"""Among long keys, operations are charged deterministically for the tree nodes they visit; nearby keys stay usable."""

import random
from collections.abc import Callable

import pytest

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok
from bft.protocol.rules.prices import SMALL
from bft.protocol.rules.versions import NEWEST, RULES
from bft.state import path_work, working_tree
from bft.state.blocks import Blocks
from bft.state.system_records import SystemRecord
from tests.helpers.execution.checkpoints import blocks_at, content_at
from tests.unit.kv.kv_client import Client

GROUPS = 500
LEASE = 7


def group(number: int) -> bytes:
    return b"m%04d" % (number * 211 % GROUPS)


def filled(padding: int, **options: int) -> Client:
    """Groups of four keys that differ only at the end, so that the inner nodes have long keys too."""
    client = Client(**options)
    client.grant(LEASE, 60)
    keys = [group(number) + bytes(padding) + bytes([each]) for number in range(GROUPS) for each in range(4)]
    random.Random(1).shuffle(keys)
    for first in range(0, len(keys), 100):
        client.work([kv.encode_txn([], [kv.Put(key, b"", lease=LEASE) for key in keys[first : first + 100]])], "m")
    return client


def restarted(client: Client) -> Client:
    """Return another replica with the same state and empty caches."""
    other = Client(**client.options)
    other.seq, other.time_ns = client.seq, client.time_ns
    other.state.checkpoints.restore(client.seq, blocks_at(client.state, client.seq))
    return other


@pytest.fixture(scope="module")
def saved() -> dict[int, Client]:
    clients = {padding: filled(padding) for padding in (10, 3990)}
    for client in clients.values():
        client.state.checkpoints.take(client.seq)
    return clients


@pytest.fixture
def short(saved: dict[int, Client]) -> Client:
    return restarted(saved[10])


@pytest.fixture
def long(saved: dict[int, Client]) -> Client:
    return restarted(saved[3990])


def all_over(part: Callable[[bytes], kv.TxnOperation]) -> bytes:
    return kv.encode_txn([], [part(group(number)) for number in range(200)])


ALL_OVER = {
    "get": all_over(kv.Get),
    "put": all_over(lambda key: kv.Put(key, b"")),
    "delete": all_over(lambda key: kv.DeleteRange(key, key + bytes(3990) + b"\1")),
    "range": all_over(lambda key: kv.Range(key, key + b"\0\0")),
    "count": all_over(lambda key: kv.Range(b"", key, limit=0, count=True)),
}


@pytest.mark.parametrize("name", ALL_OVER)
def test_the_work_charged_for_an_operation_covers_the_nodes_it_loads(name, long, monkeypatch):
    loaded: list[bytes] = []
    read = Blocks.read

    def noted(blocks: Blocks, name: bytes) -> bytes:
        loaded.append(read(blocks, name))
        return loaded[-1]

    monkeypatch.setattr(Blocks, "read", noted)
    work = long.work([ALL_OVER[name]], "m") * RULES[NEWEST].prices.work_per_cost_unit
    assert 1 << 20 < sum(map(len, loaded)) < 4 * work


@pytest.mark.parametrize("name", ALL_OVER)
def test_operations_on_short_keys_cost_more_when_neighbouring_keys_are_long(name, short, long):
    assert long.work([ALL_OVER[name]], "m") > short.work([ALL_OVER[name]], "m") + 200 * 2000


def test_queries_among_long_keys_use_up_their_budget_sooner(short, long):
    gets = [kv.encode_get(group(number)) for number in range(200)]
    answered = [
        len(each.state.reads.query_within(gets, client=b"", client_name="m", budget=90_000)[0])
        for each in (short, long)
    ]
    assert answered[0] == 200
    assert answered[1] < 100


def test_a_tall_tree_costs_more_work_even_without_long_keys(short, long, monkeypatch):
    monkeypatch.setattr(working_tree, "EVEN_LONG_KEYS_MAX", 1 << 30)
    monkeypatch.setattr(working_tree, "EVEN_HEIGHT_MAX", 2)
    assert long.work([ALL_OVER["get"]], "m") > 1.5 * short.work([ALL_OVER["get"]], "m")


def test_work_is_independent_of_caching_hashing_queries_and_restarts():
    running = filled(3990)
    running.state.checkpoints.take(running.seq)
    other, chance = restarted(running), random.Random(2)
    for _ in range(8):
        keys = [group(chance.randrange(8)) for _ in range(6)]  # few, so that keys become hot
        requests = [[kv.encode_put(key, chance.randbytes(3)), kv.encode_get(key)] for key in keys]
        assert running.batch([ALL_OVER["get"]]) == other.batch([ALL_OVER["get"]])
        for operations in requests:
            other.answer(ALL_OVER["range"])
            other.state.root()
            other.state.checkpoints.scrub()
            assert running.request(operations) == other.request(operations)
    assert running.state.root() == other.state.root()


def test_a_batch_is_charged_again_for_nodes_evicted_from_memory(long, monkeypatch):
    def repeated(client: Client) -> int:
        client.batch([ALL_OVER["get"]])
        return client.request([ALL_OVER["get"]])[1]

    monkeypatch.setattr(path_work, "PAID_NODES_MAX", 1000)
    remembered = repeated(long)
    monkeypatch.setattr(path_work, "PAID_NODES_MAX", 100)
    assert repeated(long) > 1.5 * remembered


def test_a_dry_run_with_long_keys_is_exact_until_the_first_write(long):
    def run(state: ReplicatedState, operation: bytes) -> tuple[list[bytes], int]:
        seq = long.seq + 1
        return state.apply_all([operation], client=b"", client_name="a", seq=seq, time_ns=long.time_ns, budget=1)

    operations = [kv.encode_get(group(1)), kv.encode_put(group(1), b""), kv.encode_get(group(2))]
    scratch = long.state.operations.scratch()
    predicted = [(run(scratch, operation), scratch.is_exact) for operation in operations]
    long.state.pass_time(seq=long.seq + 1, time_ns=long.time_ns)
    assert predicted[:2] == [(run(long.state, operation), True) for operation in operations[:2]]
    assert predicted[2][1] is False


NEIGHBOUR = group(3) + b"\1"


@pytest.mark.parametrize(
    "operation",
    [
        kv.encode_put(NEIGHBOUR, bytes(1000), 5),
        kv.encode_txn([kv.Compare.absent(NEIGHBOUR)], [kv.Put(NEIGHBOUR, b"", lease=LEASE)]),
        kv.encode_lease_keep_alive(LEASE),
        kv.encode_delete(group(3) + bytes(3991)),
    ],
)
def test_an_ordinary_operation_next_to_long_keys_stays_cheap(operation, long):
    assert long.work([operation]) < SMALL // 2


def test_repeated_writes_are_charged_only_once_for_the_same_large_nodes(short, long):
    writes = [kv.encode_cas(NEIGHBOUR + b"%d" % number, None, b"v") for number in range(100)]
    assert long.work(writes) - short.work(writes) < len(writes) * 5 * RULES[NEWEST].prices.paid_path


def test_the_largest_etcd_transaction_succeeds_among_long_keys(long):
    keys = [group(number) for number in range(128)]
    puts = [kv.Put(key, bytes(1000), lease=LEASE) for key in keys]
    assert isinstance(long.call(kv.encode_txn([kv.Compare.absent(key) for key in keys], puts)), Ok)


@pytest.mark.parametrize("way", ["range", "revocation", "expiry"])
def test_long_keys_and_their_history_can_be_removed(way, long):
    while way == "range" and kv.decode_delete_range(long.value(kv.encode_delete_range())).next:
        pass
    if way == "revocation":
        long.value(kv.encode_lease_revoke(LEASE))
    long.wait(1000)
    long.compact(long.put(b"later"))
    long.wait(20)
    assert sum(len(key) + len(value) for key, value in long.records().items()) < 1000
    assert SystemRecord.LONG_KEYS.tree_key() not in content_at(long.state, long.seq)
