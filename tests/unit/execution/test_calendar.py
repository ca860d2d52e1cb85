"""`ctx.now` is the latest wall-clock time of any batch so far, and timers can be scheduled against it."""

from datetime import datetime

from bft.execution.executor import BatchExecutor
from bft.execution.position import restored_state
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.contract.units import moment_at
from bft.protocol.messages import Batch
from bft.protocol.parameters import SECOND, Parameters
from bft.service import Context, ReadContext, Service, Table, query, timer
from bft.service import operation as marked
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from tests.helpers.consensus.requests import operation, register

BEGIN_NS = 10**18


class Diary(Service):
    rung = Table[str, int]()

    @marked
    def now(self, ctx: Context) -> int:
        return int(ctx.now.timestamp()) - BEGIN_NS // SECOND

    @marked
    def remind(self, ctx: Context, at: datetime) -> None:
        self.ring.schedule(ctx, at)

    @timer
    def ring(self, ctx: Context) -> None:
        self.rung.put(ctx, "at", (ctx.now_ns - BEGIN_NS) // SECOND)

    @query
    def rung_at(self, ctx: ReadContext) -> int | None:
        return self.rung.get(ctx, "at")


def started(state: ReplicatedState | None = None) -> BatchExecutor:
    executor = BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), state or ReplicatedState(Diary()))
    executor.execute(Batch(BEGIN_NS, (register(),), (), BEGIN_NS))
    return executor


def batch_at(wall_s: int, executor: BatchExecutor, call: bytes = b'["now",{}]') -> Batch:
    """The agreed clock hardly advances, as in an outage."""
    return Batch(BEGIN_NS + wall_s * SECOND, (operation(executor.last_executed, call),), (), BEGIN_NS)


def told(wall_s: int, executor: BatchExecutor, call: bytes = b'["now",{}]') -> bytes | str:
    result = decode_result(executor.execute(batch_at(wall_s, executor, call)).outcomes[0].results[0])
    return result.value if isinstance(result, Ok) else result.code


def rung_at(executor: BatchExecutor) -> bytes:
    return executor.state.reads.query(Diary.rung_at.encode(), client=bytes(32), client_name="alice")[1:]


def test_the_date_includes_outages_and_never_goes_backwards():
    executor = started()
    assert [told(wall_s, executor) for wall_s in (3600, 3570, 3601)] == [b"3600", b"3600", b"3601"]


def test_the_date_does_not_go_backwards_after_a_state_transfer():
    executor, other = started(), started()
    told(60, executor)
    told(30, executor)
    executor.checkpoint()
    snapshot = executor.state.checkpoints.snapshot_at(executor.last_executed)
    assert snapshot is not None
    other.state.checkpoints.restore(executor.last_executed, snapshot.export())
    other.adopt(executor.last_executed)
    assert told(31, other) == b"60"


def test_a_dry_run_sees_the_date_of_its_batch():
    executor = started()
    batch = batch_at(60, executor)
    assert executor.dry_run(batch) == executor.execute(batch).outcomes


def test_a_date_timer_fires_even_if_the_agreed_clock_lags():
    executor = started()
    told(0, executor, Diary.remind.encode(moment_at(BEGIN_NS + 600 * SECOND)))
    assert [executor.due_ns_at(lead_s * SECOND) for lead_s in (0, 590)] == [BEGIN_NS + s * SECOND for s in (600, 10)]
    told(599, executor)
    assert rung_at(executor) == b"null"
    assert executor.dry_run(batch_at(600, executor)) == ()
    told(600, executor)
    assert rung_at(executor) == b"600"


def test_a_timer_for_a_past_date_fires_in_the_next_batch():
    executor = started()
    told(30, executor, Diary.remind.encode(moment_at(0)))
    told(0, executor)
    assert rung_at(executor) == b"30"


def test_a_restore_undoes_an_erroneous_jump_of_the_date():
    executor = started()
    told(365 * 86_400, executor)
    told(60, executor)
    executor.checkpoint()
    backup = executor.state.checkpoints.snapshot_at(executor.last_executed)
    assert backup is not None
    initial = restored_state(Snapshot.from_export(Blocks(), backup.export()), now_ns=2 * BEGIN_NS)
    restored = BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), ReplicatedState(Diary()))
    restored.state.checkpoints.restore(0, initial.export())
    restored.adopt(0)
    assert restored.state.position.now_ns == BEGIN_NS + 60 * SECOND
