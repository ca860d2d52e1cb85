"""State transfer from distant peers while new checkpoints keep becoming stable and one peer is faulty."""

from typing import Any

import pytest

from bft.consensus import effects
from bft.kv import encode_put
from bft.protocol.messages import (
    Checkpoint,
    CheckpointCertificate,
    FetchState,
    StableCheckpoint,
    StateChunk,
    Status,
)
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import Stage, sent

LAGGARD = 1
NEVER = 10**18
LONG = bytes(600)  # a value long enough to be stored in its own block


class Donor(Stage):
    """A replica that stands in for all correct peers. It takes a checkpoint every four batches."""

    def __init__(self) -> None:
        super().__init__(n=4, me=2)
        self.stable = CheckpointCertificate(())
        self.leased: set[int] = set()  # the peers that keep the checkpoint for the lagging replica
        self.order(1, register())
        for seq in (2, 3, 4):
            self._put(seq, 100)
        self._certify()

    def four_more(self) -> None:
        for seq in range(self.stable.seq + 1, self.stable.seq + 5):
            self._put(seq, 3)
        self._certify()

    def answer(self, peer: int, question: FetchState) -> StateChunk:
        """Reply like a correct peer, which drops an old checkpoint unless the lagging replica is reading it."""
        if question.seq < self.stable.seq and peer not in self.leased:
            return StateChunk(question.seq, ())
        reader = LAGGARD if peer == self.me else peer  # each peer has a separate lease for the lagging replica
        chunk: StateChunk = sent(self.receive(reader, question), StateChunk)[0]
        self.leased.add(peer)
        return chunk

    def _put(self, seq: int, keys: int) -> None:
        self.order(seq, operation(seq, *[encode_put(b"%d-%d" % (seq, i), LONG) for i in range(keys)]))

    def _certify(self) -> None:
        own = sent(self.effects, Checkpoint)[-1]
        self.stable = CheckpointCertificate(
            tuple(self.checkpoint(r, seq=own.seq, root=own.root) for r in range(4) if r != LAGGARD)
        )
        self.receive(0, StableCheckpoint(self.stable))


def catches_up(faulty: int, behaviour: str, *, round_trip: int, every: int = NEVER, nodes: int) -> bool:
    """Return whether the transfer completes within a minute. A checkpoint becomes stable once per ``every`` ns."""
    donor, laggard = Donor(), Stage(n=4, me=LAGGARD, transfer_nodes_max=nodes)
    on_the_way: list[tuple[int, int, Any]] = []  # (arrival time, peer, message)

    def sends(happened: list[Any]) -> None:
        for effect in happened:
            if not (isinstance(effect, effects.Send) and isinstance(effect.message, FetchState)):
                continue
            if effect.to != faulty:
                on_the_way.append((laggard.now.monotonic_ns + round_trip // 2, effect.to, effect.message))
            elif behaviour == "sends single nodes":
                one = StateChunk(effect.message.seq, donor.answer(faulty, effect.message).nodes[:1])
                on_the_way.append((laggard.now.monotonic_ns + 900 * MS, faulty, one))
            elif behaviour == "sends no nodes":
                sends(laggard.receive(faulty, StateChunk(effect.message.seq, ())))

    sends(laggard.receive(0, StableCheckpoint(donor.stable)))
    following = every
    while laggard.now.monotonic_ns < 60 * SECOND and not laggard.replica.last_executed:
        sends(laggard.wait(50 * MS))
        donor.now = laggard.now
        now = laggard.now.monotonic_ns
        if now >= following:
            following += every
            donor.four_more()
            on_the_way.append((now + round_trip // 2, 0, StableCheckpoint(donor.stable)))
        for arrival in [arrival for arrival in on_the_way if arrival[0] <= now]:
            on_the_way.remove(arrival)
            _, peer, message = arrival
            if isinstance(message, FetchState):
                on_the_way.append((now + round_trip // 2, peer, donor.answer(peer, message)))
            else:
                sends(laggard.receive(peer, message))
    return laggard.replica.last_executed > 0


@pytest.mark.parametrize("liar", [0, 3])
def test_state_transfer_completes_despite_a_peer_that_sends_one_block_per_reply(liar: int) -> None:
    """This would fail if, after each reply, the same peer were asked for all missing blocks that fit in a query."""
    assert catches_up(liar, "sends single nodes", round_trip=100 * MS, every=800 * MS, nodes=64)


@pytest.mark.parametrize("liar", [0, 3])
def test_state_transfer_completes_despite_a_peer_that_sends_empty_replies(liar: int) -> None:
    """If an empty reply made the replica switch checkpoints, the correct peers' replies would always come too late."""
    assert catches_up(liar, "sends no nodes", round_trip=200 * MS, every=800 * MS, nodes=8)


def test_state_transfer_completes_despite_a_dead_peer_and_frequent_checkpoints() -> None:
    assert catches_up(0, "is dead", round_trip=200 * MS, every=300 * MS, nodes=8)


def test_state_transfer_uses_replies_that_arrive_after_the_next_query() -> None:
    assert catches_up(0, "is dead", round_trip=1900 * MS, nodes=8)


# --- round trips that are longer than the time between checkpoints

CHECKPOINT_INTERVAL_NS = 200 * MS


def caught_up_by(round_trip: int, *, liar: str = "", seconds: int = 60) -> int:
    """Return the sequence number that the lagging replica reaches under load. All peers but the liar are correct."""
    donor, laggard = Donor(), Stage(n=4, me=LAGGARD)
    on_the_way: list[tuple[int, int, Any]] = []  # (arrival time, peer, message)

    def sends(happened: list[Any]) -> None:
        arrives = laggard.now.monotonic_ns + round_trip // 2
        for effect in happened:
            if isinstance(effect, effects.Send) and isinstance(effect.message, FetchState):
                if effect.to == 3 and liar == "sends no nodes":
                    on_the_way.append((laggard.now.monotonic_ns + MS, 3, StateChunk(effect.message.seq, ())))
                else:
                    on_the_way.append((arrives, effect.to, effect.message))
            elif isinstance(effect, effects.Broadcast) and isinstance(effect.message, Status):
                on_the_way.append((arrives, 0, effect.message))

    following = 0
    while laggard.now.monotonic_ns < seconds * SECOND and not laggard.replica.last_executed:
        now = laggard.now.monotonic_ns
        if now >= following:
            following += CHECKPOINT_INTERVAL_NS
            donor.four_more()
            on_the_way.append((now + round_trip // 2, 0, StableCheckpoint(donor.stable)))
        for arrival in [arrival for arrival in on_the_way if arrival[0] <= now]:
            on_the_way.remove(arrival)
            _, peer, message = arrival
            if isinstance(message, FetchState):
                donor.now = laggard.now
                (chunk,) = sent(donor.receive(LAGGARD, message), StateChunk)
                on_the_way.append((now + round_trip // 2, peer, chunk))
            elif isinstance(message, Status):
                donor.now = laggard.now
                donor.receive(LAGGARD, message)
            else:
                sends(laggard.receive(peer, message))
        sends(laggard.wait(20 * MS))
    return laggard.replica.last_executed


@pytest.mark.parametrize("round_trip", [100 * MS, 500 * MS, 900 * MS])
def test_state_transfer_completes_under_load_despite_long_round_trips(round_trip: int) -> None:
    assert caught_up_by(round_trip)


def test_state_transfer_completes_despite_long_round_trips_and_empty_replies() -> None:
    assert caught_up_by(600 * MS, liar="sends no nodes")


def states_kept(donor: Donor) -> int:
    """Return the number of checkpoints whose state the replica still holds."""
    application: Any = donor.executor.state
    return sum(application.checkpoints.root_at(seq) is not None for seq in range(donor.replica.last_executed + 1))


def test_a_replica_keeps_at_most_one_extra_checkpoint_for_lagging_peers() -> None:
    honest, donor = Donor(), Donor()
    most = {honest: 0, donor: 0}
    for _ in range(40):
        for stage, before in most.items():
            stage.four_more()
            most[stage] = max(before, states_kept(stage))
        for liar in (0, 1, 3):
            donor.receive(liar, Status(0, True, 0, 4 * 10**9, 1))
    assert most[donor] <= most[honest] + 1


def test_the_additional_checkpoint_is_dropped_when_no_peer_is_behind_any_more() -> None:
    donor = Donor()
    donor.receive(1, Status(0, True, 0, 4, 1))
    for _ in range(20):
        donor.four_more()
    more = states_kept(donor)
    donor.wait(40 * SECOND)
    donor.four_more()
    assert states_kept(donor) < more


def test_a_reader_can_pin_an_old_checkpoint_for_at_most_ten_minutes() -> None:
    """Otherwise a faulty peer could keep deleted data on the disk of every correct replica forever."""
    donor, is_served = Donor(), []
    for _ in range(36):
        (chunk,) = sent(donor.receive(LAGGARD, FetchState(4, (b"",))), StateChunk)
        is_served.append(bool(chunk.nodes))
        donor.wait(20 * SECOND)
        donor.four_more()
    assert is_served == [True] * 31 + [False] * 5


def test_an_idle_replica_releases_a_replaced_checkpoint_when_its_reader_has_finished() -> None:
    """Deleted data used to stay on the full disks of an idle cluster if a peer had just fetched the state."""
    honest, donor = Donor(), Donor()
    donor.receive(LAGGARD, FetchState(4, (b"",)))
    honest.four_more()
    donor.four_more()
    assert states_kept(donor) == states_kept(honest) + 1
    donor.wait(40 * SECOND)
    assert states_kept(donor) == states_kept(honest)


def test_a_peer_and_a_backup_job_each_pin_only_one_checkpoint() -> None:
    honest, donor = Donor(), Donor()
    for _ in range(10):
        for seq in range(donor.stable.seq, 0, -4):
            donor.receive(LAGGARD, FetchState(seq, (b"",)))
        for seq in range(4, donor.stable.seq + 1, 4):
            donor.replica.read_state(FetchState(seq, (b"",)), donor.now)
        honest.four_more()
        donor.four_more()
    assert states_kept(donor) == states_kept(honest) + 2
