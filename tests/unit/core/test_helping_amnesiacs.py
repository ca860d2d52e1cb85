"""Replicas help a peer that reports a lost disk (an *amnesiac*), but a liar gains little by pretending to be one.

They order empty batches up to its rejoin checkpoint H, and move to a view above its view bound V. See "Restart" in
docs/consensus.md.
"""

from collections.abc import Callable

import pytest

from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import ViewChangeCause
from bft.core.events import Received
from bft.core.recovery.rejoin_help import AmnesiacHelper, RequestedViewChange
from bft.protocol.messages import Batch, Checkpoint, Prepare, Proposal, QueryStable, Seq, View
from bft.protocol.parameters import SECOND
from tests.paper.stage import Stage, left, sent
from tests.unit.core.cluster import CoreCluster
from tests.unit.core.parts import new_context, set_time

L = 8  # the distance between the watermarks


def a_context(me: int = 0, *, n: int = 4) -> ReplicaContext:
    return new_context(me, n=n, checkpoint_interval=4, window=L)


def lost_disk(*, after: View) -> RequestedViewChange:
    return RequestedViewChange(ViewChangeCause.LOST_DISK, after)


class Replica0:
    """The primary of view 0, which receives repeated requests for help from a peer."""

    def __init__(self) -> None:
        self.context = a_context()
        self.helper = AmnesiacHelper(self.context, CurrentView(0))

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


def test_a_peer_cannot_keep_raising_its_rejoin_checkpoint_within_one_interval(primary: Replica0) -> None:
    for stable in range(0, 400, 4):
        set_time(primary.context, stable)
        primary.is_asked(1, until=stable + 2 * L, stable=stable)
    assert not primary.helper.wants_batch(2 * L + 1)


def test_an_idle_primary_orders_empty_batches_exactly_up_to_the_rejoin_checkpoint() -> None:
    stage = Stage(n=4, me=0)
    new = stage.receive(3, QueryStable(0, 2 * L, 3))
    for seq in range(1, 2 * L + 1):
        (proposed,) = [proposal.batch for proposal in sent(new, Proposal)]
        assert proposed.requests == ()
        new = []
        for peer in (1, 2, 3):
            new += stage.receive(peer, stage.prepare(peer, seq=seq, digest=proposed.digest))
        for peer in (1, 2, 3):
            new += stage.receive(peer, stage.commit(peer, seq=seq, digest=proposed.digest))
        for own in sent(new, Checkpoint):
            for peer in (1, 2, 3):
                new += stage.receive(peer, stage.checkpoint(peer, seq=own.seq, root=own.root))
    assert stage.replica.last_executed == 2 * L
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


def test_an_amnesiac_primary_is_replaced_immediately(primary: Replica0) -> None:
    primary.is_asked(0)
    assert primary.grants(0) == lost_disk(after=0)


def test_the_view_change_skips_the_amnesiac_that_requested_it(primary: Replica0) -> None:
    primary.is_asked(1)
    assert primary.grants(1, stable=2 * L) == lost_disk(after=1)


def test_a_view_bound_based_on_the_view_of_a_straggler_is_accepted(primary: Replica0) -> None:
    """Found by seeds 703293 and 706450: V was f + 2 above the straggler's view, which was above all other views."""
    primary.is_asked(0, above=4)
    assert primary.grants(0, above=4) is None
    assert primary.grants(0, above=4, others_in=1) == lost_disk(after=0)
    assert primary.grants(0, above=7, others_in=2**40) is None


def test_an_impossibly_high_view_bound_is_ignored(primary: Replica0) -> None:
    primary.is_asked(2, above=2**40)
    assert primary.grants(2, above=2**40, stable=2 * L) is None


def test_a_liar_cannot_cause_more_view_changes_by_raising_its_view_bound() -> None:
    """Each primary in turn changes the view. Replica 2, which is asking for help, is skipped."""
    current = CurrentView(0)
    helpers = [AmnesiacHelper(a_context(me), current) for me in (0, 1, 3)]
    for helper in helpers:
        helper.on_query(2, QueryStable(1, 2 * L, 3), stable=0)
    made = 0
    for _ in range(1000):
        for helper in helpers:
            query = QueryStable(1, 2 * L, current.view + 3)
            if (requested := helper.view_wanted(2, query, stable=2 * L, last_executed=2 * L)) is not None:
                made += 1
                current.view = requested.after + 1
    assert made == 3
    assert current.view == 4


@pytest.mark.parametrize(("n", "alone"), [(4, 0), (7, 2), (10, 4)])
def test_backups_change_views_for_an_amnesiac_only_if_the_primary_may_have_refused(n: int, alone: int) -> None:
    """Otherwise a liar could make the backups leave one by one, while the rest wait for a timeout."""
    me, liar = n - 2, n - 1
    context, current = a_context(me, n=n), CurrentView(0)
    helper, f, wait_ns = AmnesiacHelper(context, current), context.quorums.f, context.parameters.straggler_wait_ns
    helper.on_query(liar, QueryStable(1, 2 * L, 1), stable=0)
    left = []
    for view in range(min(me, f + 3)):
        current.view = view
        query, since_ns = QueryStable(1, 2 * L, view + f + 2), view * 10**12
        for now_ns in (since_ns, since_ns + wait_ns - 1):
            set_time(context, now_ns)
            assert helper.view_wanted(liar, query, stable=2 * L, last_executed=2 * L) is None
        set_time(context, since_ns + wait_ns)
        left.append(helper.view_wanted(liar, query, stable=2 * L, last_executed=2 * L))
    assert [requested.after for requested in left if requested is not None] == list(range(alone))


@pytest.mark.parametrize(
    ("me", "stable", "executed", "leaves"), [(1, 0, 0, True), (1, 0, 1, False), (1, 4, 0, False), (0, 0, 0, False)]
)
def test_a_backup_leaves_the_view_if_the_primary_ignores_an_amnesiac(me, stable, executed, leaves) -> None:
    context, query = a_context(me, n=7), QueryStable(1, 2 * L, 4)
    helper = AmnesiacHelper(context, CurrentView(0))
    helper.on_query(6, query, stable=0)
    set_time(context, 0)
    assert helper.view_wanted(6, query, stable=0, last_executed=0) is None
    set_time(context, context.parameters.straggler_wait_ns)
    requested = helper.view_wanted(6, query, stable=stable, last_executed=executed)
    assert requested == (lost_disk(after=0) if leaves else None)


def test_further_queries_in_one_round_do_not_undo_a_granted_view_change() -> None:
    cluster, query = CoreCluster(7, dead=(0, 6)), Received(6, QueryStable(0, 2 * L, 4))
    cluster.tell(1, query)
    backup = cluster.stages[1]
    cluster.pass_time(backup.parameters.straggler_wait_ns + SECOND)
    for _ in range(3):
        backup.replica.absorb(query, backup.now)
    backup.replica.settle(backup.now)
    assert backup.replica.view == 1


@pytest.mark.parametrize("view", [1, 2, 6])
def test_a_granted_view_change_is_cancelled_if_a_later_view_starts_first(view: View) -> None:
    """Found by seed 96, n = 7: a replica went back from view 7 to view 4 after a long pause."""
    stage = Stage(n=4, me=3)
    changes = [stage.view_change(replica, view=view) for replica in (0, 1, 2)]
    stage.replica.absorb(Received(0, QueryStable(0, 2 * L, 3)), stage.now)  # the primary has lost its disk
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
    """Each view that only one replica leaves costs a timeout."""
    assert views_passed(lambda number: [(number + each) % LIAR for each in range(at_once)]) <= 2 * (1 + 3)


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
