"""A lagging replica on slow links receives each block and each batch about once, even with a faulty peer."""

from collections.abc import Callable
from functools import cache
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import pytest

from bft.consensus import effects
from bft.kv import encode_put
from bft.protocol.messages import (
    Batches,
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

LAGGARD, FAULTY, PEERS = 1, 3, (0, 2, 3)
STATE_BYTES = 8_100_000
SLOW_NS = 2000  # per byte: 4 Mbit/s
FAST_NS = 80  # 100 Mbit/s
LAST = 10  # the sequence number of the donor's last batch
Answer = StateChunk | Batches
Fault = Callable[[Answer], tuple[int, Answer | None]]  # maps the true reply to a delay and the faulty reply


@cache
def donor_of(value_bytes: int, interval: int) -> Stage:
    donor = Stage(n=4, me=2, checkpoint_interval=interval)
    donor.order(1, register())
    for seq in range(2, LAST + 1):
        keys = range(STATE_BYTES // (LAST - 1) // value_bytes)
        donor.order(seq, operation(seq, *[encode_put(b"%d-%d" % (seq, i), bytes(value_bytes)) for i in keys]))
    return donor


def size_of(answer: Answer) -> int:
    if isinstance(answer, Batches):
        return sum(certified.batch.size for certified in answer.batches)
    return sum(len(block) for _, block in answer.nodes)


class Outcome(NamedTuple):
    moved: float  # the bytes that correct peers sent, as a multiple of the state's size
    took_ns: int


def catch_up(
    by: str, value_bytes: int, *, byte_ns: int = SLOW_NS, is_shared: bool = False, fault: Fault | None = None
) -> Outcome:
    """Simulate a catch-up, and return its traffic and duration.

    Each link transmits one reply at a time. If `is_shared` is set, all peers share one link. A faulty peer's replies
    bypass the links.
    """
    interval = LAST if by == "state" else 2 * LAST
    donor, laggard = donor_of(value_bytes, interval), Stage(n=4, me=LAGGARD, checkpoint_interval=interval)
    on_the_way: list[tuple[int, int, int, Any]] = []  # (arrival time, tie-breaker, peer, message)
    numbers, busy_until_ns, moved = count(), dict.fromkeys(PEERS, 0), 0

    def send(peer: int, message: Any, size: int = 0) -> None:
        link = PEERS[0] if is_shared else peer
        busy_until_ns[link] = max(busy_until_ns[link], laggard.now.monotonic_ns + 10 * MS) + size * byte_ns
        heappush(on_the_way, (busy_until_ns[link], next(numbers), peer, message))

    def answer(happened: list[Any]) -> None:
        nonlocal moved
        for effect in happened:
            if isinstance(effect, effects.Send) and isinstance(effect.message, FetchState | FetchBatches):
                true: Answer = donor.receive(LAGGARD, effect.message)[0].message
                if fault is None or effect.to != FAULTY:
                    moved += size_of(true)
                    send(effect.to, true, size_of(true))
                elif (lie := fault(true))[1] is not None:
                    heappush(on_the_way, (laggard.now.monotonic_ns + lie[0], next(numbers), FAULTY, lie[1]))
            elif isinstance(effect, effects.Broadcast) and isinstance(effect.message, Status) and by == "batches":
                for peer in PEERS:
                    send(peer, Status(0, True, LAST, 0, 1))

    if by == "state":
        root = sent(donor.effects, Checkpoint)[0].root
        votes = tuple(laggard.checkpoint(peer, seq=LAST, root=root) for peer in PEERS)
        answer(laggard.receive(0, StableCheckpoint(CheckpointCertificate(votes))))
    while laggard.replica.last_executed < LAST:
        assert laggard.now.monotonic_ns < 300 * SECOND
        answer(laggard.wait(10 * MS))
        while on_the_way and on_the_way[0][0] <= laggard.now.monotonic_ns:
            answer(laggard.receive(*heappop(on_the_way)[2:]))
    return Outcome(moved / STATE_BYTES, laggard.now.monotonic_ns)


def first_item(answer: Answer) -> Answer:
    return Batches(answer.batches[:1]) if isinstance(answer, Batches) else StateChunk(answer.seq, answer.nodes[:1])


def later_items(answer: Answer) -> Answer:
    return Batches(answer.batches[1:]) if isinstance(answer, Batches) else StateChunk(answer.seq, answer.nodes[1:])


FAULTS: dict[str, Fault] = {
    "silent": lambda _: (0, None),
    "silent after small answers": lambda true: (MS, true if size_of(true) < 20_000 else None),
    "drips": lambda true: (900 * MS, first_item(true)),
    "late": lambda true: (5 * SECOND, true),
    "paced to overtake": lambda true: (450 * MS, true),
    "withholds the first": lambda true: (MS, true if size_of(true) < 20_000 else later_items(true)),
}


@pytest.mark.parametrize("is_shared", [False, True], ids=["three links", "one link"])
@pytest.mark.parametrize("value_bytes", [4000, 100_000, 900_000])
def test_state_transfer_saturates_slow_links_with_little_duplicate_data(value_bytes: int, is_shared: bool) -> None:
    outcome = catch_up("state", value_bytes, is_shared=is_shared)
    assert outcome.moved < 1.2
    assert outcome.took_ns < 1.2 * STATE_BYTES * SLOW_NS / (1 if is_shared else 3) + 2 * SECOND


@pytest.mark.parametrize("is_shared", [False, True], ids=["three links", "one link"])
def test_fetching_batches_over_slow_links_transfers_little_duplicate_data(is_shared: bool) -> None:
    assert catch_up("batches", 100_000, is_shared=is_shared).moved < 1.4


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("by", "value_bytes"), [("state", 4000), ("state", 900_000), ("batches", 100_000)])
def test_a_faulty_peer_causes_little_duplicate_traffic_during_catch_up(by: str, value_bytes: int, fault: str) -> None:
    assert catch_up(by, value_bytes, fault=FAULTS[fault]).moved < 1.25


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("by", "value_bytes"), [("state", 4000), ("state", 900_000), ("batches", 100_000)])
def test_a_faulty_peer_delays_catch_up_by_about_one_timeout_at_most(by: str, value_bytes: int, fault: str) -> None:
    undisturbed = catch_up(by, value_bytes, byte_ns=FAST_NS)
    assert catch_up(by, value_bytes, byte_ns=FAST_NS, fault=FAULTS[fault]).took_ns < undisturbed.took_ns + 1500 * MS
