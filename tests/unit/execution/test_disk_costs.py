"""A dry run predicts the disk cost of a request, and execution reports the same cost."""

import pytest

from bft import kv
from bft.consensus.scheduling.disk_guard import DiskCost
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import Batch, RequestKind
from bft.protocol.parameters import Parameters
from bft.service import Context, StateMachine
from bft.sim.signatures.symbolic import SymbolicMemberKeys, symbolic_certificate
from bft.state.blocks import Blocks
from bft.state.overlay import Overlay
from bft.state.working_tree import WorkingTree
from tests.helpers.consensus.requests import operation
from tests.helpers.consensus.stage import CLIENT

BEGIN_NS = 10**18
LARGE = 500_000
LONG_KEY = bytes(4000)


class Bench:
    """An executor with one session."""

    def __init__(self, service: StateMachine, *, is_administrator: bool = False) -> None:
        self.executor = BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), ReplicatedState(service))
        self.number = 0
        certificate = symbolic_certificate(CLIENT, is_administrator=is_administrator)
        self.executor.execute(Batch(BEGIN_NS, (operation(1, certificate, kind=RequestKind.REGISTER, session=0),)))

    def run(self, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION) -> tuple[DiskCost, DiskCost]:
        """Return the predicted and the actual disk cost of a request."""
        self.number += 1
        request, root = operation(self.number, *operations, kind=kind, acked=self.number - 1), self.executor.root()
        disk_estimate = self.executor.estimate_disk_cost(request)
        assert disk_estimate is not None
        assert self.executor.root() == root
        executed = self.executor.execute(Batch(BEGIN_NS, (request,)), with_disk_costs=True).disk_costs
        return disk_estimate, executed[0][1] if executed else DiskCost()


@pytest.fixture
def bench() -> Bench:
    bench = Bench(kv.KeyValue())
    bench.run(kv.encode_lease_grant(7, 60), *[kv.encode_put(key, bytes(LARGE)) for key in (b"large", b"other")])
    bench.run(kv.encode_put(LONG_KEY, b""), *[kv.encode_put(b"k%d" % i, bytes(400), lease=7) for i in range(500)])
    bench.run(kv.encode_get(b"none"))
    bench.executor.checkpoint()
    return bench


KEEP = kv.Put(b"large", b"", keep_value=True)


@pytest.mark.parametrize(
    "costly",
    [
        kv.encode_put(b"large", bytes(LARGE)),
        kv.encode_txn([], [KEEP]),
        kv.encode_txn([], [kv.Delete(b"other"), KEEP]),
        kv.encode_get(b"large"),
    ],
    ids=["put", "keep_value", "keep_value beside a large delete", "ordered read"],
)
def test_storing_a_large_value_adds_its_size_to_the_disk_cost(costly, bench):
    assert [each.added() for each in bench.run(costly)] == [pytest.approx(LARGE, rel=0.01)] * 2


@pytest.mark.parametrize(
    "harmless",
    [
        [kv.encode_delete(b"large")],
        [kv.encode_delete(LONG_KEY)],
        [kv.encode_delete(b"k%d" % i) for i in range(500)],
        [kv.encode_delete_range()],
        [kv.encode_lease_revoke(7)],
        [kv.encode_lease_keep_alive(7)] * 20,
        [kv.encode_compact(5)],
        [kv.encode_get(b"k1")],
    ],
)
def test_deletes_renewals_and_compactions_have_almost_no_disk_cost(harmless, bench):
    assert all(each.tenant is not None and each.added() < 10 for each in bench.run(*harmless))


def test_renaming_a_key_earns_no_disk_credit(bench):
    rename = kv.encode_txn([], [kv.Delete(b"other"), kv.Put(b"third", b"")])
    assert all(each.added() > 300 for each in bench.run(rename))


def test_a_rolled_back_operation_earns_no_disk_credit(bench):
    undone = kv.encode_txn([], [kv.DeleteRange(), kv.Range(revision=1 << 40)])
    assert [each.credit for each in bench.run(undone)] == [0, 0]


class Rewriter(StateMachine):
    """Writes its operation under many keys."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        for number in range(1000):
            ctx.store.put(b"%d" % number, operation)
        return b""


@pytest.mark.parametrize("size", [400, 2000])
def test_overwritten_records_count_as_transient_disk_usage_until_the_checkpoint(size):
    bench = Bench(Rewriter())
    bench.run(b"a" * size)
    bench.executor.checkpoint()
    assert all(each.added() == 0 and each.written > 1000 * size for each in bench.run(b"b" * size))
    assert bench.executor.transient_bytes > 1000 * size
    bench.executor.checkpoint()
    assert bench.executor.transient_bytes == 0


def test_emitted_events_add_to_the_disk_cost():
    class Emitter(StateMachine):
        def apply(self, ctx: Context, operation: bytes) -> bytes:
            ctx.emit(b"topic", bytes(20_000))
            return b""

    assert all(each.added() > 20_000 for each in Bench(Emitter()).run(b""))


@pytest.mark.parametrize("is_administrator", [True, False])
def test_admin_commands_are_charged_to_a_tenant_unless_an_administrator_sends_them(is_administrator):
    disk_costs = Bench(kv.KeyValue(), is_administrator=is_administrator).run(b"x", kind=RequestKind.REVOKE)
    assert [(each.tenant is None, each.added()) for each in disk_costs] == [(is_administrator, 0)] * 2


def test_deleting_keys_does_not_offset_the_disk_cost_of_a_large_value(bench):
    txn = kv.encode_txn([], [kv.DeleteRange(b"k", b"l"), kv.Put(b"large", bytes(LARGE))])
    assert [each.credit for each in bench.run(txn)] == [0, 0]


def test_range_usage_in_a_dry_run_does_not_scan_all_written_keys():
    """With 1,000 puts before 14,000 empty ranges, the dry run used to take twelve times as long as execution."""
    comparisons = 0

    class Counted(bytes):
        def __lt__(self, other: bytes) -> bool:
            nonlocal comparisons
            comparisons += 1
            return bytes.__lt__(self, other)

    overlay = Overlay(WorkingTree(Blocks()))
    for number in range(1000):
        overlay.put(Counted(b"k%d" % number), b"")
    comparisons = 0
    overlay.usage(b"a", b"b")
    assert overlay.is_exact
    assert 0 < comparisons < 100
