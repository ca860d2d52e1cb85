"""Dense runs actually reach the situations that their checks are designed for."""

from dataclasses import replace
from typing import get_args, get_type_hints

import pytest

from bft.common.codec import Limits, MessageType
from bft.common.codec.frames import frame_type
from bft.consensus.effects import Stopped
from bft.consensus.late_votes import LateVotes
from bft.governance.releases import subject_of
from bft.protocol.messages import Complaint, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.replica.rounds.rounds import Rounds
from bft.sim.liar import Liar
from bft.sim.scheduler import MS
from bft.sim.search.shrinking import attempt
from bft.sim.signatures.symbolic import unwrapped
from bft.sim.simulation import scenario, simulate
from tests.sim.calm_runs import calm, first_failure

pytestmark = pytest.mark.sim

# These messages set up and maintain a connection, and never reach the rounds.
OF_THE_TRANSPORT = {MessageType.HELLO, MessageType.HEARTBEAT, MessageType.EPOCH_PROOFS}


def trace_of(options) -> str:
    lines: list[str] = []
    simulate(options, lines.append)
    return "\n".join(lines)


def test_the_simulated_liar_sends_every_type_of_frame_and_ready_statement(monkeypatch):
    """Replayed messages do not count, because correct replicas may never send a given type when it would matter."""
    subjects = get_args(get_type_hints(subject_of)["return"])  # None stands for a change of members
    missing = {*Limits.of(Parameters(n=4)).peer, *subjects} - OF_THE_TRANSPORT
    send = Liar._send

    def note(self, message, *arguments, **named):
        statement = unwrapped(message)
        missing.discard(frame_type(message))
        if type(statement) is Request and statement.kind is RequestKind.READY:
            missing.discard(type(subject_of(statement)))
        send(self, message, *arguments, **named)

    monkeypatch.setattr(Liar, "_send", note)
    monkeypatch.setattr(Liar, "_replay", lambda *_: [Complaint(0)])  # which other moves call
    monkeypatch.setitem(Liar.moves, "replay", Liar._replay)
    for seed in range(40):
        if missing:
            faults = {"volleys": 8, "lies": 8, "stalls": 2, "changes": 1, "prologue": False}
            simulate(calm(seed, liars=(seed % 2,), standing_lie="say_ready", **faults))
    assert missing == set()


def test_two_liars_repeat_one_lie_together_until_the_run_ends():
    options = replace(calm(1), n=7, liars=(5, 6), standing_lie="complain")
    after_healing = trace_of(replace(options, crashes=4)).partition("* heal")[2]
    assert after_healing.count("from 5: Complaint") == after_healing.count("from 6: Complaint") > 0


def test_delayed_messages_can_arrive_after_their_sender_recovers_from_a_lost_disk():
    assert any("the delayed messages of" in trace_of(calm(seed, lost_disks=1)) for seed in range(20))


def test_a_clean_shutdown_that_forgets_possibly_lost_votes_is_detected(monkeypatch):
    monkeypatch.setattr(LateVotes, "last_record", lambda self: Stopped(self._current.view, self._without_vote()))
    failure = first_failure(crashes=3, interruptions=3, checkpoint_interval=4, window=8)
    assert "may have" in failure.violation.what


def test_a_stale_frame_timestamp_after_a_pause_is_detected(monkeypatch):
    on_frame = Rounds.on_frame

    def with_old_date(self, *arguments):
        with monkeypatch.context() as patch:
            patch.setattr(self, "_read_clock", lambda: self._now)
            return on_frame(self, *arguments)

    monkeypatch.setattr(Rounds, "on_frame", with_old_date)
    failures = filter(None, (attempt(calm(seed, pauses=2)) for seed in range(100)))
    assert any("that have not passed on the agreed clock" in failure.violation.what for failure in failures)


def test_no_table_grows_at_a_replica_that_votes_but_executes_nothing():
    """The detector of a slow primary used to keep an entry for each proposal until a batch was executed."""
    scenario(
        unapproved=(3,), beat_ns=10 * MS, checkpoint_interval=1, window=2, clients=1, requests=40, think_ns=150 * MS
    )
