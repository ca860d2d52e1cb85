"""Replicas change views for a *straggler*, a peer that is alone in a view change. A backoff limits abuse."""

from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from bft.consensus.context import CurrentView
from bft.consensus.held_batches import HeldBatches, Unwritten
from bft.consensus.recovery.rejoin_help import StragglerHelper
from bft.consensus.view_change import ViewChanges
from bft.protocol.messages import GENESIS, Batch, Evidence, PrePrepare, ReplicaId, Status, View, ViewChange
from bft.protocol.parameters import SECOND
from bft.sim.signatures.symbolic import Registry, SymbolicSigner
from tests.unit.consensus.parts import new_context, set_time

HOUR = 3600


@dataclass
class Replica0:
    """The primary of views 0, 4, ..., which receives a STATUS from replica 3 once a second."""

    n: int = 4
    now_s: int = 0
    registry: Registry = field(init=False)
    current: CurrentView = field(default_factory=CurrentView)

    def __post_init__(self) -> None:
        self.registry = Registry(self.n)
        self.context = new_context(n=self.n, registry=self.registry)
        self.view_changes = ViewChanges(self.context, self.current, HeldBatches(self.context.parameters, Unwritten()))
        self.helper = StragglerHelper(self.context, self.current, view_changes=self.view_changes)

    def vote(self, replica: ReplicaId, view: View) -> None:
        signed = SymbolicSigner(self.registry, replica).sign(ViewChange(view, GENESIS, (), replica))
        self.view_changes.on_view_change(replica, signed)

    def hear(self, seconds: int, *, view: View = 0, active: bool, every: int = 1) -> list[int]:
        """Return the times, in seconds, at which the primary would change the view for replica 3."""
        granted = []
        for _ in range(0, seconds, every):
            self.now_s += every
            set_time(self.context, self.now_s * SECOND)
            self.helper.on_status(3, Status(view, active, 0, 0, 1, ()))
            if self.helper.view_wanted() is not None:
                granted.append(self.now_s)
        return granted

    def ask(self, seconds: int, *, every: int = 1) -> list[int]:
        self.vote(3, self.current.view + 1)
        return self.hear(seconds, view=self.current.view + 1, active=False, every=every)


@pytest.fixture
def primary() -> Replica0:
    return Replica0()


def test_the_primary_changes_views_for_a_straggler_after_30_seconds(primary: Replica0) -> None:
    assert primary.ask(29) == []
    assert primary.ask(10) == [31]


def test_the_reported_wait_of_a_straggler_ends_when_it_is_helped(primary: Replica0) -> None:
    assert primary.ask(40)
    due_s = primary.now_s + primary.helper.wait_ns(3, primary.context.now_ns) // SECOND
    assert primary.ask(100) == [due_s]


def test_a_recovering_primary_helps_a_straggler_as_soon_as_it_may_sign(primary: Replica0) -> None:
    primary.context.recovering = True
    assert primary.ask(40) == []
    primary.context.recovering = False
    assert primary.ask(10) == [41]


def test_the_wait_for_a_persistent_straggler_doubles_up_to_an_hour(primary: Replica0) -> None:
    granted = primary.ask(24 * HOUR)
    waits = [later - earlier for earlier, later in pairwise(granted)]
    assert [round(wait / 30) for wait in waits[:7]] == [2, 4, 8, 16, 32, 64, 128]
    assert set(waits[7:]) == {waits[6]}
    assert len([at for at in granted if at <= HOUR]) == 6


def test_the_straggler_backoff_resets_only_after_an_hour_of_normal_operation(primary: Replica0) -> None:
    primary.ask(31)
    primary.hear(HOUR // 2, active=True)
    assert primary.ask(31) == []
    primary.hear(HOUR, active=True)
    assert len(primary.ask(31)) == 1


def test_a_long_absence_does_not_reset_the_straggler_backoff(primary: Replica0) -> None:
    primary.ask(31)
    primary.now_s += 24 * HOUR
    assert primary.ask(31) == []


def test_backups_also_track_the_straggler_backoff(primary: Replica0) -> None:
    primary.current.view = 1
    primary.vote(3, 2)
    vote = ViewChange(2, GENESIS, (), 3)
    primary.helper.on_passed_on(1, vote)
    primary.current.view = 4
    assert primary.ask(59) == []
    assert len(primary.ask(10)) == 1


@pytest.mark.parametrize("sender", [2, 3])
def test_only_view_changes_forwarded_by_the_primary_increase_the_straggler_backoff(
    primary: Replica0, sender: ReplicaId
) -> None:
    primary.current.view = 1
    primary.vote(3, 2)
    primary.helper.on_passed_on(sender, ViewChange(2, GENESIS, (), 3))
    primary.current.view = 4
    assert len(primary.ask(32)) == 1


def test_a_primary_can_increase_the_straggler_backoff_only_once_per_view(primary: Replica0) -> None:
    """Otherwise a faulty primary could make a correct replica wait forever."""
    primary.current.view = 1
    primary.vote(3, 2)
    for _ in range(10):
        primary.helper.on_passed_on(1, ViewChange(2, GENESIS, (), 3))
    primary.current.view = 4
    assert len(primary.ask(62)) == 1


def test_a_backup_does_not_change_views_for_a_straggler(primary: Replica0) -> None:
    primary.current.view = 1
    assert primary.ask(HOUR) == []


def test_a_straggler_is_ignored_during_a_view_change(primary: Replica0) -> None:
    primary.current.active = False
    assert primary.ask(HOUR) == []


def test_a_straggler_without_a_valid_view_change_message_is_ignored(primary: Replica0) -> None:
    assert primary.hear(HOUR, view=1, active=False) == []


def test_a_replica_in_normal_operation_is_not_treated_as_a_straggler(primary: Replica0) -> None:
    primary.vote(3, 1)
    assert primary.hear(HOUR, view=1, active=True) == []


def test_a_straggler_that_rarely_sends_its_status_is_ignored(primary: Replica0) -> None:
    """Such a peer would not receive the NEW-VIEW either."""
    assert primary.ask(HOUR, every=10) == []


def test_a_straggler_in_an_impossibly_high_view_is_ignored(primary: Replica0) -> None:
    primary.vote(3, 4)
    assert primary.hear(HOUR, view=4, active=False) == []


def test_a_straggler_that_is_proven_faulty_is_ignored(primary: Replica0) -> None:
    sign = SymbolicSigner(primary.registry, 3).sign
    headers = [sign(PrePrepare(3, 1, Batch(time_ns, ()).digest, 3)) for time_ns in (1, 2)]
    primary.context.guilty.add(Evidence(*headers))
    assert primary.ask(HOUR) == []


def test_a_forwarded_view_change_that_arrives_late_still_increases_the_backoff(primary: Replica0) -> None:
    """The primary's own VIEW-CHANGE may overtake the one that it forwards."""
    primary.current.view = 1
    primary.ask(29)
    primary.current.view, primary.current.active = 2, False
    primary.helper.on_passed_on(1, ViewChange(2, GENESIS, (), 3))
    primary.current.view, primary.current.active = 4, True
    assert primary.ask(59) == []
    assert len(primary.ask(10)) == 1


def test_a_deposed_primary_cannot_increase_the_straggler_backoff(primary: Replica0) -> None:
    """If a timeout ended the view, a VIEW-CHANGE forwarded by the old primary was not the cause."""
    for view in range(1, 30, 4):
        primary.current.view, primary.current.active = view + 1, False
        primary.vote(3, view + 1)
        primary.helper.on_passed_on(1, ViewChange(view + 1, GENESIS, (), 3))
    primary.current.view, primary.current.active = 32, True
    assert len(primary.ask(32)) == 1
