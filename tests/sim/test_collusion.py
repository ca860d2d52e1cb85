"""Up to f colluding replicas do no harm. With f + 1 they can fork the cluster, but an audit accuses exactly those."""

import pytest

from bft.consensus.evidence import proofs_in
from bft.protocol.messages import ViewChange
from bft.sim.checkers.accountability import AccountabilityChecker
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation, scenario
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim

TOGETHER = ["fork_together", "forget_together", "certify_together", "launder"]


@pytest.mark.parametrize("behaviour", TOGETHER)
def test_f_colluding_replicas_cannot_break_the_guarantees(behaviour):
    """The first two primaries of seven replicas collude, while messages are lost and links are cut."""
    scenario(
        n=7,
        byzantine=((0, behaviour), (1, behaviour)),
        byzantine_clients=("bad_signature",),
        loss=0.05,
        partitions=2,
        requests=8,
    )


@pytest.mark.parametrize("together", ["fork_together+certify_together", "launder+certify_together"])
def test_colluders_cannot_break_the_guarantees_by_combining_attacks(together):
    scenario(n=7, byzantine=((0, together), (1, together)), byzantine_clients=("two_faced",), requests=8)


def test_badly_signed_requests_proposed_by_a_colluding_primary_are_not_executed():
    """The proposals fail authentication, so all other requests wait and the primary is deposed."""
    run = scenario(byzantine=((0, "launder"),), byzantine_clients=("bad_signature",))
    assert run.view > 0
    assert run.accepted == 36


def broken(*, n, colluders, behaviour, groups, seed=0, **settings):
    """Run with f + 1 colluders, and return where the history forked and whom the correct replicas' WALs convict.

    Even in such a run, the checker requires that no evidence accuses a correct replica.
    """
    rounds = ((2 * SECOND, groups),)
    options = SimOptions(
        seed=seed,
        n=n,
        byzantine=tuple((colluder, behaviour) for colluder in colluders),
        rounds=rounds,
        within_f=False,
        fault_phase_ns=2 * SECOND,
        think_ns=50 * MS,
        **settings,
    )
    world = Simulation(options)
    world.watch(5 * SECOND)
    assert isinstance(world.checker, AccountabilityChecker)
    logs = [host.disk.recover()[0] for host in world.hosts if host.correct]
    return world.checker.forked_at, [proof.accused for proof in proofs_in(logs)]


@pytest.mark.parametrize("seed", some_of(5))
@pytest.mark.parametrize("first", [0, 1, 2, 3])
def test_an_audit_identifies_the_two_colluders_that_forked_four_replicas(seed, first):
    """The primary equivocates and a backup votes for both batches, while the two correct replicas are partitioned."""
    colluders = sorted({first, (first + 1) % 4})
    one, other = (replica for replica in range(4) if replica not in colluders)
    forked_at, accused = broken(
        seed=seed, n=4, colluders=colluders, behaviour="fork_together", groups=((*colluders, one), (*colluders, other))
    )
    if first in (0, 3):  # the primary of view 0 is a colluder
        assert forked_at is not None
    if forked_at is not None:
        assert accused == colluders


@pytest.mark.parametrize("seed", range(3))
def test_an_audit_identifies_the_three_colluders_that_forked_seven_replicas(seed):
    forked_at, accused = broken(
        seed=seed, n=7, colluders=(0, 1, 2), behaviour="fork_together", groups=((0, 1, 2, 3, 4), (0, 1, 2, 5, 6))
    )
    assert forked_at is not None
    assert accused == [0, 1, 2]


def test_an_audit_identifies_replicas_that_hide_their_commits_in_a_view_change():
    """No two votes conflict. The evidence consists of a COMMIT and the later VIEW-CHANGE that hides it."""
    rounds = ((SECOND, ((0, 1, 2), (3,))), (3 * SECOND, ((0, 1, 3), (2,))))
    world = Simulation(
        SimOptions(
            seed=0,
            byzantine=((0, "forget_together"), (1, "forget_together")),
            rounds=rounds,
            within_f=False,
            fault_phase_ns=4 * SECOND,
            think_ns=50 * MS,
            requests=80,
            checkpoint_interval=512,
            window=1024,
        )
    )
    world.watch(2 * SECOND)
    proofs = proofs_in([host.disk.recover()[0] for host in world.hosts if host.correct])
    assert [proof.accused for proof in proofs] == [0, 1]
    assert {type(proof.second.message) for proof in proofs} == {ViewChange}


def test_an_audit_of_a_single_wal_cannot_prove_a_fork():
    """Each side of the fork saw a consistent history."""
    options = SimOptions(
        seed=0,
        byzantine=((0, "fork_together"), (1, "fork_together")),
        rounds=((2 * SECOND, ((0, 1, 2), (0, 1, 3))),),
        within_f=False,
        fault_phase_ns=2 * SECOND,
    )
    world = Simulation(options)
    world.watch(0)
    assert proofs_in([world.hosts[2].disk.recover()[0]]) == []


@pytest.mark.parametrize("seed", range(4))
def test_an_audit_never_accuses_a_correct_replica(seed):
    """Crashes, partitions and view changes never make a correct replica look like a liar."""
    world = Simulation(
        SimOptions(seed=seed, crashes=6, partitions=3, byzantine=((seed % 4, "equivocate_votes"),), loss=0.1)
    )
    world.run()
    accused = {proof.accused for proof in proofs_in([host.disk.recover()[0] for host in world.hosts if host.correct])}
    assert accused <= {seed % 4}
