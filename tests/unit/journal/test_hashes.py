"""A replica permanently keeps the hashes that prove any two checkpoints consistent, and repairs them from peers."""

from collections.abc import Callable
from itertools import combinations

import pytest

from bft.common.codec import FetchHashes, Hashes
from bft.execution.kept_journal import KeptJournal
from bft.journal.hashes import Run
from bft.journal.segments import NotKept
from bft.replica.rounds.hash_fetch import HashFetch
from bft.sim.machine.journal import MemoryJournal
from bft_crypto import merkle
from bft_crypto.merkle import Edge

Answer = Callable[[int], bytes | None]  # a peer's run for a size; None if it is silent
LEAVES = [b"%d" % number for number in range(120)]
INTERVAL = 12


def executed(interval: int = INTERVAL) -> KeptJournal:
    """A journal that has had no room for any segment."""
    kept = KeptJournal(MemoryJournal(), interval=interval, bytes_max=1)
    edge = Edge()
    for leaf in LEAVES:
        kept.on_entry(edge, leaf, b"record")
        edge = edge.extended(leaf)
    kept.on_certified(edge)
    return kept


def hashes_after_a_pass(kept: KeptJournal, *peers: Answer) -> HashFetch:
    asked: list[tuple[int, FetchHashes]] = []
    fetch = HashFetch(kept, lambda: range(len(peers)), lambda peer, question: asked.append((peer, question)))
    fetch.on_certified(0)
    for _ in range(20):
        fetch.run(now_ns := fetch.due_ns)
        while asked:
            peer, question = asked.pop()
            if (run := peers[peer](question.size)) is not None:
                fetch.on_answer(peer, Hashes(question.size, run), now_ns)
    return fetch


def transferred() -> KeptJournal:
    kept = KeptJournal(MemoryJournal(), interval=INTERVAL, bytes_max=1)
    kept.on_certified(executed().certified)
    return kept


def honest(size: int) -> bytes:
    return executed().run_before(size).encode()


def forging(size: int) -> bytes:
    run = executed().run_before(size)
    return Run(run.before, run.width, (bytes(range(32)), *run.hashes[1:])).encode()


@pytest.mark.parametrize("interval", [5, 8, 12, 40])
def test_consistency_between_checkpoints_is_provable_without_any_segments(interval):
    kept = executed(interval)
    assert not kept.files.firsts
    for old, new in combinations(range(interval, len(LEAVES) + 1, interval), 2):
        proof = merkle.consistency_proof(kept.hashes.edge_at(old), new, kept.hashes.subtree)
        assert merkle.verify_consistency(old, merkle.root(LEAVES[:old]), new, merkle.root(LEAVES[:new]), proof)


def test_hashes_beyond_the_certified_tree_are_not_served():
    kept = executed()
    kept.certified = kept.hashes.edge_at(60)
    with pytest.raises(NotKept):
        kept.run_before(72)


@pytest.mark.parametrize("liar", [forging, lambda _: b"", lambda _: b"\xc1", lambda _: None])
def test_after_a_state_transfer_one_correct_peer_supplies_all_hashes(liar):
    kept = transferred()
    assert hashes_after_a_pass(kept, liar, liar, honest).is_whole
    assert kept.run_before(120) == executed().run_before(120)


def test_forged_hashes_are_never_kept():
    kept = transferred()
    assert not hashes_after_a_pass(kept, forging).is_whole
    with pytest.raises(NotKept):
        kept.hashes.node(0, kept.hashes.unit)


def test_a_damaged_hash_is_found_and_replaced():
    kept = executed()
    kept.files.hashes.write(64, b"damage")
    assert hashes_after_a_pass(kept, honest).is_whole
    assert kept.run_before(120) == executed().run_before(120)
