"""A revoked client learns of its revocation, but never trusts a single replica's report."""

from bft.client._errors import NotAuthorised
from bft.client.protocol.bundler import PendingCall
from bft.protocol.messages import Refusal, RequestKind
from bft.protocol.rejections import Rejection
from tests.unit.client.world import ScriptedClient, Waiter


def close_revoked(world: ScriptedClient, *replicas: int) -> None:
    for replica in replicas:
        world.dispatcher.on_refusal(replica, Refusal(0, 0, Rejection.REVOKED), world.now)


def test_revocation_errors_report_which_calls_may_have_executed():
    world = ScriptedClient.registered(bundles_max=1)
    (sent,) = world.submit(b"a")
    (waiting,) = world.submit(b"b")
    close_revoked(world, 0, 2)
    (late,) = world.submit(b"c")
    errors = [waiter.error for waiter in (sent, waiting, late)]
    assert [isinstance(error, NotAuthorised) and error.ambiguous for error in errors] == [True, False, False]
    assert all("revoked" in str(error) for error in errors)


def test_one_faulty_replica_cannot_convince_a_client_that_it_is_revoked():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a")
    close_revoked(world, 3, 3, 3)
    (request,) = world.take()
    world.answer(request, replicas=(0, 1))
    assert waiter.answer.value == b"result of a"


def test_a_revocation_list_is_sent_in_its_own_request():
    world = ScriptedClient.registered()
    kinds = (RequestKind.APPLICATION, RequestKind.REVOKE, RequestKind.APPLICATION)
    for operation, kind in zip((b"a", b"list", b"b"), kinds, strict=True):
        world.dispatcher.submit(PendingCall(operation, world.now + 10, Waiter(), kind))
    world.dispatcher.flush(world.now)
    sent = [(request.message.kind, request.message.operations) for request in world.take()]
    assert sent == [(kinds[0], (b"a", b"b")), (kinds[1], (b"list",))]
