"""Fast reads: which answers a client believes, and the counter-examples to everything less."""

import asyncio
import random
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client._fast_reads import FastReader, fast_read_timeout
from bft.client.protocol.collector import ReplyCollector
from bft.client.protocol.read_collector import ROUNDS_MAX, Agreed, ReadCollector
from bft.codec import QueryAnswer
from bft.core.quorum import Quorums
from tests.unit.client.world import World, outcome_of, reply_of, signed_request

FOUR = Quorums.of(4)


def asked(*answers: tuple[int, int, bytes], quorums: Quorums = FOUR) -> Agreed | None:
    """The agreed answer after these answers (replica, seq, result), in this order."""
    collector = ReadCollector(quorums)
    agreed = None
    for answer in answers:
        agreed = agreed or collector.add(*answer)
    return agreed


def test_three_of_four_that_agree_are_believed_and_two_are_not():
    assert asked((0, 5, b"x"), (1, 5, b"x")) is None
    assert asked((0, 5, b"x"), (1, 5, b"x"), (2, 5, b"x")) == (b"x", 5)


def test_one_liar_costs_no_more_than_the_fourth_answer():
    assert asked((3, 5, b"lie"), (0, 5, b"x"), (1, 5, b"x")) is None
    assert asked((3, 5, b"lie"), (0, 5, b"x"), (1, 5, b"x"), (2, 5, b"x")) == (b"x", 5)


def test_a_liar_that_claims_to_be_far_ahead_costs_no_more_either():
    assert asked((3, 2**60, b"x"), (0, 5, b"x"), (1, 5, b"x")) is None
    assert asked((3, 2**60, b"x"), (0, 5, b"x"), (1, 5, b"x"), (2, 5, b"x")) == (b"x", 5)


def test_replicas_that_differ_in_how_far_they_are_may_agree():
    assert asked((0, 100, b"x"), (1, 101, b"x"), (2, 101, b"x")) is None
    assert asked((0, 100, b"x"), (1, 101, b"x"), (2, 101, b"x"), (3, 102, b"x")) == (b"x", 101)


def test_a_replica_that_is_behind_is_asked_again_and_its_later_answer_counts():
    collector = ReadCollector(FOUR)
    for answer in [(0, 5, b"old"), (1, 7, b"new"), (2, 7, b"new")]:
        assert collector.add(*answer) is None
    assert collector.behind == [0]
    assert collector.add(0, 7, b"new") == (b"new", 7)


def test_a_replica_has_one_vote_however_often_it_answers():
    assert asked((0, 5, b"x"), (0, 5, b"x"), (0, 5, b"x"), (1, 5, b"x")) is None


def test_when_all_are_equally_far_and_disagree_the_read_is_given_up():
    collector = ReadCollector(FOUR)
    for answer in [(0, 5, b"x"), (1, 5, b"x"), (2, 5, b"y"), (3, 5, b"z")]:
        assert collector.add(*answer) is None
    assert collector.is_split


def test_equal_results_of_a_quorum_are_not_enough():
    """A key was written (seq 6, completed) and written back (seq 10, known to replica 0 alone so far).

    Replica 0 is ahead, replica 1 behind, and both say what was there at first; 3 lies in their favour.  Believed, a
    later read that meets 1, 2 and 3 at 7 would go back to what was written at 6.
    """
    assert asked((0, 10, b"first"), (1, 5, b"first"), (3, 10, b"first")) is None
    assert asked((0, 10, b"first"), (1, 5, b"first"), (3, 5, b"first"), (2, 7, b"second")) is None


@pytest.mark.parametrize("n", [4, 7])
@given(data=st.data())
def test_no_f_liars_make_a_client_believe_what_no_correct_replica_answered(n, data):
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
        assert agreed.result in {b"%d" % seq for seq in honest}


# --- linearizability, by brute force: correct replicas of one register that execute whenever they like


def run_of(seed: int, *, replies: int, believe, waits: bool = False) -> bool:
    """Whether what sequential clients were told is linearizable; `replies` complete a write.

    With `waits` a replica answers a read after it has executed what it had prepared.  Before any replica executes a
    write, a quorum has prepared it: the liar and two others.

    Writes alternate between two values.  One client acts at a time, so a read must return the value of a position not
    before that of any earlier read or completed write, and not after what was proposed.
    """
    chance = random.Random(seed)
    n, liar = 4, 3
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
            if chance.random() < 0.5:  # its client waits for the result: the liar answers at once
                for replica in chance.sample(range(3), replies - 1):
                    execute(replica, mine)
                at_least = mine
            continue
        if waits:
            executed = [max(at, promised) for at, promised in zip(executed, prepared, strict=True)]
        answers = [(replica, at, values[at]) for replica, at in enumerate(executed)]
        lie = chance.choice(values)
        answers.append((liar, chance.choice([0, at_least, len(values), *executed]), lie))
        chance.shuffle(answers)
        result = believe(answers[: chance.choice([3, 4])], n)
        if result is None:
            continue
        places = [at for at in range(at_least, len(values)) if values[at] == result]
        if not places:
            return False
        at_least = places[0]
    return True


def by_state(answers, n: int) -> bytes | None:
    agreed = asked(*answers, quorums=Quorums.of(n))
    return None if agreed is None else agreed.result


def by_result_alone(answers, n: int) -> bytes | None:
    said = [result for _, _, result in answers]
    return next((result for result in said if said.count(result) >= Quorums.of(n).quorum), None)


def test_reads_are_linearizable_with_a_liar_and_laggards():
    assert all(run_of(seed, replies=FOUR.quorum, believe=by_state) for seed in range(3000))


def test_reads_are_not_linearizable_if_writes_are_accepted_on_f_plus_one_replies():
    """Berger et al., SRDS 2021: the known counter-example, found by the search that the rule above survives."""
    assert not all(run_of(seed, replies=FOUR.weak, believe=by_state) for seed in range(3000))


def test_reads_are_linearizable_if_each_replica_first_executes_its_prepared_batches():
    """So a client may ask how far the store is on a cluster without `fast_reads`."""
    assert all(run_of(seed, replies=FOUR.weak, believe=by_state, waits=True) for seed in range(3000))


def test_reads_are_not_linearizable_if_results_are_compared_without_sequence_numbers():
    assert not all(run_of(seed, replies=FOUR.quorum, believe=by_result_alone) for seed in range(3000))


# --- the rule for ordered operations


def test_on_a_cluster_with_fast_reads_an_ordered_result_takes_a_quorum():
    request = signed_request(b"x")
    outcome = outcome_of(request)
    with_fast, without = ReplyCollector(request, FOUR, fast_reads=True), ReplyCollector(request, FOUR)
    assert [with_fast.add(replica, reply_of(outcome, replica)) is not None for replica in range(3)] == [0, 0, 1]
    assert [without.add(replica, reply_of(outcome, replica)) is not None for replica in range(2)] == [0, 1]


def test_on_such_a_cluster_nothing_is_sent_to_fewer_than_a_quorum_of_connections():
    world = World(fast_reads=True)
    world.connections.down.update({2, 3})
    world.dispatcher.flush(world.now)
    assert world.take() == []
    world.connections.down.remove(2)
    world.dispatcher.on_connected(2, world.now)
    assert len(world.take()) == 1


@pytest.mark.parametrize(("round_trip_s", "expected"), [(None, 0.1), (0.001, 0.1), (0.1, 0.4), (9.0, 1.0)])
def test_how_long_a_read_waits_follows_the_round_trips_within_bounds(round_trip_s, expected):
    assert fast_read_timeout(round_trip_s) == pytest.approx(expected)


class Asked:
    """Connections that record the replicas that were asked."""

    def __init__(self) -> None:
        self.replicas: list[int] = []

    def send(self, replica: int, frame: bytes) -> None:
        self.replicas.append(replica)

    def is_up(self, replica: int) -> bool:
        return True

    def is_answering(self, replica: int) -> bool:
        return False

    def describe_errors(self) -> str:
        return ""


async def test_a_replica_that_answers_again_and_again_uses_up_no_turn_of_one_that_is_behind():
    connections = Asked()
    reads = FastReader(FOUR, connections, count(1))
    reading = asyncio.ensure_future(reads.read(b"get", timeout_s=20))
    await asyncio.sleep(0)
    for replica in (0, 1):
        reads.on_answer(replica, QueryAnswer(1, 5, b"new"))
    for _ in range(2 * ROUNDS_MAX):
        reads.on_answer(3, QueryAnswer(1, 0, b"lie"))
    await asyncio.sleep(0.05)
    connections.replicas.clear()
    reads.on_answer(2, QueryAnswer(1, 4, b"old"))
    async with asyncio.timeout(10):
        while 2 not in connections.replicas:  # noqa: ASYNC110 (nobody signals it)
            await asyncio.sleep(0)
    reads.on_answer(2, QueryAnswer(1, 5, b"new"))
    assert await reading == (b"new", 5)
