"""Puts that the key-value service executes together, for speed, have the results and the state of single puts."""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.service import Context

SECOND = 10**9
KEYS = st.sampled_from([b"a", b"b", b"c"])
PUTS = st.builds(kv.encode_put, KEYS, st.sampled_from([b"1", bytes(700), bytes(5000)]))
BROKEN = st.sampled_from(
    [
        kv.encode_put(b"", b"1"),
        kv.encode_put(b"a", bytes(kv.types.VALUE_BYTES_MAX + 1)),
        kv.encode_put(b"a", b"1")[:-1],
        kv.encode_put(b"a", b"1") + b"\0",
        bytes((0x93, kv.types.Opcode.PUT, 0xA1, 0x61, 0xC4, 0x00)),  # a key of text
    ]
)
TTLS = st.sampled_from([1, 5])
OTHERS = st.one_of(
    BROKEN,
    st.builds(kv.encode_put, KEYS, st.just(b"1"), TTLS),
    st.builds(kv.encode_put, KEYS, st.just(b"1"), st.none(), st.just(7)),
    st.just(kv.encode_lease_grant(7, 5)),
    st.builds(kv.encode_delete, KEYS),
    st.builds(kv.encode_get, KEYS),
)
RUNS = st.lists(PUTS, min_size=10, max_size=30)
PAUSES = st.sampled_from([0, 2, 9])
ROOMS = st.sampled_from([1, 30, 1000, 1 << 30])
BUNDLES = st.lists(st.tuples(st.one_of(RUNS, RUNS, st.lists(OTHERS | PUTS)), PAUSES, ROOMS), max_size=8)


class OneByOne(kv.KeyValue):
    """Overrides `apply`: nothing may pass that by."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return super().apply(ctx, operation)


def outcome(service: Callable[..., kv.KeyValue], bundles: list[tuple[list[bytes], int, int]]) -> list[object]:
    """All results, their work and the root after each bundle."""
    state = ReplicatedState(service(history_revisions=40))
    time_ns = 1000 * SECOND
    told: list[object] = []
    for seq, (operations, pause_s, budget) in enumerate(bundles, start=1):
        time_ns += pause_s * SECOND
        done = state.apply_all(operations, client=bytes(32), client_name="ada", seq=seq, time_ns=time_ns, budget=budget)
        told += [done, state.root()]
    return told


@given(BUNDLES)
def test_puts_that_are_executed_together_have_the_results_and_state_of_single_ones(bundles) -> None:
    assert outcome(kv.KeyValue, bundles) == outcome(OneByOne, bundles)
