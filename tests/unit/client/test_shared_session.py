"""A client whose session is also used by a clone never reports the clone's outcome as its own."""

from bft.errors import RolledBack, SessionLost
from bft.protocol.messages import ReplyStatus
from bft.protocol.rejections import Rejection
from tests.unit.client.world import SESSION, ScriptedClient, signed_request


def test_the_outcome_of_another_request_with_the_same_number_ends_the_session():
    world = ScriptedClient.registered()
    (call,) = world.submit(b"mine")
    world.answer(signed_request(b"the clone's"), replicas=(0, 1))
    assert isinstance(call.error, SessionLost)
    world.register(SESSION + 1)


def test_a_faulty_replica_cannot_pretend_that_the_session_is_shared():
    world = ScriptedClient.registered()
    (call,) = world.submit(b"mine")
    world.answer(signed_request(b"invented"), replicas=(3, 3))
    world.answer(world.take()[0], replicas=(0, 1))
    assert call.answer.value == b"result of mine"


def test_a_discarded_result_stays_ambiguous_while_an_earlier_number_is_unanswered():
    world = ScriptedClient.registered()
    (call,) = world.submit(b"first")
    world.submit(b"second")
    world.answer(world.take()[0], status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    world.answer(world.take()[0], replicas=(0, 1))
    assert call.ambiguous


def test_refusing_the_session_check_does_not_make_the_client_repeat_the_write():
    world = ScriptedClient.registered()
    world.submit(b"write")
    world.answer(world.take()[0], status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    (check,) = world.take()
    world.refuse(check, replicas=(2, 3), reason=Rejection.NO_SESSION)
    world.answer(check, replicas=(0, 1))
    assert world.take() == []


def test_the_next_registration_reveals_a_rollback_that_looked_like_a_clone():
    world = ScriptedClient.registered()
    world.dispatcher.seen.on_accepted(20)
    (call,) = world.submit(b"write")
    world.answer(world.take()[0], replicas=(0, 1), seq=10)
    assert isinstance(call.error, SessionLost)
    world.answer(world.take()[0], replicas=(0, 1), seq=11)
    assert isinstance(world.dispatcher.failure, RolledBack)
