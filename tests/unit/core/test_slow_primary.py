"""How a backup detects a primary that delays requests, but not for long enough to cause a timeout."""

import pytest

from bft.core.context import CurrentView
from bft.core.events import Received
from bft.core.liveness.pending_requests import PendingRequests
from bft.core.liveness.slow_primary import SlowPrimaryDetector
from bft.core.recovery.state_transfer import StateReplacement
from bft.protocol.messages import Authenticated, Batch, FetchBatches, Request
from bft.protocol.parameters import MS, SECOND
from tests.paper.stage import Stage
from tests.unit.core.parts import new_context, set_time
from tests.unit.core.requests import operation


class Backup:
    """Drives a detector: the primary proposes each request `gap_ms` after its relay, and then the batch commits."""

    def __init__(self, batch_requests_max: int = 256) -> None:
        self._context = context = new_context(1, request_timeout_ns=SECOND, batch_requests_max=batch_requests_max)
        stage = Stage(n=4, me=1)
        stage.commit_batch(1)  # opens the session
        self.pending = PendingRequests(context, CurrentView(0), stage.executor, StateReplacement(context.parameters))
        self.detector = SlowPrimaryDetector(context, self.pending)
        self._seq = 0
        self._number = 0
        self.wait(100_000)  # the replica has run for a while

    @property
    def now_ns(self) -> int:
        return self._context.now_ns

    def wait(self, milliseconds: int) -> None:
        set_time(self._context, self.now_ns + milliseconds * MS)

    def relay(self, *, shown: bool = True, size: int = 1) -> Authenticated[Request]:
        """Add a request from a new tenant. If `shown` is false, it stays queued as in a flood and is not relayed."""
        self._number += 1
        request = operation(self._number, bytes(size))
        self.pending.pool.add(request, f"tenant {self._number}", self.now_ns)
        if shown:
            self.pending.timers.advance(SECOND, refusal=lambda _: None, proposed=tuple)
            assert request.message.id in self.pending.timers.running
        return request

    def propose(self, *requests: Authenticated[Request], seq: int | None = None) -> int:
        if seq is None:
            self._seq += 1
            seq = self._seq
        self.detector.on_message(Received(0, FetchBatches(0)))  # only the time of arrival matters
        self.detector.on_proposal(seq, Batch(0, requests))
        return seq

    def execute(self, seq: int, *requests: Authenticated[Request]) -> None:
        for request in requests:
            self.pending.pool.remove(request.message.id)
            self.pending.timers.stop([request.message.id])
        self.detector.on_executed(seq)

    def round(self, *, gap_ms: int, commit_ms: int, shown: bool = True, size: int = 1) -> None:
        request = self.relay(shown=shown, size=size)
        self.wait(gap_ms)
        seq = self.propose(request)
        self.wait(commit_ms)
        self.execute(seq, request)

    def rounds(self, count: int, *, gap_ms: int, commit_ms: int) -> None:
        for _ in range(count):
            self.round(gap_ms=gap_ms, commit_ms=commit_ms)


@pytest.fixture
def backup() -> Backup:
    backup = Backup()
    backup.rounds(16, gap_ms=2, commit_ms=4)
    return backup


def test_a_primary_that_delays_just_under_the_timeout_is_detected_as_slow(backup: Backup) -> None:
    backup.rounds(8, gap_ms=900, commit_ms=4)
    assert backup.detector.is_slow


def test_a_primary_that_was_late_a_few_times_is_not_slow(backup: Backup) -> None:
    backup.rounds(7, gap_ms=900, commit_ms=4)
    assert not backup.detector.is_slow


@pytest.mark.parametrize(("waiting", "is_slow"), [(2, True), (3, False)])
def test_a_primary_is_not_blamed_while_pending_relays_exceed_one_batch(waiting: int, is_slow: bool) -> None:
    backup = Backup(batch_requests_max=2)
    backup.rounds(16, gap_ms=2, commit_ms=4)
    for _ in range(8):
        requests = [backup.relay() for _ in range(waiting)]
        backup.wait(900)
        backup.execute(backup.propose(*requests[:2]), *requests)
    assert backup.detector.is_slow == is_slow


def test_a_slow_network_is_not_blamed_on_the_primary() -> None:
    backup = Backup()
    backup.rounds(64, gap_ms=600, commit_ms=620)
    assert not backup.detector.is_slow


def test_one_late_proposal_in_three_is_tolerated(backup: Backup) -> None:
    for _ in range(100):
        backup.rounds(1, gap_ms=900, commit_ms=4)
        backup.rounds(2, gap_ms=2, commit_ms=4)
    assert not backup.detector.is_slow


def test_a_delay_below_a_quarter_of_the_timeout_is_tolerated(backup: Backup) -> None:
    backup.rounds(100, gap_ms=240, commit_ms=1)
    assert not backup.detector.is_slow


def test_the_primary_is_not_blamed_for_requests_that_were_never_relayed(backup: Backup) -> None:
    """During a flood most requests stay queued at the backup. Counting them would let a client depose the primary."""
    for _ in range(100):
        backup.round(gap_ms=900, commit_ms=4, shown=False)
    assert not backup.detector.is_slow


def test_a_primary_that_delays_only_some_clients_is_detected_as_slow(backup: Backup) -> None:
    """A batch that omits an overdue request does not count as prompt, however recent its own requests are."""
    victims = [backup.relay()]
    for _ in range(300):
        if backup.now_ns % (100 * MS) < 10 * MS:
            victims.append(backup.relay())
        backup.round(gap_ms=5, commit_ms=5)
        if len(victims) > 6:
            victim = victims.pop(0)
            backup.execute(backup.propose(victim), victim)
    assert backup.detector.is_slow


def test_a_single_delayed_request_does_not_mark_the_primary_as_slow(backup: Backup) -> None:
    """The request may have been lost in transit, or the primary may have a valid reason to reject it."""
    backup.relay()
    for _ in range(100):
        backup.round(gap_ms=30, commit_ms=4)
    assert not backup.detector.is_slow


def test_full_batches_do_not_excuse_a_primary_that_lets_relayed_requests_wait() -> None:
    """A faulty primary can pad every batch."""
    backup = Backup(batch_requests_max=2)
    backup.rounds(16, gap_ms=2, commit_ms=4)
    for number in range(8):
        request = backup.relay()
        backup.wait(900)
        backup.execute(backup.propose(request, operation(1000 + number, bytes(600_000))), request)
    assert backup.detector.is_slow


def test_the_primary_is_not_blamed_for_delaying_large_requests(backup: Backup) -> None:
    """A correct primary proposes small requests first, and a large request is relayed only after a while."""
    for _ in range(20):
        backup.round(gap_ms=900, commit_ms=4, size=100_000)
    assert not backup.detector.is_slow


def test_the_primary_is_not_blamed_while_earlier_proposals_are_missing(backup: Backup) -> None:
    waiting = [backup.relay() for _ in range(20)]
    backup.wait(900)
    for seq in range(100, 120):
        backup.propose(backup.relay(), seq=seq)
    assert waiting
    assert not backup.detector.is_slow


def test_out_of_order_proposals_do_not_raise_the_tolerated_delay(backup: Backup) -> None:
    """Otherwise a primary could propose out of order to make its own delay look like the normal commit time."""
    before = backup.detector.tolerated_ns
    for seq in range(18, 100, 2):
        backup.propose(seq=seq)
        backup.wait(900)
        backup.propose(seq=seq - 1)
        backup.wait(4)
        backup.execute(seq - 1)
        backup.execute(seq)
    assert backup.detector.tolerated_ns == before


def test_a_lost_proposal_does_not_make_a_busy_primary_look_slow(backup: Backup) -> None:
    """Otherwise occasional late proposals would add up, and this one backup would turn against a correct primary."""
    in_flight = []

    def propose(gap_ms: int, *, lost: bool = False) -> None:
        request = backup.relay()
        backup.wait(gap_ms)
        if lost:
            backup._seq += 1
        in_flight.append((backup._seq if lost else backup.propose(request), request))
        if len(in_flight) > 2:
            backup.execute(*in_flight.pop(0))

    propose(2)
    propose(2, lost=True)
    for _ in range(20):
        propose(900)
        for _ in range(20):
            propose(2)
    assert not backup.detector.is_slow


def test_proposals_skipped_by_a_state_transfer_are_forgotten(backup: Backup) -> None:
    """Otherwise the entries would pile up on a slow replica for as long as the view lasts."""
    for _ in range(100):
        backup.propose()
    backup.execute(backup.propose())
    assert len(backup.detector._accepted_ns) == 0


def test_slow_primary_detection_starts_only_after_enough_commits_are_measured() -> None:
    backup = Backup()
    backup.rounds(7, gap_ms=900, commit_ms=4)
    assert backup.detector.tolerated_ns is None
    assert not backup.detector.is_slow


def test_the_tolerated_delay_doubles_after_slow_views_and_halves_after_prompt_proposals(backup: Backup) -> None:
    demanded = backup.detector.tolerated_ns
    assert demanded is not None
    backup.detector.leave_view(as_slow=True)
    assert backup.detector.tolerated_ns == 2 * demanded
    for _ in range(100):
        backup.detector.leave_view(as_slow=True)
    assert backup.detector.tolerated_ns == demanded << 6
    backup.rounds(300, gap_ms=2, commit_ms=4)
    assert backup.detector.tolerated_ns == demanded << 5


def test_other_view_changes_leave_the_tolerated_delay_unchanged(backup: Backup) -> None:
    demanded = backup.detector.tolerated_ns
    backup.rounds(7, gap_ms=900, commit_ms=4)
    backup.detector.leave_view(as_slow=False)
    assert backup.detector.tolerated_ns == demanded
    backup.rounds(7, gap_ms=900, commit_ms=4)
    assert not backup.detector.is_slow
