"""A story tells what really happened in a run, and a counterexample shows the harm."""

from dataclasses import replace

import pytest

from bft.client.protocol.collector import AcceptedOutcome, ReplyCollector
from bft.sim import simulation
from bft.sim.behaviours import custom
from bft.sim.byzantine import NAMES, parse
from bft.sim.dense import draw_dense
from bft.sim.machine.recording import Recording
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import simulate
from bft.sim.story.selection import Cut, Story
from bft.sim.story.text import LINES_MAX, tell
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim

TEXTBOOK = replace(SimOptions.without_faults(0, 4), requests=1)
FORK = replace(
    TEXTBOOK,
    byzantine=((0, "fork_together"), (1, "fork_together")),
    only_harm=True,
)


def story_of(options: SimOptions, **cut) -> Story:
    recording = Recording()
    try:
        simulate(options, recording=recording)
    except Violation as violation:
        return Story(recording, options, Cut(**cut), violation)
    return Story(recording, options, Cut(**cut))


def told(options: SimOptions, **cut) -> list[str]:
    """Return the lines without their times."""
    return [" ".join(line.partition(" s  ")[2].split()) or line for line in tell(story_of(options, **cut))]


def lying(text: str, replica: int = 0) -> SimOptions:
    return replace(TEXTBOOK, byzantine=((replica, text),))


def test_the_normal_case_reads_like_the_paper():
    assert told(TEXTBOOK) == [
        "no replica or client is faulty",
        "client 0 -> replica 0 REQUEST",
        "replica 0 -> all PRE-PREPARE view 0, seq 2",
        "replicas 1,2,3 -> all PREPARE view 0, seq 2",
        "replicas 0,1,2,3 -> all COMMIT view 0, seq 2",
        "replicas 0,1,2,3 -> client 0 EARLY-REPLY seq 2",
        "client 0 accepted a result of seq 2",
        "replicas 0,1,2,3 executed seq 2",
        "replicas 0,1,2,3 -> client 0 REPLY seq 2",
    ]


def test_an_equivocation_is_told_from_the_two_proposals_to_the_conviction():
    expected = [
        "faulty: replica 0 (equivocate)",
        "replica 0 -> replicas 1,2 PRE-PREPARE view 0, seq 2, batch A",
        "replica 0 -> replica 3 PRE-PREPARE view 0, seq 2, batch B <- LIE",
        "replicas 1,2,3 got proof that replica 0 has lied",
        "replica 1 -> all NEW-VIEW view 1",
        "client 0 accepted a result of seq 2",
        "replicas 0,1,2,3 recorded the conviction of replica 0 at seq 3",
    ]
    lines = told(lying("equivocate"))
    assert [line for line in lines if line in expected] == expected
    assert len(lines) <= LINES_MAX


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("silent", "replica 0 -> all PRE-PREPARE view 0, seq 2 <- LIE, not sent"),
        ("delay(ms=20)", "replica 0 -> all PRE-PREPARE view 0, seq 2 <- LIE, held back"),
        ("lying_replies", "replica 0 -> client 0 EARLY-REPLY seq 2 <- LIE"),
    ],
)
def test_each_kind_of_lie_is_marked(text, line):
    assert line in told(lying(text))


def test_a_delayed_message_is_not_also_told_as_withheld():
    assert not [line for line in told(lying("delay(ms=20)")) if "PRE-PREPARE" in line and "not sent" in line]


def test_a_message_that_the_network_drops_is_marked_as_lost():
    cut_off = replace(TEXTBOOK, fault_phase_ns=4 * SECOND, cut_off=((3, 2 * SECOND, 4 * SECOND),))
    assert "replica 0 -> replica 3 PRE-PREPARE view 0, seq 2 <- LOST" in told(cut_off)


def test_a_message_to_a_crashed_replica_is_marked_as_lost():
    story = story_of(SimOptions(seed=1, requests=20, crash_stop=(3,), fault_phase_ns=SECOND))
    assert {message.receiver for message in story.messages if message.is_lost} == {3}


@pytest.mark.parametrize("has_housekeeping", [False, True])
def test_housekeeping_is_hidden_unless_it_is_asked_for(has_housekeeping):
    lines = told(lying("silent"), has_housekeeping=has_housekeeping)
    assert any("STATUS" in line for line in lines) == has_housekeeping


def test_a_long_run_is_shortened_and_says_how_to_see_more():
    lines = told(replace(TEXTBOOK, requests=30))
    assert len(lines) <= LINES_MAX + 3
    assert "--time or --seqs" in lines[-1]


def test_a_run_can_be_cut_to_sequence_numbers():
    assert told(replace(TEXTBOOK, requests=30), seqs=range(7, 8)) == [
        line.replace("seq 2", "seq 7") for line in told(TEXTBOOK)
    ]


def test_a_run_can_be_cut_to_a_time():
    begin_ns = TEXTBOOK.quiet_start_ns
    assert told(TEXTBOOK, times_ns=range(begin_ns + MS, begin_ns + 2 * MS))[1:] == [
        "replica 0 -> all PRE-PREPARE view 0, seq 2"
    ]


@pytest.mark.parametrize("seed", range(4))
def test_recording_does_not_change_a_run(seed):
    options = draw_dense(seed, 4)
    recording = Recording()
    assert simulate(options, recording=recording).trace_hash == simulate(options).trace_hash
    assert tell(Story(recording, options, Cut(has_housekeeping=True)))


# --- harm


@pytest.mark.parametrize("seed", range(6))
def test_correct_code_does_no_harm(seed):
    assert simulate(replace(draw_dense(seed, 4), only_harm=True)).accepted


def test_a_timely_run_does_no_harm():
    assert simulate(replace(SimOptions.draw_timely(2, 4), only_harm=True)).accepted


def test_the_story_of_a_fork_keeps_both_proposals_and_both_executions():
    story = story_of(FORK)
    assert story.violation is not None
    assert story.violation.what == "the correct replicas 2 and 3 executed different batches at seq 2"
    text = "\n".join(told(FORK))
    for batch in "AB":
        assert f"PRE-PREPARE view 0, seq 2, batch {batch}" in text
        assert f"executed seq 2, batch {batch}" in text


def test_a_client_that_trusts_one_replica_is_caught_accepting_a_false_result(monkeypatch):
    monkeypatch.setattr(ReplyCollector, "add_early", lambda _, sender, reply: AcceptedOutcome(reply.outcome, ()))
    options = replace(lying("lying_replies"), only_harm=True, requests=12)
    with pytest.raises(Violation, match="a client accepted a false result"):
        simulate(options)


# --- one's own behaviour


@pytest.mark.parametrize("name", NAMES)
def test_the_checks_of_a_custom_behaviour_accept_every_lie_of_the_catalogue(monkeypatch, name):
    monkeypatch.setattr(simulation, "parse", lambda text: custom._Custom(text, parse(text)))
    assert simulate(replace(lying(name), requests=4, quiet_start_ns=300 * MS)).accepted
