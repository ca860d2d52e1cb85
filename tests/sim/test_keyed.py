"""Runs with real Ed25519 signatures and the real codec, under the usual faults and invariants."""

import pytest
from msgspec.structs import replace

from bft.authenticator import Authenticator
from bft.protocol.messages import Status
from bft.sim.byzantine import NAMES
from bft.sim.dense import draw_dense
from bft.sim.options import SimOptions
from bft.sim.signatures import keyed
from bft.sim.simulation import scenario, simulate
from bft.sim.violation import Violation


def test_one_seed_in_a_hundred_has_real_signatures():
    assert [seed for seed in range(301) if SimOptions.draw(seed, 4).keyed] == [0, 100, 200, 300]


@pytest.mark.sim
def test_the_guarantees_hold_under_random_faults_with_real_encoding_and_signatures():
    simulate(SimOptions.draw(100, 4))


@pytest.mark.slow
@pytest.mark.sim
@pytest.mark.parametrize("behaviour", NAMES)
def test_a_byzantine_primary_cannot_stop_a_cluster_that_uses_real_signatures(behaviour):
    run = scenario(keyed=True, byzantine=((0, behaviour),), clients=1, requests=12, fault_phase_ns=3_000_000_000)
    assert run.accepted == 12


@pytest.mark.sim
def test_forged_certificates_are_rejected_as_not_authentic():
    run = scenario(keyed=True, byzantine=((0, "forged_certificates"),), clients=1, requests=12, crashes=3, partitions=2)
    assert run.rejections["not authentic"] > 0


@pytest.mark.sim
def test_real_and_symbolic_signatures_complete_the_same_number_of_requests():
    """Without faults, all requests complete with either kind of signature."""
    assert scenario(seed=7, keyed=True).accepted == scenario(seed=7).accepted


def test_at_least_one_dense_run_in_eight_has_real_signatures():
    assert sum(draw_dense(seed, 4).keyed for seed in range(80)) >= 10


@pytest.mark.sim
@pytest.mark.parametrize("feature", ["changes", "typed", "unapproved"])
def test_dense_runs_that_need_ready_statements_pass_with_real_signatures(feature):
    drawn = (draw_dense(seed, 4) for seed in range(5000))
    simulate(next(options for options in drawn if options.keyed and getattr(options, feature)))


def test_a_field_that_is_decoded_wrongly_is_a_violation(monkeypatch):
    open_peer = Authenticator.open_peer

    def misread(*arguments):
        message = open_peer(*arguments)
        return replace(message, view=message.view + 1) if isinstance(message, Status) else message

    monkeypatch.setattr(Authenticator, "open_peer", misread)
    with pytest.raises(Violation, match="a message was changed"):
        scenario(keyed=True)


def test_a_wrongly_decoded_wal_record_is_a_violation_even_without_a_restart(monkeypatch):
    monkeypatch.setattr(keyed, "decode_record", lambda *_: None)
    with pytest.raises(Violation, match="a WAL record was changed"):
        scenario(keyed=True)
