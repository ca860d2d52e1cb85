"""A faulty peer cannot prevent a lagging replica (replica 1 in these tests) from catching up."""

from typing import Any

import pytest

from bft.consensus import effects
from bft.consensus.events import Instant, SnapshotSaved
from bft.kv import encode_put
from bft.protocol.messages import (
    Batches,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    FetchBatches,
    FetchState,
    StableCheckpoint,
    StateChunk,
    Status,
)
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import Stage, sent


@pytest.fixture
def donor() -> Stage:
    """Replica 2 after four batches, with a state of a few hundred blocks."""
    stage = Stage(n=4, me=2)
    stage.order(1, register())
    for seq in range(2, 5):
        stage.order(seq, operation(seq, *[encode_put(b"%d-%d" % (seq, i), bytes(600)) for i in range(100)]))
    return stage


def asked(happened: list[Any], question: type = FetchState) -> list[int]:
    """Return the peers that were sent a message of the given type."""
    return [e.to for e in happened if isinstance(e, effects.Send) and isinstance(e.message, question)]


def certificate(stage: Stage) -> CheckpointCertificate:
    (own,) = sent(stage.effects, Checkpoint)
    return CheckpointCertificate(tuple(stage.checkpoint(r, seq=own.seq, root=own.root) for r in (0, 2, 3)))


def test_a_peer_that_trickles_blocks_does_not_prevent_retries_to_other_peers(donor: Stage) -> None:
    """The first replies from the correct peers are lost, and the liar sends one block just before each timeout."""
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    peers: list[int] = []
    for _ in range(20):
        happened = laggard.wait(900 * MS)
        peers += asked(happened)
        to_liar = [
            e.message
            for e in laggard.effects
            if isinstance(e, effects.Send) and e.to == 3 and isinstance(e.message, FetchState)
        ]
        if to_liar:
            (whole,) = sent(donor.receive(1, FetchState(4, to_liar[-1].names)), StateChunk)
            new = laggard.receive(3, StateChunk(4, whole.nodes[:1]))
            peers += asked(new)
    assert peers.count(0) > 1 or peers.count(2) > 1


def test_the_first_block_of_a_state_is_requested_from_all_peers(donor: Stage) -> None:
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    assert sorted(asked(laggard.wait(1 * SECOND))) == [0, 2, 3]


def test_blocks_outstanding_at_slow_peers_are_requested_from_an_idle_peer(donor: Stage) -> None:
    laggard = Stage(n=4, me=1)
    happened = laggard.receive(3, StableCheckpoint(certificate(donor))) + laggard.wait(1 * SECOND)
    while 0 in asked(happened):  # the other peers never answer
        (query,) = [e.message for e in happened if asked([e]) == [0]]
        (answer,) = sent(donor.receive(1, query), StateChunk)
        happened = laggard.receive(0, answer)
    assert laggard.replica.last_executed == 4


def test_a_liar_cannot_pin_a_state_transfer_to_an_old_checkpoint(
    donor: Stage,
) -> None:
    """The correct peers have moved on and send empty replies, while the liar sends one block at a time."""
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    laggard.wait(1 * SECOND)
    for peer in (0, 2):
        laggard.receive(peer, StateChunk(4, ()))
    newer = CheckpointCertificate(tuple(laggard.checkpoint(r, seq=8, root=bytes(32)) for r in (0, 2, 3)))
    laggard.receive(0, StableCheckpoint(newer))
    targets: list[int] = []
    for _ in range(20):
        happened = laggard.wait(900 * MS)
        targets += [m.seq for m in sent(happened, FetchState)]
        to_liar = [
            e.message
            for e in laggard.effects
            if isinstance(e, effects.Send) and e.to == 3 and isinstance(e.message, FetchState)
        ]
        if to_liar:
            (whole,) = sent(donor.receive(1, FetchState(4, to_liar[-1].names)), StateChunk)
            targets += [m.seq for m in sent(laggard.receive(3, StateChunk(4, whole.nodes[:1])), FetchState)]
    assert 8 in targets


def test_a_peer_that_trickles_batches_does_not_prevent_a_state_transfer(donor: Stage) -> None:
    """Only the liar claims to have the old batches, and each one that it sends looks like progress."""
    laggard = Stage(n=4, me=1)
    newer = CheckpointCertificate(tuple(laggard.checkpoint(r, seq=400, root=bytes(32)) for r in (0, 2, 3)))
    for peer in (0, 2):
        laggard.receive(peer, Status(0, True, 400, 400, 380))
    laggard.receive(3, Status(0, True, 400, 400, 1))
    laggard.receive(0, StableCheckpoint(newer))
    happened: list[Any] = []
    for _ in range(100):
        happened += laggard.wait(200 * MS)
        happened += laggard.receive(3, next_batch(laggard))
    assert sent(happened, FetchState)


def next_batch(stage: Stage) -> Batches:
    """Return the next batch that the replica needs, with its COMMITs."""
    seq = stage.replica.last_executed + 1
    batch = stage.batch(seq)
    commits = tuple(stage.commit(r, seq=seq, digest=batch.digest) for r in (0, 2, 3))
    return Batches((CertifiedBatch(batch, commits),))


def test_peers_that_sent_an_empty_reply_are_asked_again_later(donor: Stage) -> None:
    """Found by seed 57, n = 4: the correct peers did not hold the checkpoint yet, and only the silent liar was left."""
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    laggard.wait(1 * SECOND)
    for peer in (0, 2):
        laggard.receive(peer, StateChunk(4, ()))
    happened = laggard.wait(5 * SECOND)
    assert set(asked(happened)) >= {0, 2}


def test_a_late_reply_is_not_held_against_its_sender(donor: Stage) -> None:
    """Found by seed 57, n = 4."""
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    happened = laggard.wait(1 * SECOND)
    root, *_ = [m for m in sent(happened, FetchState) if m.names == (b"",)]
    (answer,) = sent(donor.receive(1, FetchState(4, (b"",))), StateChunk)
    questions = [e for e in happened if isinstance(e, effects.Send) and e.message == root]
    happened = laggard.receive(questions[0].to, answer)
    late = laggard.receive(asked(happened)[0], answer)
    assert [e.reason for e in late if isinstance(e, effects.Rejected)] == ["not asked for"]


def test_fetched_batches_that_arrive_late_are_still_accepted() -> None:
    """With a round trip of 700 ms, each reply arrives after the next peer has already been asked."""
    laggard = Stage(n=4, me=1)
    for peer in (0, 2, 3):
        laggard.receive(peer, Status(0, True, 3, 0, 1))
    answers: list[tuple[int, int]] = []  # (arrival time, peer)
    for _ in range(100):
        happened = laggard.wait(50 * MS)
        now = laggard.now.monotonic_ns
        answers += [(now + 700 * MS, peer) for peer in asked(happened, FetchBatches)]
        for _, peer in [answer for answer in answers if answer[0] <= now]:
            laggard.receive(peer, next_batch(laggard))
        answers = [answer for answer in answers if answer[0] > now]
    assert laggard.replica.last_executed >= 3


def test_state_blocks_that_arrive_after_the_timeout_are_still_accepted(donor: Stage) -> None:
    """Every reply takes 1.5 s. Other peers are asked after the timeout, but a valid block is still accepted."""
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    answers: list[tuple[int, int, FetchState]] = []  # (arrival time, peer, query)
    for _ in range(600):
        happened = laggard.wait(50 * MS)
        for _, peer, question in [answer for answer in answers if answer[0] <= laggard.now.monotonic_ns]:
            (chunk,) = sent(donor.receive(1, question), StateChunk)
            happened += laggard.receive(peer, chunk)
        now = laggard.now.monotonic_ns
        answers = [answer for answer in answers if answer[0] > now]
        answers += [
            (now + 1500 * MS, e.to, e.message)
            for e in happened
            if isinstance(e, effects.Send) and isinstance(e.message, FetchState)
        ]
    assert laggard.replica.last_executed == 4


def test_a_duplicate_reply_is_not_mistaken_for_the_next_reply(donor: Stage) -> None:
    """Found by seed 15, n = 7: a peer that had answered every query was treated as a liar."""
    laggard = Stage(n=4, me=1)
    happened = laggard.receive(3, StableCheckpoint(certificate(donor))) + laggard.wait(1 * SECOND)
    first, *_ = [e for e in happened if isinstance(e, effects.Send) and isinstance(e.message, FetchState)]
    (answer,) = sent(donor.receive(1, first.message), StateChunk)
    happened = laggard.receive(first.to, answer)
    (second,) = [e for e in happened if isinstance(e, effects.Send) and e.to == first.to]
    again = laggard.receive(first.to, answer)
    (answer,) = sent(donor.receive(1, second.message), StateChunk)
    happened = laggard.receive(first.to, answer)
    assert [e.reason for e in again if isinstance(e, effects.Rejected)] == ["not asked for"]
    assert [e for e in happened if isinstance(e, effects.Rejected)] == []


def test_state_transfer_tries_every_peer_even_if_most_are_silent(donor: Stage) -> None:
    """Found by seed 15, n = 7: the replica alternated between two dead peers forever, and never asked two others."""
    laggard = Stage(n=4, me=1)
    happened = laggard.receive(3, StableCheckpoint(certificate(donor))) + laggard.wait(1 * SECOND)
    peers = asked(happened)
    laggard.receive(peers[0], StateChunk(4, ()))
    for _ in range(8):
        happened = laggard.wait(1 * SECOND)
        peers += asked(happened)
    assert set(peers) == {0, 2, 3}


def test_two_liars_cannot_stall_the_transfer_of_a_large_block() -> None:
    """Replicas 0 and 2 of seven answer only probes, so each looks idle whenever a query to the other is overdue."""
    donor, laggard = Stage(n=7, me=3), Stage(n=7, me=1)
    donor.order(1, register())
    for seq in range(2, 5):
        donor.order(seq, operation(seq, encode_put(b"%d" % seq, bytes(100_000 if seq == 2 else 1))))
    root = sent(donor.effects, Checkpoint)[0].root
    votes = tuple(laggard.checkpoint(replica, seq=4, root=root) for replica in range(2, 7))
    laggard.receive(3, StableCheckpoint(CheckpointCertificate(votes)))
    for _ in range(50):
        happened = laggard.wait(200 * MS)
        for effect in happened:  # the list grows during the loop
            if asked([effect]) and (effect.to > 2 or effect.message.names == (b"",)):
                happened.extend(laggard.receive(effect.to, *sent(donor.receive(1, effect.message), StateChunk)))
    assert laggard.replica.last_executed == 4


def test_a_repeated_request_for_batches_is_answered_immediately(donor: Stage) -> None:
    """The first reply may have been lost, and delaying the second would cost the lagging replica seconds."""
    for after in (0, 2, 0, 0):
        assert [e for e in donor.receive(1, FetchBatches(after)) if isinstance(e, effects.Send)]


def test_checkpoint_votes_wait_until_the_fetched_state_is_on_disk(donor: Stage) -> None:
    """Two replicas with unsaved states once made a checkpoint stable together with a third, which was then lost.

    After a crash, no replica had the state.
    """
    laggard = Stage(n=4, me=1)
    laggard.receive(3, StableCheckpoint(certificate(donor)))
    happened = laggard.wait(1 * SECOND)
    for effect in happened:  # the list grows during the loop
        if asked([effect]):
            happened.extend(laggard.receive(effect.to, *sent(donor.receive(1, effect.message), StateChunk)))
    laggard.now = Instant(laggard.now.monotonic_ns, donor.now.wall_ns)
    votes = [sent(laggard.order(seq, operation(seq)), Checkpoint) for seq in range(5, 9)]
    assert votes == [[]] * 4
    (vote,) = sent(laggard.step(SnapshotSaved(4)), Checkpoint)
    assert vote.seq == 8


@pytest.mark.parametrize(("ahead", "fetches"), [((2, 3), True), ((0,), False)], ids=["f + 1 peers", "a liar"])
def test_a_lagging_replica_fetches_batches_even_while_making_slow_progress(
    ahead: tuple[int, ...], fetches: bool
) -> None:
    """Otherwise a faulty primary could keep its successor lagging by a whole window of expensive batches."""
    laggard = Stage(n=4, me=1, checkpoint_interval=64)
    for seq in range(1, 21):
        laggard.commit_batch(seq)
        for peer in ahead:
            laggard.receive(peer, Status(0, True, 60, 0, 1))
        laggard.wait(100 * MS)
    assert bool(asked(laggard.effects, FetchBatches)) is fetches
