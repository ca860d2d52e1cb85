"""How often a replica repeats a VIEW-CHANGE or NEW-VIEW, and relays waiting requests to the primary."""

from itertools import pairwise
from typing import Any

import pytest

from bft.core.events import ClientRequest
from bft.core.retransmission import ViewChangeBackoff
from bft.protocol.messages import Batch, Request, Status
from bft.protocol.parameters import MS, SECOND
from tests.paper.stage import Stage, sent
from tests.unit.core.parts import new_context, set_time
from tests.unit.core.requests import operation, register

PEER = 2


class Replica0:
    """Has a message that a peer seems to lack."""

    def __init__(self) -> None:
        self._context = new_context()
        self.reminders = ViewChangeBackoff(self._context)

    def sends(self, what: object, *, now_ns: int) -> bool:
        set_time(self._context, now_ns)
        return self.reminders.is_due(PEER, what)

    def hear(self, status: Status, *, now_ns: int) -> None:
        set_time(self._context, now_ns)
        self.reminders.on_status(PEER, status)

    def sent_ms(self, what: object, seconds: int, *, status: Status | None = None) -> list[int]:
        """When the replica sends the message, asked every 100 ms; with a STATUS of the peer each time."""
        times = []
        for now_ms in range(0, seconds * 1000, 100):
            if status is not None:
                self.hear(status, now_ns=now_ms * MS)
            if self.sends(what, now_ns=now_ms * MS):
                times.append(now_ms)
        return times


@pytest.fixture
def replica() -> Replica0:
    return Replica0()


def at(view: int, *, active: bool = True) -> Status:
    return Status(view, active, 0, 0, 1, ())


def test_an_unchanged_message_is_repeated_ever_more_rarely(replica: Replica0) -> None:
    """Otherwise a replica alone in a view change sends 42 KB to each peer five times a second."""
    times = replica.sent_ms("view-change", 60, status=at(3))
    assert times[:6] == [0, 200, 600, 1400, 3000, 6200]
    assert all(later - earlier == 3200 for earlier, later in pairwise(times[5:]))


def test_a_new_message_is_sent_at_once(replica: Replica0) -> None:
    replica.sent_ms("view-change", 60)
    assert replica.sends("another", now_ns=60 * SECOND)


def test_a_peer_that_restarted_gets_the_message_at_once(replica: Replica0) -> None:
    replica.sent_ms("view-change", 10, status=at(3))
    assert not replica.sends("view-change", now_ns=10 * SECOND)
    replica.reminders.forget(PEER)
    assert replica.sends("view-change", now_ns=10 * SECOND)


@pytest.mark.parametrize(
    ("status", "after_ms", "is_due"),
    [(at(3), 100, False), (at(3), 2500, True), (at(3, active=False), 100, True), (at(4), 100, True)],
    ids=["nothing new", "heard again after a silence", "left its view", "in another view"],
)
def test_a_peer_that_moved_or_was_silent_gets_the_message_at_once(
    replica: Replica0, status: Status, after_ms: int, is_due: bool
) -> None:
    replica.sent_ms("view-change", 10, status=at(3))
    now_ns = 10 * SECOND - 100 * MS + after_ms * MS
    replica.reminders._last[PEER].next_ns = now_ns + 1  # not due yet
    replica.hear(status, now_ns=now_ns)
    assert replica.sends("view-change", now_ns=now_ns) is is_due


# --- requests that wait for the primary


@pytest.fixture
def backup() -> Stage:
    """Replica 1, a backup, with the client's session open."""
    stage = Stage(n=4, me=1, checkpoint_interval=64)
    stage.order(1, register())
    return stage


def test_a_request_that_came_during_a_view_change_reaches_the_new_primary_under_load(backup: Stage) -> None:
    """Otherwise a client that sends to the backups alone could make the backups suspect every new primary."""
    registered = Batch(backup.now.wall_ns, (register(),))
    prepared = (backup.prepared(view=0, seq=1, digest=registered.digest),)
    changes = [backup.view_change(r, view=2, prepared=prepared) for r in (0, 2, 3)]
    for change in changes[:2]:
        backup.receive(change.message.replica, change)
    request = operation(1)
    backup.step(ClientRequest(request))
    happened = backup.receive(2, backup.new_view(2, changes))
    for seq in range(2, 20):  # other clients' requests keep being executed
        happened += backup.order(seq, operation(100 + seq), view=2)
        happened += backup.wait(100 * MS)
    assert request.message in sent(happened, Request)


def test_a_relayed_request_that_was_lost_is_relayed_again_under_load(backup: Stage) -> None:
    """The network may drop the request, or the primary be overloaded for a moment: no reason to suspect the primary."""
    request = operation(1)
    backup.step(ClientRequest(request))
    happened: list[Any] = []
    for seq in range(2, 19):
        happened += backup.order(seq, operation(100 + seq))
        happened += backup.wait(100 * MS)
    assert request.message in sent(happened, Request)


def test_a_backlog_is_relayed_again_only_when_the_primary_may_have_capacity_for_it(backup: Stage) -> None:
    """Otherwise a flooded primary on a slow network receives almost nothing but the same requests."""
    requests = [operation(number) for number in range(1, 81)]
    for request in requests:
        backup.step(ClientRequest(request))
    oldest = [request.message for request in requests[:64]]
    first = sent(backup.wait(400 * MS), Request)
    assert first == oldest
    assert sent(backup.wait(600 * MS), Request) == []  # nothing moves, and half a timeout is a second
    assert sent(backup.wait(300 * MS), Request) == oldest  # the primary may have lost the requests
    backup.order(2, requests[0])
    assert sent(backup.wait(600 * MS), Request) == [request.message for request in requests[1:65]]


def test_a_few_waiting_requests_are_relayed_with_every_status(backup: Stage) -> None:
    """A restart or the network may have lost the requests, and then the primary would be suspected in vain."""
    backup.step(ClientRequest(operation(1)))
    assert sent(backup.wait(1900 * MS), Request).count(operation(1).message) >= 8
