"""A replica that is alone in a view change (a *straggler*) rejoins, and pretending to be one gains almost nothing."""

import pytest

from bft.client.protocol.primary_probe import PrimaryProbe
from bft.consensus.effects import Broadcast, Effect, Send, ViewChangeCause
from bft.protocol.messages import GENESIS, Authenticated, Status, View, ViewChange
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.machine.hosts import Host
from bft.sim.options import LONG_TERMS, SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim


class Asks(Behaviour):
    """Always claims to be changing to the next view. It never votes, so nothing contradicts its VIEW-CHANGEs."""

    def __init__(self) -> None:
        self._asked: dict[View, Authenticated[ViewChange]] = {}

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        if not any(isinstance(e, Send | Broadcast) and isinstance(e.message, Status) for e in effects):
            return []
        view = context.view + 1
        if view not in self._asked:
            self._asked[view] = context.signer.sign(ViewChange(view, GENESIS, (), context.id))
        status = Status(view, False, context.executed, context.stable, context.executed + 1, ())
        return [Broadcast(status), Broadcast(self._asked[view])]


class StragglerSimulation(Simulation):
    """A simulation in which the last replica requests view changes forever."""

    def behaviour_of(self, text):
        return Asks()


def positions(hosts: list[Host]) -> set[tuple[View, bool]]:
    """Return each host's view, and whether it is active in that view."""
    return {(host.core.view, host.core.active) for host in hosts if host.core is not None}


@pytest.mark.parametrize("n", [4, pytest.param(7, marks=pytest.mark.slow)])
@pytest.mark.parametrize("seed", some_of(3, always=1))
def test_a_replica_left_alone_in_a_view_change_eventually_rejoins(n, seed, monkeypatch):
    """The other replicas have no reason of their own to change the view."""
    monkeypatch.setattr(PrimaryProbe, "chooses", lambda *_, **__: True)  # so that the isolated replica has a timer
    cut_off = ((n - 1, 2 * SECOND, 4 * SECOND),)
    options = SimOptions(
        seed=seed, n=n, cut_off=cut_off, fault_phase_ns=5 * SECOND, requests=60, think_ns=100 * MS, limits=LONG_TERMS
    )
    world = Simulation(options)
    world.watch(0)
    assert positions(world.hosts[:-1]) == {(0, True)}
    assert positions(world.hosts[-1:]) == {(1, False)}
    world.watch(10 * SECOND)
    assert positions(world.hosts) == {(1, True)}
    assert world.checker.causes[ViewChangeCause.ALONE] == 1
    assert world.checker.causes[ViewChangeCause.REQUEST_TIMEOUT] == 1


@pytest.mark.parametrize("n", [4, pytest.param(7, marks=pytest.mark.slow)])
def test_a_perpetual_straggler_costs_at_most_six_view_changes_in_two_minutes(n):
    """Whichever replica is the primary, views change after 3, 6, 12, 24 and 48 s. Without backoff there would be 40.

    There is one more if the first primary's own VIEW-CHANGE overtakes the forwarded one, so that no replica counts it.
    """
    options = SimOptions(seed=1, n=n, byzantine=((n - 1, "silent"),), think_ns=2 * SECOND)
    world = StragglerSimulation(options)
    world.watch(117 * SECOND)  # with n = 7, this passes the view that the faulty replica would lead
    ((view, active),) = positions(world.hosts[:-1])
    assert active
    assert 3 <= view <= 8
    assert 3 <= world.checker.causes[ViewChangeCause.ALONE] <= 6
