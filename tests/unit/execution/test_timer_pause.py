"""A failing timer is retried with a growing backoff, which is the same at every replica."""

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.parameters import SECOND
from bft.service import Context, ReadStore, StateMachine
from tests.helpers.execution.checkpoints import blocks_at


class Alarm(StateMachine):
    is_broken = True

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b""

    def due_ns(self, store: ReadStore) -> int | None:
        return 0

    def on_due(self, ctx: Context) -> None:
        if self.is_broken:
            raise KeyError


def pauses_s(state: ReplicatedState, count: int) -> list[int]:
    """Begin a batch whenever the timer is due."""
    pauses = []
    for _ in range(count):
        now_ns = state.timers.due_ns or 0
        state.pass_time(seq=1, time_ns=now_ns)
        state.finish_batch()
        pauses.append(max(0, (state.timers.due_ns or 0) - now_ns) // SECOND)
    return pauses


def test_timer_backoff_grows_to_a_minute_and_each_failure_is_reported_once() -> None:
    state, bugs = ReplicatedState(Alarm()), list[BaseException]()
    state.calls.on_bug = bugs.append
    assert pauses_s(state, 8) == [1, 2, 4, 8, 15, 30, 60, 60]
    assert len(bugs) == 8


def test_timer_backoff_resets_after_a_success() -> None:
    state = ReplicatedState(alarm := Alarm())
    pauses_s(state, 3)
    alarm.is_broken = False
    assert pauses_s(state, 1) == [0]
    alarm.is_broken = True
    assert pauses_s(state, 1) == [1]


def test_timer_backoff_survives_a_state_transfer() -> None:
    state, other = ReplicatedState(Alarm()), ReplicatedState(Alarm())
    pauses_s(state, 3)
    state.checkpoints.take(1)
    other.checkpoints.restore(1, blocks_at(state, 1))
    assert (other.timers.due_ns, pauses_s(other, 1)) == (state.timers.due_ns, [8])


class Reminder(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"scheduled", b"yes")
        return b""

    def due_ns(self, store: ReadStore) -> int | None:
        return SECOND if store.get(b"scheduled") else None


def test_a_state_transfer_replaces_the_cached_due_time() -> None:
    state, other = ReplicatedState(Reminder()), ReplicatedState(Reminder())
    state.apply(b"schedule", client=b"", client_name="ada", seq=1, time_ns=1)
    state.finish_batch()
    state.checkpoints.take(1)
    cached_ns = other.timers.due_ns
    other.checkpoints.restore(1, blocks_at(state, 1))
    assert (cached_ns, other.timers.due_ns) == (None, SECOND)
