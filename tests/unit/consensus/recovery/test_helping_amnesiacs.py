"""Replicas help a peer that reports a lost disk (an *amnesiac*), but a liar gains little by pretending to be one.

They order empty batches up to its rejoin checkpoint H, and move to a view above its view bound V. See "Restart" in
docs/consensus.md.
"""

from collections.abc import Callable

import pytest

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.effects import ViewChangeCause
from bft.consensus.events import Received
from bft.consensus.recovery.rejoin_help import AmnesiacHelper, RequestedViewChange
from bft.protocol.messages import Batch, Checkpoint, Complaint, Prepare, Proposal, QueryStable, Seq, View, ViewChange
from bft.protocol.parameters import SECOND, Thresholds
from tests.helpers.consensus.stage import Stage, left, sent
from tests.unit.consensus.cluster import CoreCluster
from tests.unit.consensus.parts import new_context, set_time

L = 8  # the distance between the watermarks
SAVED = Thresholds().rejoin_grants_max


def a_context(me: int = 0, *, n: int = 4) -> ReplicaContext:
    return new_context(me, n=n, checkpoint_interval=4, window=L)


def lost_disk(*, after: View) -> RequestedViewChange:
    return RequestedViewChange(ViewChangeCause.LOST_DISK, after)


class Replica0:
    """The primary of view 0, which receives repeated requests for help from a peer."""

    def __init__(self) -> None:
        self.context = a_context()
        self.current = CurrentView(0)
        self.helper = AmnesiacHelper(self.context, self.current)

    def is_asked(self, sender: int, *, until: Seq = 2 * L, above: View = 3, stable: Seq = 0) -> None:
        self.helper.on_query(sender, QueryStable(1, until, above), stable=stable)

    def grants(
        self, sender: int, *, above: View = 3, stable: Seq = 0, others_in: View = 0
    ) -> RequestedViewChange | None:
        return self.helper.view_wanted(
            sender, QueryStable(1, 2 * L, above), stable=stable, last_executed=stable, others_in=others_in
        )


@pytest.fixture
def primary() -> Replica0:
    return Replica0()


# --- batches up to H


def test_the_primary_orders_batches_up_to_a_plausible_rejoin_checkpoint(primary: Replica0) -> None:
    primary.is_asked(1, until=4 + 2 * L, stable=4)
    assert primary.helper.wants_batch(4 + 2 * L)
    assert not primary.helper.wants_batch(5 + 2 * L)


def test_an_impossibly_high_rejoin_checkpoint_is_ignored(primary: Replica0) -> None:
    primary.is_asked(1, until=2**63, stable=4)
    assert not primary.helper.wants_batch(5)


def grants_left(primary: Replica0, *, stable: Seq) -> int:
    """Let replica 1 keep raising its H, and return how often the primary agrees."""
    granted = 0
    for seq in range(stable, stable + 400, 4):
        primary.is_asked(1, until=seq + 2 * L, stable=seq)
        granted += primary.helper.wants_batch(seq + 2 * L)
    return granted


@pytest.mark.parametrize(("intervals", "earned"), [(0.99, 0), (1, 1), (2.5, 2), (100, SAVED)])
def test_a_peer_earns_one_grant_per_interval_and_saves_only_a_few(primary: Replica0, intervals, earned) -> None:
    set_time(primary.context, 0)
    assert grants_left(primary, stable=0) == SAVED
    set_time(primary.context, int(intervals * primary.context.parameters.rejoin_interval_ns))
    assert grants_left(primary, stable=400) == earned


@pytest.mark.parametrize(("intervals", "is_granted"), [(0.99, False), (1, True)])
def test_grants_are_an_interval_apart_while_the_timeouts_are_doubled(primary: Replica0, intervals, is_granted) -> None:
    set_time(primary.context, 0)
    primary.helper.on_query(1, QueryStable(0, L, 3), stable=0, is_calm=False)
    assert primary.helper.wants_batch(L)
    set_time(primary.context, int(intervals * primary.context.parameters.rejoin_interval_ns))
    primary.helper.on_query(1, QueryStable(0, 2 * L, 3), stable=0, is_calm=False)
    assert primary.helper.wants_batch(2 * L) == is_granted


def test_repeating_a_claim_or_lowering_its_view_bound_costs_no_grant(primary: Replica0) -> None:
    for above in (99, 99, 4, 3, 3):
        primary.is_asked(1, above=above)
    assert grants_left(primary, stable=400) == SAVED - 1


def test_a_delayed_claim_from_a_finished_recovery_costs_no_grant(primary: Replica0) -> None:
    primary.current.view = 4
    primary.is_asked(1, above=3, stable=2 * L)
    assert grants_left(primary, stable=400) == SAVED


def test_an_idle_primary_orders_empty_batches_exactly_up_to_the_rejoin_checkpoint() -> None:
    stage = Stage(n=4, me=0)
    new = stage.receive(3, QueryStable(0, 2 * L, 3))
    proposals = []
    for seq in range(1, 2 * L + 1):
        proposals += sent(new, Proposal)
        proposed = proposals[seq - 1].batch
        assert proposed.requests == ()
        new = []
        for peer in (1, 2, 3):
            new += stage.receive(peer, stage.prepare(peer, seq=seq, digest=proposed.digest))
        for peer in (1, 2, 3):
            new += stage.receive(peer, stage.commit(peer, seq=seq, digest=proposed.digest))
        for own in sent(new, Checkpoint):
            for peer in (1, 2, 3):
                new += stage.receive(peer, stage.checkpoint(peer, seq=own.seq, root=own.root))
    assert stage.replica.last_executed == len(proposals) == 2 * L
    assert sent(stage.wait(SECOND), Proposal) == []


# --- empty batches that a backup did not expect, because a peer may have asked only the primary


def test_a_backup_accepts_an_occasional_unexpected_empty_batch() -> None:
    stage = Stage(n=4, me=1)
    assert sent(stage.receive(0, stage.proposal(seq=1, batch=Batch(stage.now.wall_ns, ()))), Prepare)


def test_excess_empty_batches_are_rejected_unless_an_amnesiac_needs_them() -> None:
    """Otherwise a faulty primary could cause endless useless WAL writes on all replicas."""
    stage = Stage(n=4, me=1)
    for _ in range(4 * 4 * L):
        stage.replica._amnesiac_helper.note_unasked(0)
    empty = stage.proposal(seq=1, batch=Batch(stage.now.wall_ns, ()))
    assert not sent(stage.receive(0, empty), Prepare)
    stage.receive(3, QueryStable(9, 2 * L, 3))
    assert sent(stage.receive(0, empty), Prepare)


def test_empty_batches_are_limited_per_primary_and_per_interval(primary: Replica0) -> None:
    helper, interval_ns = primary.helper, primary.context.parameters.rejoin_interval_ns
    for _ in range(4 * 4 * L):
        assert helper.tolerates_batch(1)
        helper.note_unasked(1)
    set_time(primary.context, interval_ns - 1)
    assert not helper.tolerates_batch(1)
    assert helper.tolerates_batch(2)
    set_time(primary.context, interval_ns)
    helper.note_unasked(1)
    assert helper.tolerates_batch(1)


# --- a view above V


def test_the_view_changes_for_an_amnesiac_once_its_rejoin_checkpoint_is_stable(primary: Replica0) -> None:
    primary.is_asked(2)
    assert primary.grants(2, stable=2 * L - 4) is None
    assert primary.grants(2, stable=2 * L) == lost_disk(after=0)


def test_an_amnesiac_primary_is_replaced_immediately() -> None:
    cluster = CoreCluster(4, dead=(0,))
    for replica in cluster.alive:
        cluster.tell(replica, Received(0, QueryStable(0, 2 * L, 3)))
    assert [(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()] == [(1, True)] * 3


def test_a_primary_that_has_only_restarted_causes_no_complaint() -> None:
    assert not sent(Stage(n=4, me=1).receive(0, QueryStable(1, 0, 0)), Complaint)


def test_a_second_loss_with_the_same_rejoin_checkpoint_gets_its_higher_view(primary: Replica0) -> None:
    primary.is_asked(2, above=3)
    assert primary.grants(2, above=3, stable=2 * L) == lost_disk(after=0)
    primary.current.view = 4
    primary.is_asked(2, above=4, stable=2 * L)
    assert primary.grants(2, above=4, stable=2 * L) == lost_disk(after=4)


def test_the_view_change_skips_the_amnesiac_that_requested_it(primary: Replica0) -> None:
    primary.is_asked(1)
    assert primary.grants(1, stable=2 * L) == lost_disk(after=1)


def test_a_view_bound_based_on_the_view_of_a_straggler_is_accepted(primary: Replica0) -> None:
    """Found by seeds 703293 and 706450: V was f + 2 above the straggler's view, which was above all other views."""
    primary.is_asked(2, above=7)
    assert primary.grants(2, above=7, stable=2 * L, others_in=2**40) is None
    primary.is_asked(2, above=4)
    assert primary.grants(2, above=4, stable=2 * L) is None
    assert primary.grants(2, above=4, stable=2 * L, others_in=1) == lost_disk(after=0)


def test_an_impossibly_high_view_bound_is_ignored(primary: Replica0) -> None:
    primary.is_asked(2, above=2**40)
    assert primary.grants(2, above=2**40, stable=2 * L) is None


def test_a_liar_pays_a_grant_each_time_it_raises_its_view_bound(primary: Replica0) -> None:
    primary.is_asked(2, above=2**40)
    made = 0
    for view in range(0, 400, 4):
        primary.current.view = view
        primary.is_asked(2, above=view + 3, stable=2 * L)
        made += primary.grants(2, above=view + 3, stable=2 * L) is not None
    assert made == SAVED


class Backup:
    """The last replica but one, which the last one asks for help once a second."""

    def __init__(self, n: int = 7) -> None:
        self.context = a_context(n - 2, n=n)
        self.current = CurrentView(0)
        self.helper = AmnesiacHelper(self.context, self.current)
        self.wait_s = self.context.parameters.straggler_wait_ns // SECOND

    def pause(self, seconds: int) -> None:
        set_time(self.context, self.context.now_ns + seconds * SECOND)

    def complains_after(self, seconds: int, *, stable: Seq = 0, executed: Seq = 0) -> bool:
        peer = self.context.id + 1
        query = QueryStable(1, 2 * L, self.context.quorums.f + 2)
        for _ in range(seconds):
            self.pause(1)
            self.helper.on_query(peer, query, stable=stable)
            assert self.helper.view_wanted(peer, query, stable=stable, last_executed=executed) is None
        return self.helper.is_help_missing


@pytest.mark.parametrize("stable", [0, 2 * L])
@pytest.mark.parametrize(("n", "views"), [(4, 0), (7, 2), (10, 4)])
def test_a_backup_keeps_complaining_but_only_about_as_many_primaries_as_may_be_faulty(n, views, stable) -> None:
    backup = Backup(n)
    for view in range(min(n - 2, 6)):
        backup.current.view = view
        assert not backup.helper.is_help_missing
        assert not backup.complains_after(backup.wait_s, stable=stable)
        assert backup.complains_after(1, stable=stable) == (view < views)
        assert backup.complains_after(10, stable=stable) == (view < views)


@pytest.mark.parametrize(("stable", "executed"), [(0, 1), (4, 0)])
def test_the_reason_to_complain_ends_when_the_primary_orders_a_batch(stable: Seq, executed: Seq) -> None:
    backup = Backup()
    assert backup.complains_after(backup.wait_s + 1)
    assert not backup.complains_after(1, stable=stable, executed=executed)


def test_the_primary_is_not_blamed_for_the_time_in_which_the_amnesiac_does_not_ask() -> None:
    backup = Backup()
    assert backup.complains_after(backup.wait_s + 1)
    backup.pause(backup.wait_s)
    assert not backup.helper.is_help_missing
    assert not backup.complains_after(1)


def a_primary_past_the_rejoin_checkpoint() -> Stage:
    cluster = CoreCluster(4)
    for number in range(1, 5):
        cluster.order(number)
    return cluster.stages[0]


def test_further_queries_in_one_round_do_not_undo_a_granted_view_change() -> None:
    stage = a_primary_past_the_rejoin_checkpoint()
    stage.replica.absorb(Received(3, QueryStable(0, 4, 3)), stage.now)
    stage.replica.absorb(Received(2, QueryStable(1, 0, 0)), stage.now)
    stage.replica.settle(stage.now)
    assert stage.replica.view == 1


@pytest.mark.parametrize("view", [1, 2, 6])
def test_a_granted_view_change_is_cancelled_if_a_later_view_starts_first(view: View) -> None:
    """Found by seed 96, n = 7: a replica went back from view 7 to view 4 after a long pause."""
    stage = a_primary_past_the_rejoin_checkpoint()
    changes = [stage.signers[peer].sign(ViewChange(view, stage.replica.stable, (), peer)) for peer in (1, 2, 3)]
    stage.replica.absorb(Received(3, QueryStable(0, 4, 3)), stage.now)
    stage.replica.absorb(Received(view % 4, stage.new_view(view, changes)), stage.now)
    assert left(stage.replica.settle(stage.now)) == []
    assert (stage.replica.view, stage.replica.active) == (view, True)


# --- a liar that tells only some replicas that it lost its disk

LIAR = 3
TOO_FAR = 99  # a V too high to cause a view change, so the liar only triggers empty batches


def three_and_a_liar() -> CoreCluster:
    """Return the three correct replicas of a cluster of four. The test acts as replica 3."""
    return CoreCluster(4, dead=(LIAR,))


@pytest.mark.parametrize("told", [[0], [0, 1], [0, 2]])
def test_faking_amnesia_to_only_some_replicas_does_not_depose_the_primary(told: list[int]) -> None:
    cluster = three_and_a_liar()
    for replica in told:
        cluster.tell(replica, Received(LIAR, QueryStable(0, 2 * L, TOO_FAR)))
    cluster.pass_time(SECOND)
    for number in range(1, 4):
        cluster.order(number)
        cluster.pass_time(3 * SECOND)
    assert [stage.replica.view for stage in cluster.alive.values()] == [0, 0, 0]
    assert [len(stage.replica.evidence) for stage in cluster.alive.values()] == [0, 0, 0]
    assert len({stage.replica.last_executed for stage in cluster.alive.values()}) == 1


def views_passed(told: Callable[[int], list[int]]) -> int:
    """Return the view after 40 requests. Before each one, the liar asks the replicas ``told(round)`` for a new view."""
    cluster = three_and_a_liar()
    for number in range(1, 6):
        cluster.order(number)
    assert all(stage.replica.stable.seq == 4 for stage in cluster.alive.values())
    for number in range(6, 46):
        for replica in told(number - 6):
            cluster.tell(replica, Received(LIAR, QueryStable(0, 4, cluster.stages[replica].replica.view + 3)))
        cluster.order(number)
        while any(stage.replica.last_executed < number for stage in cluster.alive.values()):
            cluster.pass_time(SECOND)
    assert cluster.stages[0].now.monotonic_ns < cluster.stages[0].parameters.rejoin_interval_ns
    return max(stage.replica.view for stage in cluster.alive.values())


@pytest.mark.parametrize("at_once", [1, 2, 3])
def test_repeatedly_faking_amnesia_causes_only_a_bounded_number_of_view_changes(at_once: int) -> None:
    """Each saved grant is good for one view of each replica."""
    assert views_passed(lambda number: [(number + each) % LIAR for each in range(at_once)]) <= SAVED * 4


def test_a_fake_amnesiac_obtains_at_most_f_plus_3_view_changes_per_replica() -> None:
    assert views_passed(lambda number: [min(number // 13, LIAR - 1)]) <= LIAR * (1 + 3)


def test_faking_amnesia_only_to_backups_causes_no_view_change() -> None:
    """Otherwise the backups would take turns leaving each new view, and most requests would wait for a timeout."""
    assert views_passed(lambda _: [1, 2]) == 0


def test_all_replicas_skip_the_view_that_the_amnesiac_would_lead() -> None:
    """Otherwise the old primary would skip the amnesiac's view while the backups wait in it for a timeout."""
    cluster = three_and_a_liar()
    for number in range(1, 6):
        cluster.order(number)
    for _ in range(3):
        for replica in cluster.alive:
            cluster.tell(replica, Received(LIAR, QueryStable(0, 4, 3)))
    assert [(stage.replica.view, stage.replica.active) for stage in cluster.alive.values()] == [(4, True)] * 3
