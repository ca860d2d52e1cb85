"""A client closes its session with one last request, and waits for it only if the cluster is answering."""

import pytest

from bft.client._errors import closed_error
from bft.client.protocol.dispatcher import CLOSING_S
from bft.consensus.ports import Disposition
from bft.errors import SessionLost
from bft.execution.sessions import Session
from bft.governance.ports import CertifiedClient
from bft.protocol.messages import ReplyStatus
from bft_crypto.cutoffs import UNKNOWN
from tests.unit.client.world import KEY, NAME, SESSION, ScriptedClient


def close(world: ScriptedClient) -> float:
    return world.dispatcher.close_session(closed_error, world.now)


def test_closing_fails_the_calls_and_takes_a_new_number_even_if_the_window_is_full():
    world = ScriptedClient.registered(session_window=1)
    (waiter,) = world.submit(b"a")
    assert len(world.take()) == 1
    assert close(world) == CLOSING_S
    (closing,) = world.take()
    assert waiter.ambiguous
    assert closing.message.is_closing
    assert closing.message.number >= 2


@pytest.mark.parametrize("status", [ReplyStatus.EXECUTED, ReplyStatus.RESULT_DISCARDED, ReplyStatus.UNKNOWN_SESSION])
def test_the_outcome_ends_the_closing_and_opens_no_other_session(status):
    world = ScriptedClient.registered()
    close(world)
    assert world.dispatcher.in_flight == 1
    world.answer(world.take()[0], replicas=range(world.weak), status=status)
    assert world.dispatcher.in_flight == 0
    world.pass_time(100)
    assert world.take() == []


def test_a_clone_is_not_told_that_its_write_has_executed_after_the_original_has_closed():
    original = ScriptedClient.registered()
    close(original)
    (closing,) = original.take()
    session = Session(SESSION, KEY.public.raw, CertifiedClient(NAME, b"", 1, False, UNKNOWN), nonce=1)
    session.mark(closing.message.number, closing.message.acked)

    clone = ScriptedClient.registered()
    (write,) = clone.submit(b"write")
    while not write.done():
        (request,) = clone.take()
        is_fresh = session.judge(request.message, 128) is Disposition.FRESH
        clone.answer(
            request, replicas=(0, 1), status=ReplyStatus.EXECUTED if is_fresh else ReplyStatus.RESULT_DISCARDED
        )
    assert isinstance(write.error, SessionLost)


def test_a_client_does_not_wait_for_a_cluster_that_has_stopped_answering():
    world = ScriptedClient.registered()
    world.submit(b"a")
    world.pass_time(CLOSING_S)
    assert close(world) == 0


def test_a_client_without_a_session_sends_nothing():
    world = ScriptedClient()
    assert close(world) == 0
    assert world.take() == []


def test_a_client_that_has_failed_sends_nothing():
    world = ScriptedClient.registered()
    world.dispatcher.on_rolled_back(9, 1)
    assert close(world) == 0
    assert world.take() == []
