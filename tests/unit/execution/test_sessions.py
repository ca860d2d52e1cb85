"""The session table executes each request once whatever numbers a client sends, is bounded, and survives a transfer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from bft.common.codec import Limits, MessageType
from bft.consensus.events import ClientRequest
from bft.consensus.ports import Disposition
from bft.execution.replicated_state import ReplicatedState
from bft.execution.sessions import Sessions
from bft.kv import KeyValue
from bft.protocol.messages import Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.state.system_records import SystemRecord
from tests.helpers.consensus import requests
from tests.helpers.consensus.stage import CLIENT, TENANT, Stage
from tests.unit.execution.session_tables import CERTIFIED, execute, opened, register, request, table

LARGEST = 2**64 - 1


def test_an_executed_request_number_is_recognized_as_a_duplicate() -> None:
    sessions = table()
    session = opened(sessions)
    execute(sessions, session, request(session, 1), position=2 << 16)
    assert sessions.judge(request(session, 1)) is Disposition.EXECUTED


def test_a_higher_request_number_does_not_block_a_lower_number() -> None:
    sessions = table()
    session = opened(sessions)
    execute(sessions, session, request(session, 2), position=2 << 16)
    assert sessions.judge(request(session, 1)) is Disposition.FRESH


@given(st.lists(st.tuples(st.integers(1, 12) | st.just(LARGEST), st.integers(0, 12) | st.just(LARGEST)), max_size=30))
def test_acknowledged_results_are_dropped_in_any_order_of_request_numbers(
    sent: list[tuple[int, int]],
) -> None:
    """Results are part of the hashed state, so all replicas have to forget the same ones at the same request."""
    sessions = table()
    session = opened(sessions)
    expected: list[int] = []
    for position, (number, acked) in enumerate(sent, start=2):
        message = request(session, number, acked)
        if sessions.judge(message) is Disposition.FRESH:
            execute(sessions, session, message, position=position << 16)
            expected = [*(kept for kept in expected if kept > acked), number]
            assert list(session.outcomes) == expected


def test_a_request_number_beyond_the_session_window_is_rejected() -> None:
    sessions = table(session_window=8)
    session = opened(sessions)
    assert sessions.judge(request(session, 8)) is Disposition.FRESH
    assert sessions.judge(request(session, 9)) is Disposition.OUTSIDE_WINDOW


def test_the_largest_request_number_does_not_inflate_the_session_window() -> None:
    sessions = table()
    session = opened(sessions)
    execute(sessions, session, request(session, LARGEST, acked=LARGEST), position=2 << 16)
    assert session.window.bit_length() <= 1
    assert session.contiguous == LARGEST


def test_a_client_cannot_use_the_session_of_another_client() -> None:
    sessions = table()
    session = opened(sessions)
    foreign = Request(b"d" * 32, session.id, 1, 0, RequestKind.APPLICATION, (b"operation",))
    assert sessions.judge(foreign) is Disposition.UNKNOWN_SESSION


def test_the_least_recently_used_session_is_evicted() -> None:
    sessions = table(sessions_max=2)
    first = opened(sessions, client=b"1" * 32, position=1 << 16)
    second = opened(sessions, client=b"2" * 32, position=2 << 16)
    execute(sessions, first, request(first, 1), position=3 << 16)
    opened(sessions, client=b"3" * 32, position=4 << 16)
    assert sessions.find(request(first, 2)) is first
    assert sessions.find(request(second, 1)) is None


def test_all_keys_with_the_same_client_name_count_as_one_tenant() -> None:
    executor = Stage(n=4, me=1).executor
    own = [opened(executor.sessions, client=bytes([value]) * 32, name="x", position=value) for value in (1, 2, 3)]
    assert {executor.tenant_of(request(session, 1)) for session in own} == {"x"}


def test_all_clients_of_a_member_count_as_one_tenant() -> None:
    executor = Stage(n=4, me=1).executor
    own = [opened(executor.sessions, client=bytes([n]) * 32, name=f"north/{n}", position=n) for n in (1, 2, 3)]
    assert {executor.tenant_of(request(session, 1)) for session in own} == {"north/"}


def test_a_request_has_a_tenant_only_if_its_client_owns_the_session() -> None:
    """Otherwise a made-up key could have its requests charged to another tenant."""
    executor = Stage(n=4, me=1).executor
    session = opened(executor.sessions)
    assert executor.tenant_of(replace(request(session, 1), client=b"d" * 32)) is None
    assert executor.tenant_of(replace(request(session, 1), session=session.id + 1)) is None
    assert executor.tenant_of(replace(register(2), session=session.id)) is None


def test_a_client_cannot_evict_the_sessions_of_another_client() -> None:
    sessions = table(sessions_per_client_max=2)
    other = opened(sessions, client=b"o" * 32)
    for nonce in range(50):
        opened(sessions, nonce=nonce, position=(nonce + 2) << 16)
    assert sessions.find(request(other, 1)) is other
    assert len(sessions) == 3


def test_eviction_starts_with_the_client_that_has_the_most_sessions() -> None:
    """Otherwise enough hostile clients, each within its own limit, could close the sessions of all others."""
    sessions = table(sessions_max=3)
    only = opened(sessions, client=b"a" * 32, position=1 << 16)
    first = opened(sessions, nonce=1, position=2 << 16)
    opened(sessions, nonce=2, position=3 << 16)
    opened(sessions, client=b"b" * 32, position=4 << 16)
    assert sessions.judge(request(only, 1)) is Disposition.FRESH
    assert sessions.judge(request(first, 1)) is Disposition.UNKNOWN_SESSION


def test_eviction_counts_all_keys_of_a_client_name_together() -> None:
    sessions = table(sessions_max=3)
    only = opened(sessions, client=b"a" * 32, position=1 << 16)
    for position, key in enumerate((b"b", b"c", b"d"), start=2):
        opened(sessions, client=key * 32, name="north", position=position << 16)
    assert sessions.judge(request(only, 1)) is Disposition.FRESH


def test_a_member_cannot_evict_other_members_by_using_many_client_names() -> None:
    sessions = table(sessions_max=3)
    only = opened(sessions, name="south/alice")
    for number in range(2, 102):
        opened(sessions, client=number.to_bytes(32), name=f"north/{number}", position=number << 16)
    assert sessions.judge(request(only, 1)) is Disposition.FRESH


def test_a_replayed_registration_does_not_evict_newer_sessions() -> None:
    """Any replica that saw a registration can replay it."""
    sessions = table(sessions_per_client_max=2)
    for nonce in (1, 2, 3):
        opened(sessions, nonce=nonce, position=nonce << 16)
    assert sessions.open(register(1), CERTIFIED, position=9 << 16, time_ns=0) is None


def test_an_active_session_outlives_short_lived_sessions_of_the_same_client() -> None:
    """Every 64th `bft kv` call of a script used to evict an application's session, with requests in flight."""
    sessions = table(sessions_per_client_max=2)
    busy = opened(sessions, nonce=1)
    for number in range(1, 10):
        execute(sessions, busy, request(busy, number), position=(10 * number) << 16)
        passing = opened(sessions, nonce=number + 1, position=(10 * number + 1) << 16)
        execute(sessions, passing, request(passing, 1), position=(10 * number + 2) << 16)
    assert sessions.judge(request(busy, 10)) is Disposition.FRESH


def test_no_replayed_registration_takes_the_place_of_a_session_in_use() -> None:
    sessions = table(sessions_per_client_max=3)
    busy = opened(sessions, nonce=1)
    for nonce in range(2, 10):
        opened(sessions, nonce=nonce, position=(2 * nonce) << 16)
        execute(sessions, busy, request(busy, nonce), position=(2 * nonce + 1) << 16)
    for nonce in range(2, 8):
        assert sessions.open(register(nonce), CERTIFIED, position=(50 + nonce) << 16, time_ns=0) is None
    assert sessions.judge(request(busy, 10)) is Disposition.FRESH


def test_a_registration_from_a_fast_clock_does_not_block_later_registrations() -> None:
    """Later registrations used to be refused until the agreed time had passed the nonce of the closed session."""
    sessions = table(sessions_per_client_max=3)
    opened(sessions, nonce=1_000)
    for nonce in range(100, 120):
        opened(sessions, nonce=nonce, position=nonce << 16)


def test_in_a_full_table_replayed_registrations_do_not_evict_a_session_in_use() -> None:
    """Replays used to reopen closed sessions, each evicting another session and eventually the active one."""
    sessions = table(sessions_max=4)
    busy, *_ = [opened(sessions, nonce=nonce, position=nonce << 16) for nonce in (1, 2, 3)]
    execute(sessions, busy, request(busy, 1), position=4 << 16)
    for position, client in ((5, b"d" * 32), (6, b"e" * 32)):
        opened(sessions, client=client, position=position << 16)
    for position in range(7, 11):
        for nonce in (2, 3):
            if sessions.registered(register(nonce)) is None:
                sessions.open(register(nonce), CERTIFIED, position=position << 16 | nonce, time_ns=0)
    assert sessions.judge(request(busy, 2)) is Disposition.FRESH


def test_a_stale_registration_does_not_evict_a_newer_session() -> None:
    sessions = table(sessions_per_client_max=2, registration_age_max_ns=1_000)
    for nonce in (901, 902):
        opened(sessions, nonce=nonce, position=nonce << 16)
    assert sessions.open(register(7), CERTIFIED, position=5_000 << 16, time_ns=5_000) is None


def test_only_a_recent_registration_can_evict_from_a_full_session_table() -> None:
    sessions = table(sessions_max=1, registration_age_max_ns=1000)
    opened(sessions, client=b"1" * 32)
    assert sessions.open(register(5, b"2" * 32), CERTIFIED, position=9 << 16, time_ns=5_000) is None
    assert sessions.open(register(4_500, b"2" * 32), CERTIFIED, position=9 << 16, time_ns=5_000) is not None


def test_cached_results_of_all_sessions_together_are_bounded() -> None:
    sessions = table(reply_bytes_max=5_000)
    for number in range(1, 6):
        session = opened(sessions, nonce=number, client=bytes([number]) * 32, position=number << 16)
        execute(sessions, session, request(session, 1), position=(10 + number) << 16, result=bytes(1000))
    assert sessions.outcome_bytes <= 5_000


def test_a_full_reply_cache_evicts_from_its_largest_user() -> None:
    sessions = table(reply_bytes_max=7_000)
    other = opened(sessions, client=b"o" * 32, position=1)
    execute(sessions, other, request(other, 1), position=2, result=bytes(1000))
    own = [opened(sessions, client=key * 32, name="north", position=key[0] << 16) for key in (b"1", b"2", b"3")]
    for number, session in enumerate(own):
        execute(sessions, session, request(session, 1), position=(100 + number) << 16, result=bytes(1000))
    assert other.outcomes
    assert sessions.outcome_bytes <= 7_000


def test_a_tenant_over_its_reply_cache_limit_evicts_only_its_own_results() -> None:
    sessions = table(tenant_reply_bytes_max=5_000)
    other = opened(sessions, nonce=9, client=b"o" * 32, position=1)
    execute(sessions, other, request(other, 1), position=2, result=bytes(1000))
    own = [opened(sessions, nonce=number, position=number << 16) for number in range(1, 6)]
    for number, session in enumerate(own):
        execute(sessions, session, request(session, 1), position=(10 + number) << 16, result=bytes(1000))
    assert [bool(session.outcomes) for session in own] == [False, False, False, True, True]
    assert other.outcomes


def test_all_keys_of_a_tenant_share_one_reply_cache_limit() -> None:
    """A tiny request in each session makes the next checkpoint write and hash all these results again."""
    sessions = table(tenant_reply_bytes_max=5_000)
    for number in range(1, 6):
        session = opened(sessions, client=bytes([number]) * 32, name="north", position=number << 16)
        execute(sessions, session, request(session, 1), position=(10 + number) << 16, result=bytes(1000))
    assert sessions.outcome_bytes <= 5_000


def test_all_clients_of_a_member_share_one_reply_cache_limit() -> None:
    sessions = table(tenant_reply_bytes_max=5_000)
    for number in range(1, 6):
        session = opened(sessions, client=bytes([number]) * 32, name=f"north/{number}", position=number << 16)
        execute(sessions, session, request(session, 1), position=(10 + number) << 16, result=bytes(1000))
    assert sessions.outcome_bytes <= 5_000


def test_the_reply_cache_limit_includes_the_overhead_of_short_results() -> None:
    sessions = table(tenant_reply_bytes_max=100_000)
    session = opened(sessions)
    for number in (1, 2):
        outcome = Outcome(
            client=CLIENT,
            session=session.id,
            number=number,
            request_digest=bytes(32),
            seq=1,
            status=ReplyStatus.EXECUTED,
            results=(b"ok",) * 1024,
            name="",
            time_ns=0,
        )
        sessions.record(session, number, outcome, acked=0, position=(number + 1) << 16)
    assert len(session.outcomes) < 2


def test_acknowledged_results_are_forgotten() -> None:
    sessions = table()
    session = opened(sessions)
    execute(sessions, session, request(session, 1), position=2 << 16)
    execute(sessions, session, request(session, 2, acked=1), position=3 << 16)
    assert list(session.outcomes) == [2]


def test_cached_results_are_bounded_in_bytes() -> None:
    sessions = table(session_reply_bytes_max=4096)
    session = opened(sessions)
    for number in range(1, 20):
        execute(sessions, session, request(session, number), position=(number + 1) << 16, result=bytes(1000))
    assert session.outcome_bytes <= 4096
    assert max(session.outcomes) == 19


@given(st.lists(st.tuples(st.integers(1, 40), st.integers(0, 40)), max_size=60))
def test_each_request_number_executes_at_most_once_in_any_arrival_order(arrivals: list[tuple[int, int]]) -> None:
    sessions = table(session_window=8)
    session = opened(sessions)
    executed: list[int] = []
    for position, (number, acked) in enumerate(arrivals, start=2):
        message = request(session, number, min(acked, number - 1))
        if sessions.judge(message) is Disposition.FRESH:
            execute(sessions, session, message, position=position << 16)
            executed.append(number)
    assert len(set(executed)) == len(executed)


@given(st.lists(st.integers(1, 12), max_size=30))
def test_the_session_table_round_trips_through_the_replicated_state(numbers: list[int]) -> None:
    sessions = table(session_window=16)
    session = opened(sessions)
    for position, number in enumerate(numbers, start=2):
        if sessions.judge(request(session, number)) is Disposition.FRESH:
            execute(sessions, session, request(session, number), position=position << 16)
    state = ReplicatedState(KeyValue())
    sessions.flush(state.records)
    copy = table(session_window=16)
    copy.load(state.records)
    assert copy.find(request(session, 1)) == session


def test_cached_results_are_bounded_in_number() -> None:
    """Each result uses several times its size in memory, so a client must not pile them up by never acknowledging."""
    sessions = table(session_window=8)
    session = opened(sessions)
    for number in range(1, 40):
        execute(sessions, session, request(session, number), position=(number + 1) << 16)
    assert list(session.outcomes) == list(range(32, 40))


def test_a_session_record_fits_into_a_state_transfer_chunk() -> None:
    """Otherwise a client that never acknowledges results could keep lagging replicas from catching up."""
    parameters = Parameters(n=4)
    sessions = Sessions(parameters)
    session = opened(sessions)
    empty_results = (b"\0",) * parameters.operations_max
    for number in range(1, 4000):
        outcome = Outcome(
            client=CLIENT,
            session=session.id,
            number=number,
            request_digest=bytes(32),
            seq=1,
            status=ReplyStatus.EXECUTED,
            results=empty_results,
            name=session.name,
            time_ns=9,
        )
        sessions.record(session, number, outcome, acked=0, position=(number + 1) << 16)
    state = ReplicatedState(KeyValue())
    sessions.flush(state.records)
    records = [*state.records.items(SystemRecord.SESSION), *state.records.items(SystemRecord.CACHED_OUTCOME)]
    assert max(len(record) for _, record in records) < Limits.of(parameters).peer[MessageType.STATE_CHUNK]


def test_a_reloaded_table_still_evicts_the_least_recently_used_session() -> None:
    sessions, state = table(sessions_max=2), ReplicatedState(KeyValue())
    oldest = opened(sessions, client=b"a" * 32, position=1 << 16)
    idle = opened(sessions, client=b"b" * 32, position=2 << 16)
    execute(sessions, oldest, request(oldest, 1), position=3 << 16)
    sessions.flush(state.records)
    loaded = table(sessions_max=2)
    loaded.load(state.records)
    opened(loaded, client=b"c" * 32, position=4 << 16)
    assert (loaded.find(request(oldest, 2)), loaded.find(request(idle, 1))) == (oldest, None)


def test_evicted_results_are_also_removed_from_the_replicated_state() -> None:
    sessions, state = table(tenant_reply_bytes_max=5_000), ReplicatedState(KeyValue())
    own = [opened(sessions, nonce=number, position=number << 16) for number in range(1, 6)]
    for number, session in enumerate(own):
        execute(sessions, session, request(session, 1), position=(10 + number) << 16, result=bytes(1000))
        sessions.flush(state.records)
    loaded = table(tenant_reply_bytes_max=5_000)
    loaded.load(state.records)
    assert not own[0].outcomes
    assert [loaded.find(request(session, 1)) for session in own] == own


def test_a_loaded_table_counts_its_cached_results() -> None:
    sessions, state = table(), ReplicatedState(KeyValue())
    session = opened(sessions)
    execute(sessions, session, request(session, 1), position=2 << 16, result=bytes(1000))
    sessions.flush(state.records)
    loaded = table()
    loaded.load(state.records)
    assert loaded.outcome_bytes == sessions.outcome_bytes > 1000


def test_closed_sessions_are_part_of_the_state() -> None:
    sessions, state = table(sessions_per_client_max=2), ReplicatedState(KeyValue())
    for nonce in (1, 2, 3):
        opened(sessions, nonce=nonce, position=nonce << 16)
    sessions.flush(state.records)
    restored = table(sessions_per_client_max=2)
    restored.load(state.records)
    assert restored.open(register(1), CERTIFIED, position=9 << 16, time_ns=0) is None


def test_a_closed_session_stays_closed_after_a_newer_session_is_revoked() -> None:
    sessions = table(sessions_per_client_max=3)
    first, *_ = [opened(sessions, nonce=nonce, position=nonce << 16) for nonce in (1, 2, 3, 4)]
    assert sessions.judge(request(first, 1)) is Disposition.UNKNOWN_SESSION
    newest = sessions.registered(register(4))
    assert newest is not None
    newest.certified = CERTIFIED._replace(serial=7)
    sessions.evict_all(lambda _, certified: certified.serial == 7)
    assert sessions.open(register(1), CERTIFIED, position=9 << 16, time_ns=0) is None


# --- the same through a whole replica


def test_replayed_registrations_do_not_evict_the_session_in_use() -> None:
    """A Byzantine replica keeps signed registrations; those of closed sessions must not open new ones."""
    stage = Stage(n=4, me=1, checkpoint_interval=64, sessions_per_client_max=2)
    registrations = [requests.register(nonce) for nonce in range(1, 5)]
    opened = [requests.outcomes(stage.order(seq, each)) for seq, each in enumerate(registrations, start=1)]
    for seq, replayed in enumerate(registrations[:2], start=5):
        stage.order(seq, replayed)
    session = int.from_bytes(opened[-1][0].results[0], "big")
    (outcome,) = requests.outcomes(stage.order(7, requests.operation(1, session=session)))
    assert outcome.status is ReplyStatus.EXECUTED


def test_retrying_the_registration_of_a_closed_session_returns_result_discarded() -> None:
    """A client that missed the reply retries. A refusal is final, but ``RESULT_DISCARDED`` makes it start over."""
    stage = Stage(n=4, me=1, checkpoint_interval=64, sessions_per_client_max=1)
    first, second = requests.register(1), requests.register(2)
    found = [requests.outcomes(stage.order(seq, each)) for seq, each in enumerate((first, second), start=1)]
    found.append(requests.outcomes(stage.step(ClientRequest(first, TENANT))))
    executed, discarded = ReplyStatus.EXECUTED, ReplyStatus.RESULT_DISCARDED
    assert [outcome.status for (outcome,) in found] == [executed, executed, discarded]


def test_a_registration_an_hour_ahead_is_refused_with_a_clock_error() -> None:
    stage = Stage(n=4, me=1)
    ahead = stage.now.wall_ns + 3_600 * SECOND
    stage.step(ClientRequest(requests.register(ahead), TENANT))
    (outcome,) = requests.outcomes(stage.order(1, requests.register(ahead)))
    assert outcome.status is ReplyStatus.REFUSED
    assert b"clock is wrong" in outcome.results[0]


def test_loading_the_session_table_drops_sessions_missing_from_the_state() -> None:
    sessions = table()
    closed_meanwhile = opened(sessions)
    sessions.load(ReplicatedState(KeyValue()).records)
    assert sessions.judge(request(closed_meanwhile, 1)) is Disposition.UNKNOWN_SESSION


@pytest.mark.parametrize("ending", ["eviction", "revocation"])
def test_a_closed_session_stays_closed_after_the_table_is_reloaded(ending: str) -> None:
    records = ReplicatedState(KeyValue()).records
    sessions = table(sessions_max=1)
    ended = opened(sessions)
    sessions.flush(records)
    if ending == "eviction":
        opened(sessions, nonce=2, position=2 << 16)
    else:
        sessions.evict_all(lambda *_: True)
    sessions.flush(records)
    restarted = table(sessions_max=1)
    restarted.load(records)
    assert restarted.judge(request(ended, 1)) is Disposition.UNKNOWN_SESSION
