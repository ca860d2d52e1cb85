"""The agreed clock follows the time that passes on correct replicas, regardless of primaries and wall clocks.

A *reading* is the value of the agreed clock in a batch or a STATUS. See "Time" in docs/consensus.md.
"""

import pytest

from bft.consensus.events import ClientRequest, Instant, Received
from bft.consensus.recovery.rejoin_help import AmnesiacHelper
from bft.protocol.messages import Batch, Batches, Bodies, CertifiedBatch, Complaint, Prepare, Proposal, Status
from bft.protocol.parameters import MS, SECOND
from bft.protocol.rejections import Rejection
from bft.service import CLOCK_ERROR_NS, Context, ReadStore, StateMachine
from tests.helpers.consensus.stage import TENANT, Stage, executed, rejections, sent
from tests.unit.consensus.cluster import CoreCluster

HOUR = 3600 * SECOND
AHEAD_NS = 100 * MS  # a backup votes immediately for a reading that is at most this far ahead


class Backup(Stage):
    """Replica 1 of 4. The test acts as the primary, replica 0."""

    def __init__(self, checkpoint_interval: int = 4) -> None:
        super().__init__(n=4, me=1, checkpoint_interval=checkpoint_interval)
        self.seq = 0
        self.reading_ns = self.now.wall_ns

    def pass_time(self, nanoseconds: int) -> None:
        """Advance the time on this backup and on a correct primary."""
        self.wait(nanoseconds)
        self.reading_ns += nanoseconds

    def accepts(self, reading_ns: int) -> bool:
        """Return whether the backup would vote for a batch with the given reading."""
        self.replica._context.begin(self.now)
        return self.replica._clock.is_safe(reading_ns, self.seq + 1)

    def propose(self, reading_ns: int, *, ahead: int = 1) -> bool:
        """Propose a batch `ahead` sequence numbers past the last executed one, and return whether it is accepted."""
        seq = self.seq + ahead
        batch = Batch(self.now.wall_ns, (self.request(seq),), (), reading_ns)
        return not rejections(self.receive(0, self.proposal(seq=seq, batch=batch)))

    def votes_for(self, reading_ns: int, *, ahead: int) -> bool:
        """Like `propose`, but return whether the backup sends its PREPARE within a second."""
        self.propose(reading_ns, ahead=ahead)
        self.wait(SECOND)
        return self.seq + ahead in {vote.seq for vote in sent(self.effects, Prepare)}

    def complains_of(self, reading_ns: int) -> bool:
        """Execute a batch with this reading, and return whether the backup has complained."""
        self.execute(reading_ns)
        return bool(sent(self.effects, Complaint))

    def catch_up(self, *, ahead_ns: int) -> None:
        """Make the backup fetch a committed batch whose reading is ahead of its own clock."""
        self.seq += 1
        for replica in (0, 2, 3):
            self.status(replica, ahead_ns=-HOUR)
        self.pass_time(2 * SECOND)
        batch = Batch(self.now.wall_ns, (self.request(self.seq),), (), self.replica._clock.read_ns() + ahead_ns)
        commits = tuple(self.commit(replica, seq=self.seq, digest=batch.digest) for replica in (0, 2, 3))
        happened = [e for r in (0, 2, 3) for e in self.receive(r, Batches((CertifiedBatch(batch, commits),)))]
        assert executed(happened) == [self.seq]

    def execute(self, reading_ns: int) -> None:
        """Commit and execute a batch with this reading."""
        seq = self.seq + 1
        batch = Batch(self.now.wall_ns, (self.request(seq),), (), reading_ns)
        assert not rejections(self.receive(0, self.proposal(seq=seq, batch=batch)))
        for replica in (2, 3):
            self.receive(replica, self.prepare(replica, seq=seq, digest=batch.digest))
        happened = [e for r in (0, 2, 3) for e in self.receive(r, self.commit(r, seq=seq, digest=batch.digest))]
        assert executed(happened) == [seq]
        self.seq = seq

    def step_wall_clock(self, nanoseconds: int) -> None:
        self.now = Instant(self.now.monotonic_ns, self.now.wall_ns + nanoseconds)

    @property
    def agreed_ns(self) -> int:
        return self.replica._executor.time_ns

    def status(self, replica: int, *, ahead_ns: int) -> None:
        """Deliver a clock reading from a peer that has executed the same batches."""
        self.receive(
            replica,
            Status(
                view=0,
                active=True,
                last_executed=self.seq,
                stable=0,
                oldest_batch=1,
                accused=(),
                clock_ns=self.reading_ns + ahead_ns,
            ),
        )


@pytest.fixture
def backup() -> Backup:
    backup = Backup()
    backup.execute(backup.reading_ns)
    return backup


def test_a_primary_cannot_advance_the_clock_faster_than_time_passes(backup: Backup) -> None:
    """Readings that were 9, 18 and 27 seconds ahead used to end a 20-second lease after 2.2 seconds."""
    backup.pass_time(2 * SECOND)
    assert backup.accepts(backup.reading_ns)
    batch = Batch(backup.now.wall_ns, (backup.request(2),), (), backup.reading_ns + 9 * SECOND)
    assert rejections(backup.receive(0, backup.proposal(seq=2, batch=batch))) == [Rejection.AHEAD]


def test_a_proposal_slightly_ahead_of_the_clock_is_held_rather_than_rejected(backup: Backup) -> None:
    batch = Batch(backup.now.wall_ns, (backup.request(2),), (), backup.reading_ns + 2 * SECOND)
    assert backup.receive(0, backup.proposal(seq=2, batch=batch)) == []
    assert {vote.seq for vote in sent(backup.wait(2 * SECOND), Prepare)} == {2}


def test_small_clock_advances_cannot_add_up_beyond_the_allowed_error(backup: Backup) -> None:
    begun_ns = backup.agreed_ns
    for _ in range(50):
        if backup.accepts(backup.agreed_ns + AHEAD_NS // 2):
            backup.execute(backup.agreed_ns + AHEAD_NS // 2)
    assert 0 < backup.agreed_ns - begun_ns <= CLOCK_ERROR_NS


def test_after_a_late_reading_the_clock_may_jump_only_by_the_allowed_error(backup: Backup) -> None:
    backup.pass_time(5 * SECOND)
    begun_ns = backup.reading_ns - 3 * SECOND
    backup.execute(begun_ns)
    assert backup.accepts(begun_ns + CLOCK_ERROR_NS)
    assert not backup.accepts(begun_ns + CLOCK_ERROR_NS + 1)


def test_a_backup_votes_for_an_early_proposal_once_its_clock_catches_up(backup: Backup) -> None:
    assert backup.propose(backup.reading_ns + AHEAD_NS + 30 * MS)
    assert sent(backup.wait(30 * MS - 1), Prepare) == []
    assert [vote.seq for vote in sent(backup.wait(1), Prepare)] == [2]


def test_a_backup_that_executes_late_delays_its_vote_for_the_next_batch(backup: Backup) -> None:
    """The COMMITs for batch 2 take a second to arrive, and batch 3 overtakes them."""
    slow = backup.batch(2)
    backup.receive(0, backup.proposal(seq=2, batch=slow))
    backup.pass_time(SECOND)
    assert backup.propose(backup.reading_ns, ahead=2)
    assert 3 not in {vote.seq for vote in sent(backup.wait(SECOND // 2), Prepare)}
    for replica in (0, 2, 3):
        backup.receive(replica, backup.commit(replica, seq=2, digest=slow.digest))
    assert sent(backup.wait(SECOND - CLOCK_ERROR_NS - 1), Prepare) == []
    assert {vote.seq for vote in sent(backup.wait(backup.parameters.status_interval_ns), Prepare)} == {3}


def test_batches_of_300_ms_do_not_slow_the_clock(backup: Backup) -> None:
    for _ in range(5):
        proposed_ns = backup.reading_ns
        backup.pass_time(300 * MS)
        backup.execute(proposed_ns)
    assert backup.accepts(backup.reading_ns + AHEAD_NS)


def test_a_clock_that_is_held_back_cannot_jump_forward_afterwards(backup: Backup) -> None:
    """Otherwise a lease that starts while the clock is behind would expire too early."""
    backup.pass_time(20 * SECOND)
    backup.execute(backup.reading_ns - 15 * SECOND)
    assert not backup.accepts(backup.reading_ns)


def test_a_batch_in_flight_cannot_hide_a_clock_jump(backup: Backup) -> None:
    """A backup used to accept both batches before executing either, so a 15-second lease expired immediately."""
    backup.pass_time(20 * SECOND)
    assert backup.votes_for(backup.reading_ns - 15 * SECOND, ahead=1)
    assert not backup.votes_for(backup.reading_ns, ahead=2)


def test_batches_arriving_out_of_order_cannot_hide_a_clock_jump(backup: Backup) -> None:
    backup.pass_time(20 * SECOND)
    assert not backup.votes_for(backup.reading_ns, ahead=2)
    backup.execute(backup.reading_ns - 15 * SECOND)
    assert 3 not in {vote.seq for vote in sent(backup.wait(SECOND), Prepare)}


def test_the_first_batches_of_a_cluster_cannot_hide_a_clock_jump() -> None:
    """Both readings are close enough to the wall clock, but together they would end a 50-second lease immediately."""
    backup = Backup()
    assert backup.votes_for(backup.reading_ns - 29 * SECOND, ahead=1)
    assert not backup.votes_for(backup.reading_ns + 29 * SECOND, ahead=2)


def test_after_a_long_idle_period_the_primary_proposes_only_one_batch_at_first() -> None:
    primary = Stage(n=4, me=0)
    primary.commit_batch(1)
    primary.wait(20 * SECOND)
    (first,) = sent(primary.step(ClientRequest(primary.request(2), TENANT)), Proposal)
    assert sent(primary.step(ClientRequest(primary.request(3), TENANT)), Proposal) == []
    assert len(sent(primary._vote(2, first.batch.digest, 0), Proposal)) == 1


def test_a_state_transfer_resets_the_locally_measured_elapsed_time(backup: Backup) -> None:
    """The skipped batches may have held the clock back, and a lease may have started in one of them."""
    backup.pass_time(20 * SECOND)
    backup.replica._context.begin(backup.now)
    backup.replica._clock.on_state()
    assert not backup.accepts(backup.agreed_ns + 1)


def test_a_replica_adopts_the_time_reported_by_peers_after_a_state_transfer(backup: Backup) -> None:
    backup.pass_time(20 * SECOND)
    for replica in (2, 3):
        backup.status(replica, ahead_ns=0)
    backup.replica._clock.on_state()
    assert backup.accepts(backup.reading_ns)


def test_a_new_primary_is_not_blamed_for_time_lost_by_its_predecessor() -> None:
    """The backup has not received the old primary's batch yet, so its own clock does not reflect the lost time."""
    backup = Stage(n=4, me=3)
    first = backup.commit_batch(1)
    stopped_ns = first.clock_ns
    backup.wait(40 * SECOND)
    stale = Batch(backup.now.wall_ns, (backup.request(2),), (), stopped_ns)
    proofs = tuple(backup.prepared(view=0, seq=seq, digest=each.digest) for seq, each in ((1, first), (2, stale)))
    backup.receive(1, backup.new_view(1, [backup.view_change(each, view=1, prepared=proofs) for each in (0, 1, 2)]))
    fresh = Batch(backup.now.wall_ns, (backup.request(3),), (), stopped_ns + MS)
    assert sent(backup.receive(1, backup.proposal(view=1, seq=3, batch=fresh)), Prepare)
    assert sent(backup.effects, Complaint) == []


def test_a_primary_ignores_peers_whose_clocks_are_an_hour_behind() -> None:
    """One peer lies, and the other runs release 0.1, whose clock can be set back by any reading.

    Every correct primary used to follow those two, and was then deposed for holding the clock back.
    """
    primary = Stage(n=4, me=0)
    begun_ns = primary.commit_batch(1).clock_ns
    primary.wait(SECOND)
    for replica in (2, 3):
        primary.receive(
            replica,
            Status(
                view=0, active=True, last_executed=1, stable=0, oldest_batch=1, accused=(), clock_ns=begun_ns - HOUR
            ),
        )
    (proposal,) = sent(primary.step(ClientRequest(primary.request(2), TENANT)), Proposal)
    assert proposal.batch.clock_ns == begun_ns + SECOND


def test_a_fetched_batch_advances_the_clock_to_its_reading_and_no_further(backup: Backup) -> None:
    """Each fetched batch used to let the primary advance the clock by an extra second."""
    for _ in range(5):
        backup.catch_up(ahead_ns=SECOND)
        assert backup.accepts(backup.agreed_ns)
        assert not backup.accepts(backup.agreed_ns + 1)


def test_a_backup_complains_about_a_stalled_clock_but_keeps_voting(backup: Backup) -> None:
    stopped_ns = backup.reading_ns
    for _ in range(3):
        backup.pass_time(10 * SECOND)
        assert not backup.complains_of(stopped_ns)
    backup.pass_time(300 * SECOND)
    assert backup.complains_of(stopped_ns)
    assert backup.replica.active


def test_a_backup_complains_when_the_clock_is_held_back_in_small_steps() -> None:
    backup = Backup(checkpoint_interval=16)
    stopped_ns, complaints = backup.reading_ns, []
    for _ in range(14):
        complaints.append(backup.complains_of(stopped_ns))
        backup.pass_time(10 * SECOND)
    assert complaints.index(True) == 10  # the first step counts in full, and each later one for a quarter


def test_a_backup_stops_complaining_once_the_clock_runs_again(backup: Backup) -> None:
    assert backup.complains_of(backup.reading_ns - 31 * SECOND)
    backup.pass_time(10 * SECOND)
    backup.complains_of(backup.reading_ns)
    assert backup.replica.complaint is None


def test_a_very_old_reading_does_not_set_the_clock_back(backup: Backup) -> None:
    """Otherwise no lease would expire for decades, even under the next primary."""
    backup.execute(1)
    backup.pass_time(5 * SECOND)
    assert backup.accepts(backup.reading_ns)


def test_after_an_idle_hour_the_next_batch_advances_the_clock_by_an_hour(backup: Backup) -> None:
    begun_ns = backup.agreed_ns
    backup.pass_time(HOUR)
    backup.execute(backup.reading_ns)
    assert backup.agreed_ns - begun_ns == HOUR


def test_a_wall_clock_jump_does_not_move_the_agreed_clock() -> None:
    """Setting all wall clocks an hour ahead for one write used to make 3-second leases last for an hour."""
    primary = Stage(n=4, me=0)
    primary.commit_batch(1)
    begun_ns = primary.replica._executor.time_ns
    primary.now = Instant(primary.now.monotonic_ns, primary.now.wall_ns + HOUR)
    primary.commit_batch(2)
    primary.now = Instant(primary.now.monotonic_ns, primary.now.wall_ns - HOUR)
    primary.wait(3 * SECOND)
    primary.commit_batch(3)
    assert primary.replica._executor.time_ns - begun_ns == 3 * SECOND


def test_a_slow_commit_makes_the_agreed_clock_lose_time(backup: Backup) -> None:
    """This is intended, because a lease renewal would have been delayed just as long."""
    sent_ns = backup.reading_ns
    backup.pass_time(5 * SECOND)
    backup.execute(sent_ns + 1)
    assert not backup.accepts(backup.reading_ns)


def test_a_lagging_replica_learns_the_time_from_f_plus_1_peers(backup: Backup) -> None:
    backup.pass_time(5 * SECOND)
    backup.execute(backup.reading_ns - 5 * SECOND)  # the batch arrives late because the connection was down
    backup.status(2, ahead_ns=0)
    assert not backup.accepts(backup.reading_ns)  # a single peer may be lying
    backup.status(3, ahead_ns=0)
    backup.execute(backup.reading_ns)


def test_f_liars_cannot_advance_the_clock_with_their_status(backup: Backup) -> None:
    backup.status(2, ahead_ns=HOUR)
    backup.status(3, ahead_ns=0)
    assert not backup.accepts(backup.reading_ns + 10 * SECOND)


def test_the_agreed_clock_does_not_advance_during_a_cluster_outage(backup: Backup) -> None:
    """Clients cannot renew their leases during an outage."""
    agreed_ns = backup.agreed_ns
    backup.now = Instant(0, backup.now.wall_ns + HOUR)  # a reboot resets the monotonic clock
    backup.restart()
    assert not backup.accepts(agreed_ns + HOUR)
    assert backup.accepts(agreed_ns)


def test_a_primary_cannot_push_the_clock_further_ahead_when_backups_restart(backup: Backup) -> None:
    """A restarted backup knows only the last reading, which may already have been ahead."""
    agreed_ns = backup.reading_ns + SECOND
    backup.pass_time(5 * SECOND)
    backup.execute(agreed_ns)
    backup.execute(agreed_ns + CLOCK_ERROR_NS)
    backup.restart()
    assert not backup.accepts(agreed_ns + CLOCK_ERROR_NS + 1)


def test_a_restarted_backup_complains_when_the_primary_discards_an_idle_hour(backup: Backup) -> None:
    """Otherwise, after a rolling upgrade, a faulty primary could extend every lease by an hour."""
    stopped_ns = backup.reading_ns
    backup.pass_time(HOUR)
    backup.restart()
    backup.status(2, ahead_ns=0)
    backup.status(3, ahead_ns=0)
    assert backup.accepts(backup.reading_ns)
    assert backup.complains_of(stopped_ns + SECOND)


def test_a_liar_cannot_make_a_restarted_replica_report_an_outdated_time(backup: Backup) -> None:
    """Reports from the liar and the restarted replica would be enough to make a correct primary propose that time."""
    backup.pass_time(HOUR)
    backup.restart()
    backup.step(ClientRequest(backup.request(2), TENANT))  # a waiting replica sends STATUS often
    backup.status(3, ahead_ns=-HOUR)
    backup.status(0, ahead_ns=0)
    assert {status.clock_ns for status in sent(backup.wait(SECOND // 4), Status)} == {0}
    backup.status(2, ahead_ns=0)
    assert {status.clock_ns >= backup.reading_ns for status in sent(backup.wait(SECOND // 4), Status)} == {True}


def test_a_restarted_primary_learns_the_elapsed_time_before_proposing() -> None:
    primary = Stage(n=4, me=0, journal_interval_ns=2 * HOUR)
    primary.commit_batch(1)
    begun_ns = primary.replica._executor.time_ns
    primary.wait(HOUR)
    primary.stop()
    primary.restart()
    late, right = (
        Status(
            view=0, active=True, last_executed=1, stable=0, oldest_batch=1, accused=(), clock_ns=begun_ns + passed_ns
        )
        for passed_ns in (0, HOUR)
    )
    primary.receive(3, late)
    primary.receive(1, right)
    assert sent(primary.step(ClientRequest(primary.request(2), TENANT)), Proposal) == []
    (proposal,) = sent(primary.receive(2, right), Proposal)
    assert proposal.batch.clock_ns >= begun_ns + HOUR


def test_a_restarted_primary_does_not_wait_forever_for_clock_reports() -> None:
    primary = Stage(n=4, me=0)
    primary.commit_batch(1)
    begun_ns = primary.replica._executor.time_ns
    primary.stop()
    primary.restart()
    primary.receive(
        3, Status(view=0, active=True, last_executed=1, stable=0, oldest_batch=1, accused=(), clock_ns=begun_ns + HOUR)
    )
    primary.step(ClientRequest(primary.request(2), TENANT))
    assert sent(primary.wait(2 * SECOND), Proposal)


@pytest.mark.parametrize(("executed", "passed_ns"), [(0, SECOND // 2), (1, 2 * SECOND)])
def test_a_new_primary_proposes_a_time_that_backups_accept_immediately(executed: int, passed_ns: int) -> None:
    """Backups that execute a batch only in the new view count time from then on.

    They used to reject the next batch twice.
    """
    primary = Stage(n=4, me=1)
    first = primary.commit_batch(1)
    proof = primary.prepared(view=0, seq=1, digest=first.digest)
    primary.wait(2 * SECOND)
    for replica in (2, 3):
        primary.receive(
            replica,
            Status(
                view=0,
                active=True,
                last_executed=executed,
                stable=0,
                oldest_batch=1,
                accused=(),
                clock_ns=primary.replica._clock.read_ns(),
            ),
        )
    for replica in (2, 3):
        primary.receive(replica, primary.view_change(replica, view=1, prepared=(proof,)))
    (proposal,) = sent(primary.step(ClientRequest(primary.request(2), TENANT)), Proposal)
    assert proposal.batch.clock_ns == first.clock_ns + passed_ns


def test_one_view_change_is_enough_to_resume_after_a_long_outage() -> None:
    """The primary used to discard the time since a batch that only some backups had executed.

    Those backups then rejected its proposals.
    """
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.pass_time(2 * SECOND)
    cluster.dead = {3}
    cluster.order(2)
    cluster.dead = {0, 3}
    cluster.order(3)
    cluster.pass_time(60 * SECOND)
    cluster.stages[3].now = cluster.stages[1].now
    cluster.dead = {0}
    cluster.pass_time(2 * SECOND)
    assert cluster.executed[1:] == [3] * 3
    assert [stage.replica.view for stage in cluster.stages[1:]] == [1] * 3


def restart(cluster: CoreCluster, replica: int) -> None:
    """Shut the replica down cleanly, so that a primary keeps its view, then restart it and reconnect it."""
    stage = cluster.stages[replica]
    before = len(stage.effects)
    cluster.dead.discard(replica)
    stage.stop()
    stage.restart(nonce=100 + replica)
    cluster._deliver([(replica, effect) for effect in stage.effects[before:]])


def test_idle_time_still_counts_after_the_primary_restarts() -> None:
    cluster = CoreCluster(4)
    cluster.order(1)
    begun_ns = cluster.stages[0].replica._executor.time_ns
    cluster.pass_time(60 * SECOND)
    restart(cluster, 0)
    cluster.order(2)
    assert cluster.executed == [2] * 4
    assert cluster.stages[0].replica._executor.time_ns - begun_ns >= 59 * SECOND


def test_a_liar_cannot_make_a_correct_primary_propose_an_outdated_time() -> None:
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.dead = {2}
    restart(cluster, 0)
    now_ns = cluster.stages[0].replica._clock.read_ns()
    cluster.tell(
        0, Received(3, Status(view=0, active=True, last_executed=1, stable=0, oldest_batch=1, accused=(), clock_ns=1))
    )
    cluster.order(2)
    assert cluster.stages[0].replica._executor.time_ns >= now_ns


def test_a_cluster_whose_hosts_boot_one_after_the_other_keeps_its_primary() -> None:
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.dead = {0, 1, 2, 3}
    for replica in range(4):
        restart(cluster, replica)
        cluster.pass_time(5 * SECOND)
    cluster.order(2)
    cluster.pass_time(SECOND)
    assert cluster.executed == [2] * 4
    assert {stage.replica.view for stage in cluster.stages} == {0}


def test_seven_replicas_make_progress_with_two_down_and_three_just_restarted() -> None:
    """The two replicas that kept running are too few to vouch for the idle minute.

    They used to reject every reading as held back.
    """
    cluster = CoreCluster(7, dead=(6,))
    cluster.order(1)
    cluster.dead = {0, 6}
    cluster.pass_time(60 * SECOND)
    cluster.dead = {0, 3, 4, 5, 6}
    for replica in (3, 4, 5):
        restart(cluster, replica)
    cluster.pass_time(2 * SECOND)
    cluster.order(2)
    cluster.pass_time(5 * SECOND)
    assert min(cluster.executed[1:6]) >= 2
    assert {stage.replica.view for stage in cluster.alive.values()} == {1}


def pause(stage: Stage, nanoseconds: int) -> None:
    """Advance the time without firing any timer."""
    stage.now = Instant(stage.now.monotonic_ns + nanoseconds, stage.now.wall_ns + nanoseconds)


def counted_s(absent: set[int], *, is_paused: bool) -> float:
    """Return how far the agreed clock advances during 20 s without some replicas and the 3 s after they return."""
    cluster = CoreCluster(4)
    cluster.order(1)
    cluster.pass_time(SECOND)
    cluster.order(2)
    begun_ns = cluster.stages[0].executor.time_ns
    cluster.dead = absent
    cluster.pass_time(20 * SECOND)
    for replica in absent:
        (pause if is_paused else Stage.wait)(cluster.stages[replica], 20 * SECOND)
    cluster.dead = set()
    cluster.pass_time(3 * SECOND)
    cluster.order(3)
    assert cluster.executed == [3] * 4
    return (cluster.stages[0].executor.time_ns - begun_ns) / SECOND


@pytest.mark.parametrize("is_paused", [True, False], ids=["paused", "cut off"])
@pytest.mark.parametrize("absent", [{0, 1, 2, 3}, {1, 2, 3}, {0, 1, 2}, {0, 1}, {2, 3}], ids=str)
def test_the_agreed_clock_stops_while_there_is_no_quorum(absent: set[int], is_paused: bool) -> None:
    assert 2 <= counted_s(absent, is_paused=is_paused) <= 3 + 1.5


@pytest.mark.parametrize("is_paused", [True, False], ids=["paused", "cut off"])
@pytest.mark.parametrize("absent", [0, 1])
def test_one_absent_replica_does_not_slow_the_agreed_clock(absent: int, is_paused: bool) -> None:
    assert counted_s({absent}, is_paused=is_paused) == pytest.approx(23, abs=0.2)


def test_a_liar_cannot_make_a_pause_count_as_elapsed_time(backup: Backup) -> None:
    backup.status(2, ahead_ns=0)
    pause(backup, 20 * SECOND)
    backup.status(3, ahead_ns=20 * SECOND)
    assert not backup.accepts(backup.reading_ns + 2 * SECOND)


def test_a_primary_cannot_hold_the_clock_back_for_longer_after_a_pause(backup: Backup) -> None:
    pause(backup, HOUR)
    backup.wait(0)
    assert not backup.complains_of(backup.reading_ns)
    assert backup.complains_of(backup.reading_ns - 31 * SECOND)


def test_a_replica_reports_no_clock_reading_right_after_a_pause(backup: Backup) -> None:
    """Together with a lie, its outdated reading would make a correct primary discard the duration of the pause."""
    pause(backup, HOUR)
    for replica in (0, 2, 3):
        backup.status(replica, ahead_ns=0)
    assert {status.clock_ns for status in sent(backup.wait(SECOND // 2), Status)} == {0}


class Lease(StateMachine):
    """A service with a single lease, which expires ``ttl_ns`` after the first batch."""

    def __init__(self, ttl_ns: int) -> None:
        self._ends_ns = Stage(n=4, me=0).now.wall_ns + ttl_ns

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b""

    def due_ns(self, store: ReadStore) -> int | None:
        return None if store.get(b"ended") else self._ends_ns

    def on_due(self, ctx: Context) -> None:
        ctx.store.put(b"ended", b"yes")


class AlwaysDue(Lease):
    """A service that always has work due."""

    def on_due(self, ctx: Context) -> None:
        pass


@pytest.mark.parametrize("ttl_ns", [70 * MS, 20_123 * MS])
def test_an_idle_primary_proposes_an_empty_batch_exactly_when_a_lease_expires(ttl_ns: int) -> None:
    primary = Stage(n=4, me=0, service=Lease(ttl_ns))
    primary.commit_batch(1)
    assert sent(primary.wait(ttl_ns - 1), Proposal) == []
    (empty,) = sent(primary.wait(1), Proposal)
    assert empty.batch.requests == ()


def test_a_primary_with_a_stopped_clock_sets_no_timer_for_lease_expiry() -> None:
    primary = Stage(n=4, me=0, service=Lease(1501 * MS))
    primary.commit_batch(1)
    primary.heard.clear()
    assert sent(primary.wait(2 * SECOND), Proposal) == []
    assert primary.replica.next_deadline_ns == primary.replica._status_due_ns


def test_a_service_with_endless_work_triggers_40_empty_batches_per_second() -> None:
    primary = Stage(n=4, me=0, service=AlwaysDue(1))
    primary.commit_batch(1)
    for _ in range(100):
        for proposal in sent(primary.wait(MS), Proposal):
            primary._vote(proposal.header.message.seq, proposal.batch.digest, 0)
    assert primary.replica.last_executed == 1 + 4


def test_empty_batches_less_than_25_ms_apart_are_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(AmnesiacHelper, "tolerates_batch", lambda *_: False)  # no unexpected empty batches are allowed
    stage = Stage(n=4, me=1, service=AlwaysDue(0))
    begun_ns = stage.commit_batch(1).clock_ns

    def refusals(seq: int, after_ms: int) -> list[Rejection]:
        empty = Batch(stage.now.wall_ns, (), (), begun_ns + after_ms * MS)
        return rejections(stage.receive(0, stage.proposal(seq=seq, batch=empty)))

    assert refusals(2, after_ms=24) == [Rejection.BAD_BATCH]
    assert refusals(3, after_ms=25) == []
    assert refusals(4, after_ms=49) == [Rejection.BAD_BATCH]
    assert refusals(5, after_ms=50) == []


def test_a_batch_withheld_during_a_view_change_cannot_hide_a_clock_jump() -> None:
    """Correct replicas have dropped the batch by now. A jump would make any lease in it expire immediately."""
    stage = Stage(n=4, me=1)
    first, second = stage.commit_batch(1), Batch(stage.now.wall_ns, (stage.request(2),))
    proofs = tuple(stage.prepared(view=0, seq=seq, digest=b.digest) for seq, b in enumerate((first, second), start=1))
    stage.wait(60 * SECOND)
    changes = [stage.view_change(replica, view=4, prepared=proofs) for replica in (0, 2, 3)]
    stage.receive(0, stage.new_view(4, changes))
    later = Batch(stage.now.wall_ns, (stage.request(3),))
    happened = stage.receive(0, stage.proposal(view=4, seq=3, batch=later))
    happened += stage.receive(0, Bodies((second,)))
    assert [vote.header.message.seq for vote in sent(happened, Prepare)] == [2]
