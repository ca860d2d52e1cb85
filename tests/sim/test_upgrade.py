"""Replicas are upgraded during requests and faults, and all end up with the same version of execution."""

import pytest

from bft.sim.options import SimOptions
from bft.sim.simulation import scenario, simulate


def test_all_replicas_reach_the_next_version_despite_crashes_during_the_upgrade():
    assert scenario(1, old_code=(0, 1, 2, 3), crashes=6).accepted >= 36


@pytest.mark.slow
def test_some_seeds_have_an_upgrade():
    drawn = [seed for seed in range(100) if SimOptions.draw(seed, 4).old_code]
    assert 10 <= len(drawn) <= 40
    simulate(SimOptions.draw(drawn[0], 4))
