"""How often a replica resends a VIEW-CHANGE or NEW-VIEW."""

from itertools import pairwise

import pytest

from bft.consensus.recovery.retransmission import ViewChangeBackoff
from bft.protocol.messages import Status
from bft.protocol.parameters import MS, SECOND
from tests.unit.consensus.parts import new_context, set_time

PEER = 2


class Replica0:
    """A replica with a message that one of its peers appears to be missing."""

    def __init__(self) -> None:
        self._context = new_context()
        self.reminders = ViewChangeBackoff(self._context)

    def sends(self, what: str, *, now_ns: int) -> bool:
        set_time(self._context, now_ns)
        return self.reminders.is_due(PEER, what.encode(), wait_ns=0, transit_ns=0)

    def hear(self, status: Status, *, now_ns: int) -> None:
        set_time(self._context, now_ns)
        self.reminders.on_status(PEER, status)

    def sent_ms(self, what: str, seconds: int, *, status: Status | None = None) -> list[int]:
        """Poll every 100 ms, delivering `status` each time, and return the times at which the message is sent."""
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


def test_an_unchanged_message_is_resent_with_exponential_backoff(replica: Replica0) -> None:
    """Otherwise a replica that is alone in a view change would send 42 KB to each peer five times a second."""
    times = replica.sent_ms("view-change", 60, status=at(3))
    assert times[:6] == [0, 200, 600, 1400, 3000, 6200]
    assert all(later - earlier == 3200 for earlier, later in pairwise(times[5:]))


def test_a_new_message_is_sent_immediately(replica: Replica0) -> None:
    replica.sent_ms("view-change", 60)
    assert replica.sends("another", now_ns=60 * SECOND)


def test_the_resend_backoff_resets_when_a_peer_restarts(replica: Replica0) -> None:
    replica.sent_ms("view-change", 10, status=at(3))
    assert not replica.sends("view-change", now_ns=10 * SECOND)
    replica.reminders.begin_again(PEER)
    assert replica.sends("view-change", now_ns=10 * SECOND)


@pytest.mark.parametrize(
    ("status", "after_ms", "is_due"),
    [(at(3), 100, False), (at(3), 2500, True), (at(3, active=False), 100, True), (at(4), 100, True)],
    ids=["nothing new", "heard again after a silence", "left its view", "in another view"],
)
def test_the_resend_backoff_resets_when_a_peer_changes_views_or_reappears(
    replica: Replica0, status: Status, after_ms: int, is_due: bool
) -> None:
    replica.sent_ms("view-change", 10, status=at(3))
    now_ns = 10 * SECOND - 100 * MS + after_ms * MS
    replica.reminders._last[PEER].next_ns = now_ns + 1  # not due yet
    replica.hear(status, now_ns=now_ns)
    assert replica.sends("view-change", now_ns=now_ns) is is_due
