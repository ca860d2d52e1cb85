"""Despite target changes and crashes, a state transfer makes progress and uses about one extra state's space."""

import random
from collections.abc import Iterable

import pytest

from bft.state import remnants
from bft.state.blocks import REMNANTS, MemoryBlockStore
from bft.state.snapshot import Snapshot
from bft.state.store import Store
from bft.state.transfer import StateSync, answer_for
from tests.helpers.seeds import some_of
from tests.unit.state.trees import (
    ANY_BYTES,
    LONG,
    CountingStore,
    key,
    names_of_kind,
    operate,
    reachable,
    stored,
)

KEYS = 300


class SourceReplicas:
    """The other replicas, which keep every checkpoint."""

    def __init__(self, keys: int = KEYS) -> None:
        self._store, self._writes = Store(), 0
        self.newest = self.change(range(keys))

    def change(self, numbers: Iterable[int]) -> Snapshot:
        self._writes += 1
        operate(self._store, {key(number): LONG + b"%d" % self._writes for number in numbers})
        self.newest = self._store.checkpoint()
        return self.newest


class Laggard:
    def __init__(self) -> None:
        self.disk = CountingStore()
        self.fetched = 0
        self.store = Store()
        self.restart()

    def restart(self) -> None:
        saved, self.store = self.store.saved, Store()
        self.sync: StateSync | None = None
        self.store.blocks.store = self.disk
        self.store.remnants.load()
        if saved is not None:
            self.store.saved = Snapshot(self.store.blocks, saved.name)
            self.store.load(self.store.saved)

    def fetch(self, target: Snapshot, blocks_max: int = 1 << 30) -> bool:
        """Switch to `target` and fetch some blocks. Return whether the state was adopted."""
        if self.sync is None:
            self.store.retire()
        sync = self.sync = self.sync.towards(target.root) if self.sync else StateSync(target.root, self.store.remnants)
        until = self.fetched + blocks_max
        while self.fetched < until and (names := sync.missing(4, ANY_BYTES)):
            self.fetched += sum([sync.accept(name, answer_for(target, name) or b"") for name in names])
            self.store.collect_garbage()
        if not sync.complete:
            return False
        self.sync, snapshot = None, sync.result()
        self.store.retire()
        self.store.load(snapshot)
        return True

    def save(self) -> None:
        self.store.saved = self.store.latest

    def settled(self) -> set[bytes]:
        while self.store.collect_garbage():
            pass
        return stored(self.store.blocks)


@pytest.fixture
def cluster():
    return SourceReplicas()


@pytest.fixture
def laggard():
    return Laggard()


# --- the disk


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("saves", [False, True])
def test_repeated_transfers_leave_only_the_saved_and_the_latest_state(cluster, laggard, saves, crashes):
    laggard.fetch(cluster.newest)
    laggard.save()
    for _ in range(5):
        if crashes:
            laggard.restart()
        laggard.fetch(cluster.change(range(0, KEYS, 2)))
        if saves:
            laggard.save()
        assert laggard.settled() == reachable(laggard.store.saved, laggard.store.latest)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize(
    "parts", [[50] * 20, range(90, 0, -15), range(5, 95, 5), [0] * 60], ids=["equal", "less", "more", "none"]
)
def test_abandoned_transfers_use_about_as_much_space_as_one_state(cluster, laggard, parts, crashes):
    size = len(reachable(cluster.newest))
    for percent in parts:
        assert not laggard.fetch(cluster.change(range(KEYS)), max(10, size * percent // 100))
        assert len(stored(laggard.store.blocks)) < max(parts) * size / 100 + (size / 2 if any(parts) else 40)
        if crashes:
            laggard.restart()
    assert laggard.fetch(cluster.newest)
    assert laggard.settled() == reachable(cluster.newest)


def test_the_list_of_transfer_remnants_is_deleted_after_the_next_checkpoint(cluster, laggard):
    laggard.fetch(cluster.newest)
    operate(laggard.store, {key(0): None})
    latest = laggard.store.checkpoint()
    assert laggard.settled() == reachable(latest)
    assert laggard.disk.get(REMNANTS) is None


def test_the_list_of_remnants_stays_bounded_over_many_abandoned_transfers(cluster, laggard, monkeypatch):
    monkeypatch.setattr(remnants, "_UNFINISHED_MAX", 3)
    for blocks in range(300, 20, -30):
        laggard.fetch(cluster.change(range(KEYS)), blocks)
    assert len(laggard.store.remnants._all) <= 3 + 2  # with the target and the empty state in use


def test_transfer_remnants_are_deleted_incrementally(cluster, laggard):
    laggard.fetch(cluster.newest)
    laggard.fetch(cluster.change(range(KEYS)))
    before = stored(laggard.store.blocks)
    assert laggard.store.collect_garbage()
    assert 0 < len(before - stored(laggard.store.blocks)) < 50


# --- the work


@pytest.mark.parametrize("crashes", [False, True])
def test_the_cost_of_switching_targets_barely_depends_on_the_state_size(crashes):
    def reads_of_a_turn(keys: int) -> int:
        cluster, laggard = SourceReplicas(keys), Laggard()
        laggard.fetch(cluster.newest, keys)
        if crashes:
            laggard.restart()
        laggard.disk.reads = 0
        laggard.fetch(cluster.change([0, keys // 4, keys // 2]), 40)
        return laggard.disk.reads

    assert reads_of_a_turn(3000) < 2 * reads_of_a_turn(300)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("seed", some_of(4))
def test_a_transfer_that_outpaces_writes_completes_without_refetching_blocks(cluster, laggard, seed, crashes):
    """Each target gets a tenth of the blocks, and some get nothing."""
    chance, needed = random.Random(seed), reachable(cluster.newest)
    for turns in range(60):
        if laggard.fetch(cluster.newest, chance.choice((1, 40, 60))):
            break
        needed |= reachable(cluster.change(chance.sample(range(KEYS), 2)))
        if crashes and turns % 2:
            laggard.restart()
    assert laggard.settled() == reachable(cluster.newest)
    assert laggard.fetched <= len(needed)


def test_switching_between_transfer_targets_keeps_their_shared_blocks(cluster, laggard):
    older, newer = cluster.newest, cluster.change(range(0, KEYS, 30))
    for target in (newer, older, newer, older):
        assert not laggard.fetch(target, 80)
    assert laggard.fetch(newer)
    assert laggard.settled() == reachable(newer)
    assert laggard.fetched < 1.2 * len(reachable(older, newer))


# --- needed blocks are never deleted


@pytest.mark.parametrize("seed", some_of(12))
def test_a_crash_during_garbage_collection_loses_no_needed_blocks(seed):
    """The targets come in any order."""
    chance = random.Random(seed)
    cluster = SourceReplicas(100)
    laggard = Laggard()
    targets = [cluster.change(chance.sample(range(100), chance.choice((1, 5, 60)))) for _ in range(8)]
    laggard.fetch(targets[0])
    laggard.save()
    disks: list[MemoryBlockStore] = []
    delete = laggard.disk.delete

    def delete_and_copy(name: bytes) -> None:
        delete(name)
        if chance.random() < 0.1:
            disks.append(laggard.disk.copy())

    laggard.disk.delete = delete_and_copy  # type: ignore[method-assign]
    for _ in range(25):
        if laggard.fetch(chance.choice(targets[1:]), chance.choice((1, 10, 40))):
            assert laggard.store.latest.is_complete()  # type: ignore[union-attr]
    assert disks
    for disk in disks:
        laggard.disk = disk  # type: ignore[assignment]
        laggard.restart()
        assert laggard.fetch(target := chance.choice(targets))
        assert laggard.settled() >= reachable(target, targets[0])


def test_an_unanswered_block_is_fetched_after_the_target_changes(cluster, laggard):
    first = cluster.newest
    laggard.fetch(first, 100)
    laggard.sync.missing(1, ANY_BYTES)  # never answered
    for _ in range(20):
        for name in laggard.sync.missing(4, ANY_BYTES):
            laggard.sync.accept(name, answer_for(first, name))
    assert laggard.fetch(cluster.change([KEYS - 1]))
    assert laggard.store.latest.is_complete()


def test_a_repair_verifies_every_stored_block(cluster, laggard):
    laggard.fetch(cluster.newest)
    laggard.disk.put(names_of_kind(cluster.newest, "record")[0], b"wrong")
    laggard.store.remnants.distrust()
    assert laggard.fetch(cluster.newest)
    assert list(laggard.store.latest.export()) == list(cluster.newest.export())


def test_the_working_tree_keeps_blocks_needed_by_an_earlier_transfer(laggard):
    """After a restart, the WAL replay drops a value that is written again before the fetched checkpoint."""
    cluster = SourceReplicas(50)
    laggard.fetch(cluster.newest)
    laggard.restart()
    for value in (LONG + b"1", None):
        operate(laggard.store, {key(0): value})
    assert laggard.fetch(cluster.change([49]))
    assert laggard.store.latest.is_complete()
