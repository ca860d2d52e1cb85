"""A session that its client has closed never displaces a live one, and every replica evicts the same session."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from bft.execution.replicated_state import ReplicatedState
from bft.execution.sessions import Session, Sessions
from bft.kv import KeyValue
from bft.protocol.messages import NO_OP, ReplyStatus, Request, RequestKind
from bft.protocol.rules.versions import NEWEST
from tests.helpers.execution.script import KEYS, Script
from tests.unit.execution.session_tables import CERTIFIED, execute, opened, register, request, table

LIMITS = {"sessions_max": 5, "sessions_per_client_max": 3}
STEPS = st.lists(
    st.tuples(st.sampled_from(["open", "open", "use", "close", "reload"]), st.integers(0, 11)), min_size=20
)


def held(sessions: Sessions, among: list[Session]) -> list[Session]:
    return [found for session in among if (found := sessions.find(request(session, 1)))]


def play(steps: list[tuple[str, int]], *, reloads: bool) -> list[int]:
    """Return the evicted sessions in order, and check that none was live while a closed one could have made room."""
    sessions = table(**LIMITS)
    state = ReplicatedState(KeyValue())
    present: list[Session] = []
    closed: set[int] = set()
    evicted = []
    for position, (step, choice) in enumerate(steps, 1):
        if step == "open":
            client = bytes([choice % 3]) * 32
            own = {session.id for session in present if session.client == client}
            before = {session.id for session in present}
            candidates = own if len(own) == LIMITS["sessions_per_client_max"] else before
            present = held(sessions, [*present, opened(sessions, nonce=position, client=client, position=position)])
            for victim in before - {session.id for session in present}:
                assert victim in closed or not closed & candidates
                evicted.append(victim)
        elif step == "reload" and reloads:
            sessions.flush(state.records)
            sessions.load(state.records)
            present = held(sessions, present)
        elif step == "use" and present:
            session = present[choice % len(present)]
            execute(sessions, session, request(session, session.contiguous + 1), position=position)
            closed.discard(session.id)
        elif step == "close" and present:
            session = present[choice % len(present)]
            sessions.close(session)
            closed.add(session.id)
    return evicted


@given(STEPS)
def test_closed_sessions_are_evicted_first_and_in_the_same_order_after_a_reload(steps) -> None:
    assert play(steps, reloads=False) == play(steps, reloads=True)


def test_a_delayed_registration_is_accepted_until_the_key_has_evicted_its_limit_of_later_sessions() -> None:
    sessions = table()
    opened(sessions, nonce=1, position=1)
    for nonce in range(3, 3 + 63 + 63):
        sessions.close(opened(sessions, nonce=nonce, position=nonce))
    assert sessions.open(register(2), CERTIFIED, position=1000, time_ns=0) is not None


class Jobs:
    """A running program and a job share a key that can have two sessions."""

    def __init__(self, version: int = NEWEST) -> None:
        self.script = Script(KeyValue(), version)
        self.program = self.open()
        self.registration = self.script.register("ada")
        self.status_of(self.registration)
        self.closing = no_op(self.script.sessions["ada"], 2, acked=2)

    def open(self) -> int:
        self.status_of(self.script.register("ada"))
        return self.script.sessions["ada"]

    def status_of(self, message: Request) -> ReplyStatus:
        self.script.batch("", message)
        return self.script.outcomes[0].status

    def program_survives_another_job(self) -> bool:
        self.open()
        return self.status_of(no_op(self.program, 1)) is ReplyStatus.EXECUTED


def no_op(session: int, number: int, *, acked: int = 0) -> Request:
    return Request(KEYS["ada"].public.raw, session, number, acked, *NO_OP)


@pytest.mark.parametrize(("version", "survives"), [(4, False), (5, True)])
def test_a_closed_session_is_evicted_first_from_version_5_on(version: int, *, survives: bool) -> None:
    jobs = Jobs(version)
    assert jobs.status_of(jobs.closing) is ReplyStatus.EXECUTED
    assert jobs.program_survives_another_job() is survives


@pytest.mark.parametrize("change", [{"acked": 1}, {"kind": RequestKind.OFFSET}], ids=str)
def test_only_a_no_op_that_acknowledges_itself_closes_a_session(change) -> None:
    jobs = Jobs()
    jobs.status_of(replace(jobs.closing, **change))
    assert not jobs.program_survives_another_job()


def test_a_client_cannot_close_the_session_of_another_key() -> None:
    jobs = Jobs()
    assert jobs.status_of(replace(jobs.closing, client=KEYS["eve"].public.raw)) is ReplyStatus.UNKNOWN_SESSION
    assert not jobs.program_survives_another_job()


def test_no_earlier_request_executes_in_a_closed_session_or_makes_it_live() -> None:
    jobs = Jobs()
    jobs.status_of(jobs.closing)
    for late in (no_op(jobs.closing.session, 1), jobs.closing, jobs.registration):
        assert jobs.status_of(late) is ReplyStatus.RESULT_DISCARDED
    assert jobs.program_survives_another_job()


def test_a_replayed_close_does_not_close_a_session_that_was_used_again() -> None:
    jobs = Jobs()
    for message in (jobs.closing, no_op(jobs.closing.session, 3), jobs.closing):
        jobs.status_of(message)
    assert not jobs.program_survives_another_job()


def test_closing_frees_the_cached_results() -> None:
    jobs = Jobs()
    jobs.status_of(jobs.closing)
    jobs.status_of(no_op(jobs.program, 2**64 - 1, acked=2**64 - 1))
    assert jobs.script.execution.cached_result_bytes == 0


@pytest.mark.parametrize(("version", "pads"), [(4, True), (5, False)])
def test_closing_makes_an_idle_cluster_pad_the_journal_only_while_0_4_may_be_the_primary(version, pads) -> None:
    jobs = Jobs(version)
    jobs.status_of(jobs.closing)
    assert (jobs.script.execution.journal_due_ns is not None) is pads
