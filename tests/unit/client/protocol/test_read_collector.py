"""Fast reads: which answers a client accepts, with counter-examples for every weaker rule."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from bft.client.protocol.read_collector import ReadCollector
from bft.protocol.contract.results import abridge
from bft.protocol.quorum import Quorums

FOUR = Quorums.of(4)
LARGE, FORGED = bytes(2000), bytes(2001)


def asked(*answers: tuple[int, int, bytes], quorums: Quorums = FOUR, floor: int | None = None) -> bytes | None:
    """The accepted result after these answers (replica, seq, result), in this order."""
    collector = ReadCollector(quorums, 1, floor=floor)
    decided = [result for replica, seq, said in answers for _, result in collector.add(replica, seq, (said,), (0,))]
    return decided[0] if decided else None


def test_matching_results_are_accepted_only_after_a_quorum_has_answered():
    assert asked((0, 5, b"x"), (1, 5, b"x")) is None
    assert asked((0, 5, b"x"), (1, 5, b"x"), (2, 4, b"old")) == b"x"


def test_a_result_is_not_accepted_from_a_single_up_to_date_replica():
    assert asked((0, 5, b"x"), (1, 5, b"x"), (3, 6, b"lie")) is None


@pytest.mark.parametrize("seq", [0, 5, 2**60])
def test_three_correct_answers_decide_a_read_despite_a_faulty_replica(seq):
    assert asked((3, seq, b"lie"), (0, 5, b"x"), (1, 5, b"x"), (2, 5, b"x")) == b"x"


def test_replicas_at_different_sequence_numbers_can_agree_on_a_result():
    assert asked((0, 100, b"x"), (1, 101, b"x"), (2, 102, b"x")) is None
    assert asked((0, 100, b"x"), (1, 101, b"x"), (2, 102, b"x"), (3, 103, b"x")) == b"x"


def test_a_retry_keeps_the_minimum_sequence_number_from_the_earlier_attempt():
    assert asked((0, 9, b"new"), (1, 7, b"x"), (2, 7, b"x"), floor=7) == b"x"
    assert asked((0, 9, b"new"), (1, 6, b"x"), (2, 6, b"x"), floor=7) is None


def test_repeated_answers_from_one_replica_count_as_one_vote():
    assert asked((0, 5, b"x"), (0, 5, b"x"), (1, 5, b"y"), (2, 5, b"z")) is None


def test_repeated_answers_across_attempts_do_not_form_a_quorum():
    assert asked((0, 5, b"old"), (3, 5, b"old"), (3, 5, b"old"), (0, 5, b"old")) is None


def test_matching_answers_from_different_attempts_are_combined():
    assert asked((0, 7, b"x"), (1, 6, b"old"), (2, 5, b"older"), (0, 8, b"new"), (1, 7, b"x")) == b"x"


def test_a_stale_answer_stays_stale_after_its_replica_catches_up():
    assert asked((0, 7, b"x"), (1, 5, b"old"), (3, 7, b"old"), (1, 8, b"new")) is None


def test_a_quorum_of_matching_but_possibly_stale_results_is_not_accepted():
    """A key was changed (seq 6, completed) and changed back (seq 10, so far known only to replica 0).

    Replica 0 is ahead and replica 1 is behind, so both report the original value; replica 3 lies to agree with them.
    Only one of the three answers is known to be recent, and that answer could be the lie.
    """
    assert asked((0, 10, b"first"), (1, 5, b"first"), (3, 5, b"first"), (2, 7, b"second")) is None


def test_a_large_result_is_accepted_with_one_matching_digest():
    assert asked((0, 5, LARGE), (1, 5, abridge(LARGE)), (3, 5, abridge(FORGED))) == LARGE


def test_digests_without_a_matching_full_result_do_not_decide_a_read():
    assert asked((3, 5, FORGED), *[(replica, 5, abridge(LARGE)) for replica in range(3)]) is None


def test_each_read_in_a_query_is_decided_independently():
    collector = ReadCollector(FOUR, 3)
    collector.add(0, 5, (b"a", b"b"), range(3))
    collector.add(3, 5, (b"lie", b"b", b"lie"), range(3))
    assert collector.add(1, 4, (b"a", b"b"), range(3)) == [(1, b"b")]
    assert collector.is_disputed
    assert collector.add(2, 5, (b"a", b"b"), range(3)) == [(0, b"a")]
    assert (collector.undecided, collector.is_disputed) == ([2], False)


@pytest.mark.parametrize("n", [4, 7])
@given(data=st.data())
def test_an_accepted_result_always_comes_from_a_correct_replica(n, data):
    quorums = Quorums.of(n)
    liars = data.draw(st.sets(st.integers(0, n - 1), max_size=quorums.f))
    lie = st.tuples(st.integers(0, 9), st.sampled_from([b"0", b"5", b"lie"]))
    answers = []
    for replica in range(n):
        if replica in liars:
            answers += [(replica, *data.draw(lie)) for _ in range(2)]
        else:
            seq = data.draw(st.integers(0, 9))
            answers.append((replica, seq, b"%d" % seq))
    agreed = asked(*data.draw(st.permutations(answers)), quorums=quorums)
    if agreed is not None:
        honest = [seq for replica, seq, _ in answers if replica not in liars]
        assert agreed in {b"%d" % seq for seq in honest}


# --- linearizability by brute force: correct replicas of one register execute at arbitrary times


def run_of(seed: int, believe, *, waits: bool = True) -> bool:
    """Whether what sequential clients were told is linearizable; f + 1 replies complete a write.

    With `waits` a replica answers a read after it has executed what it had prepared.  Before any replica executes a
    write, a quorum has prepared it: the liar and two others.

    Writes alternate between two values.  One client acts at a time, so a read must return the value of a position not
    before that of any earlier read or completed write, and not after what was executed.
    """
    chance = random.Random(seed)
    liar = 3
    values = [b"a"]  # by position; everything here is ordered
    executed = [0, 0, 0]
    prepared = [0, 0, 0]
    at_least = 0

    def execute(replica: int, until: int) -> None:
        executed[replica] = max(executed[replica], until)
        for other in chance.sample(range(3), FOUR.quorum - 1):
            prepared[other] = max(prepared[other], until)

    for _ in range(30):
        for _ in range(chance.randrange(3)):
            replica = chance.randrange(3)
            execute(replica, min(executed[replica] + chance.randint(1, 3), len(values) - 1))
        if chance.random() < 0.5:
            values.append(b"b" if values[-1] == b"a" else b"a")
            mine = len(values) - 1
            if chance.random() < 0.5:  # the client waits for the result; the liar answers immediately
                for replica in chance.sample(range(3), FOUR.weak - 1):
                    execute(replica, mine)
                at_least = mine
            continue
        if waits:
            executed = [max(at, promised) for at, promised in zip(executed, prepared, strict=True)]
        answers = [(replica, at, values[at]) for replica, at in enumerate(executed)]
        lie = chance.choice(values)
        answers.append((liar, chance.choice([0, at_least, len(values), *executed]), lie))
        chance.shuffle(answers)
        result = believe(answers[: chance.choice([3, 4])])
        if result is None:
            continue
        places = [at for at in range(at_least, max(executed) + 1) if values[at] == result]
        if not places:
            return False
        at_least = places[0]
    return True


def by_the_rule(answers) -> bytes | None:
    return asked(*answers)


def test_reads_are_linearizable_with_faulty_and_lagging_replicas():
    assert all(run_of(seed, by_the_rule) for seed in range(1000))


def test_answering_before_executing_prepared_batches_breaks_linearizability():
    """The same search that the real rule passes finds the known counter-example (Berger et al., SRDS 2021)."""
    assert not all(run_of(seed, by_the_rule, waits=False) for seed in range(1000))


def test_reads_are_not_linearizable_without_a_minimum_sequence_number():
    assert not all(run_of(seed, lambda answers: asked(*answers, floor=0)) for seed in range(1000))


def test_accepting_only_f_matching_answers_breaks_linearizability():
    quorums = replace(FOUR, weak=FOUR.f)
    assert not all(run_of(seed, lambda answers: asked(*answers, quorums=quorums)) for seed in range(1000))
