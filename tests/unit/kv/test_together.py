"""Puts that the key-value service executes in bulk have the same results, keys and events as individual puts."""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result
from bft.service import Context

SECOND = 10**9
KEYS = st.sampled_from([b"a", b"b", b"c"])
PUTS = st.builds(kv.encode_put, KEYS, st.sampled_from([b"1", bytes(700), bytes(5000)]))
BROKEN = st.sampled_from(
    [
        kv.encode_put(b"", b"1"),
        kv.encode_put(b"a", bytes(kv.VALUE_BYTES_MAX + 1)),
        kv.encode_put(b"a", b"1")[:-1],
        kv.encode_put(b"a", b"1") + b"\0",
        bytes((0x93, kv.types.Opcode.PUT, 0xA1, 0x61, 0xC4, 0x00)),  # the key is a string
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
    """Overrides `apply`, which the bulk path must not bypass."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return super().apply(ctx, operation)


def outcome(service: Callable[..., kv.KeyValue], bundles: list[tuple[list[bytes], int, int]]) -> list[object]:
    """Return all results and the readable state after each bundle. Roots are omitted: the history records differ."""
    state = ReplicatedState(service())
    time_ns = 1000 * SECOND
    told: list[object] = []
    for seq, (operations, pause_s, budget) in enumerate(bundles, start=1):
        time_ns += pause_s * SECOND
        state.pass_time(seq=seq, time_ns=time_ns)
        done: list[bytes] = []
        while left := operations[len(done) :]:
            done += state.apply_all(left, client=bytes(32), client_name="ada", seq=seq, time_ns=time_ns, budget=budget)[
                0
            ]
        state.finish_batch()
        told += [done, state.reads.store_bytes, read(state, kv.encode_range()), read(state, kv.encode_status())]
    for revision in range(1, kv.decode_status(read(state, kv.encode_status())).revision + 1):
        told.append(read(state, kv.encode_range(revision=revision)))
        told.append(read(state, kv.encode_events(revision, previous=True, until=revision)))
    return told


def read(state: ReplicatedState, operation: bytes) -> bytes:
    result = decode_result(state.reads.query(operation, client=bytes(32), client_name="ada"))
    assert isinstance(result, Ok), result
    return result.value


@given(BUNDLES)
def test_bulk_puts_behave_exactly_like_individual_puts(bundles) -> None:
    assert outcome(kv.KeyValue, bundles) == outcome(OneByOne, bundles)
