"""The store in LMDB against a dictionary, through checkpoints, releases, state transfers, repairs and crashes."""

import random
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

from bft.state import blocks, garbage, remnants, transfer, working_tree
from bft.state import store as store_module
from bft.state.scrub import Scrub
from bft.state.snapshot import Snapshot, named_blocks
from bft.state.store import Store
from bft.state.transfer import TOP, StateSync, answer_for
from bft.state.tree_keys import application_key, system_key
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD
from bft.storage.disk_space import DiskSpace
from tests.helpers.seeds import some_of

Content = dict[bytes, bytes]
Changes = dict[bytes, bytes | None]  # None: delete
VALUES = (b"", b"small", b"s" * 512, b"l" * 513, b"long" * 1500)  # 512 bytes is the longest value in a leaf


class Entry(NamedTuple):
    """What the cluster did at one sequence number."""

    changes: Changes
    content: Content  # afterwards
    checkpoint: Snapshot | None


class ReferenceStore:
    """The other replicas: a store in memory that never fails, hashes only at checkpoints and keeps every checkpoint.

    There are few keys and few values, so that a state often returns to records that were dropped before.
    """

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        prefixes = (b"", b"", b"", b"\xff", b"x" * 4000)
        self.keys = sorted(chance.choice(prefixes) + b"%d" % number for number in range(200))
        self.store = Store()
        self.log = [Entry({}, {}, None)]
        self.execute(dict.fromkeys(self.keys, b"first"))

    def changes(self) -> Changes:
        """Scattered keys, or neighbours, whose deletion empties whole subtrees."""
        chance = self.chance
        if chance.random() < 0.03:
            return dict.fromkeys(self.keys, chance.choice((None, b"all")))
        gone, count, first = chance.choice((0, 0, 0.3, 1)), chance.choice((0, 1, 3, 30)), chance.randrange(200)
        keys = chance.choice((chance.sample(self.keys, count), self.keys[first : first + count]))
        return {key: None if chance.random() < gone else chance.choice(VALUES) for key in keys}

    def execute(self, changes: Changes) -> None:
        seq, space = len(self.log), self.store.application
        content = write(self.store, self.log[-1].content, changes)
        space.commit()
        self.log.append(Entry(changes, content, checkpoint(self.store, seq) if self.chance.random() < 0.3 else None))

    def entry(self, seq: int) -> Entry:
        while len(self.log) <= seq:
            self.execute(self.changes())
        return self.log[seq]

    def checkpoint_after(self, seq: int) -> tuple[int, Snapshot]:
        while (snapshot := self.entry(seq := seq + 1).checkpoint) is None:
            pass
        return seq, snapshot


def write(store: Store, before: Content, changes: Changes) -> Content:
    """Open an operation with `changes`, and return the content that the operation sees."""
    space, after = store.application, dict(before)
    space.begin()
    for key, value in changes.items():
        if value is None:
            assert space.delete(key) == (after.pop(key, None) is not None)
        else:
            space.put(key, value)
            after[key] = value
    return after


def system_record(seq: int) -> bytes:
    """Often the same as at the checkpoint before, so that some checkpoints change nothing."""
    return b"%d" % (seq // 10)


def checkpoint(store: Store, seq: int) -> Snapshot:
    store.system.set(b"record", system_record(seq))
    return store.checkpoint()


class Replica:
    """Follows the cluster's log with a store in LMDB.  Each public method is a step that may come at any time."""

    def __init__(self, directory: Path, chance: random.Random) -> None:
        self.directory, self.chance = directory, chance
        self.cluster = ReferenceStore(chance)
        self.lives = self.height = 0
        self.crash_chance = 0.04  # after each answer in a state transfer
        self.saves = [(0, 0)]  # the number of the commit that makes a save durable, and the checkpoint; 0: none
        self._start()

    def _start(self) -> None:
        """The file has exactly the last save that was committed."""
        path, commit_bytes = self.directory / str(self.lives), self.chance.choice((30_000, 300_000, 30_000_000))
        self.file = BlockFile(path, DiskSpace(self.directory), sync=False, commit_bytes=commit_bytes)
        self.store = store = Store()
        store.blocks.store = self.file
        store.remnants.load()
        self.pass_: Scrub | None = None
        self.seq = self.saves[-1][1]
        head, certified = self.file.get(HEAD), self.cluster.entry(self.seq).checkpoint
        assert head == (None if certified is None else certified.name)
        if head is not None:
            store.saved = Snapshot(store.blocks, head)
            self._adopt(self.seq, store.saved)

    def _adopt(self, seq: int, snapshot: Snapshot) -> None:
        self.store.load(snapshot)
        self.store.pinned[seq], self.seq = snapshot, seq
        self._check(snapshot, seq)

    def crash(self) -> None:
        """Restart with the file as the last commit left it."""
        self.file.end_commit()
        self.saves = [(0, [seq for commit, seq in self.saves if commit <= self.file.commits][-1])]
        self.lives += 1
        shutil.copytree(self.file.path, self.directory / str(self.lives))
        self.file.close()
        shutil.rmtree(self.file.path)
        self._start()

    def commit(self) -> None:
        self.file.end_commit()
        self.file.begin_commit()

    # --- execution

    def execute(self) -> None:
        """The next operation, for the first time or again after a crash, with the writes in another order."""
        before, entry = self.cluster.entry(self.seq).content, self.cluster.entry(self.seq + 1)
        self.seq += 1
        changes = dict(self.chance.sample(list(entry.changes.items()), len(entry.changes)))
        self._read(write(self.store, before, changes))
        self.store.application.commit()
        self._read(entry.content)
        self.store.hash_ahead(self.chance.choice((0, 1, 100)))
        if entry.checkpoint is not None:
            self.store.pinned[self.seq] = snapshot = checkpoint(self.store, self.seq)
            assert snapshot.name == entry.checkpoint.name
            self.height = max(self.height, self.store.blocks.node(snapshot.name).height)

    def fail(self) -> None:
        self._read(write(self.store, self.cluster.entry(self.seq).content, self.cluster.changes()))
        self.store.application.rollback()

    def digest(self) -> None:
        self.store.digest()

    def _read(self, content: Content) -> None:
        space = self.store.application
        low, high = sorted(self.chance.sample(self.cluster.keys, 2))
        reverse, limit = self.chance.random() < 0.5, self.chance.choice((None, 1, 20))
        inside = sorted([item for item in content.items() if low <= item[0] < high], reverse=reverse)
        assert list(space.range(low, high, limit=limit, reverse=reverse)) == inside[:limit]
        assert space.get(low) == content.get(low)
        assert space.size == sum(1 + len(key) + len(value) + 512 for key, value in content.items())

    # --- checkpoints and upkeep

    def release(self) -> None:
        if pinned := self.store.pinned:
            seq = self.chance.choice(list(pinned))
            self._check(pinned.pop(seq), seq)

    def save(self) -> None:
        if later := [seq for seq in self.store.pinned if seq > self.saves[-1][1]]:
            seq = self.chance.choice(later)
            self.store.saved = self.store.pinned[seq]
            self.file.put(HEAD, self.store.saved.name)
            self.saves.append((self.file.commits_until_saved, seq))

    def collect(self) -> None:
        self.store.collect_garbage()

    def scrub(self) -> None:
        """One slice."""
        if self.pass_ is None or self.pass_.done:
            self.pass_ = self.store.scrub()
        self.pass_.advance(self.chance.choice((1, 300_000, 3_000_000)))

    def _keep_only(self, seq: int) -> None:
        self.store.pinned = {seq: self.store.pinned[seq]}
        self.save()
        for _ in range(300):
            self.collect()
        self._check(self.store.pinned[seq], seq)

    def _check(self, held: Snapshot, seq: int) -> None:
        self.store.blocks.clear_cache()
        items = [(application_key(key), value) for key, value in sorted(self.cluster.entry(seq).content.items())]
        assert list(held.items()) == [*items, (system_key(b"record"), system_record(seq))]

    # --- state transfer

    def transfer(self) -> None:
        self._fetch(self.seq + self.chance.choice((0, 10)))

    def repair(self) -> None:
        """The replica executes an operation that the cluster does not, and learns so at the next checkpoint."""
        write(self.store, self.cluster.entry(self.seq).content, self.cluster.changes())
        self.store.application.commit()
        checkpoint(self.store, self.seq)
        self._fetch(self.seq, is_repair=True)

    def _fetch(self, after: int, *, is_repair: bool = False) -> None:
        """Other steps run in the meantime. The target may change, and the replica may crash before the end."""
        seq, source = self.cluster.checkpoint_after(after)
        sync = self._begin_sync(source, is_repair=is_repair)
        while not sync.complete:
            names = list(sync.missing(4, 1 << 30))
            for name in self.chance.sample(names, max(min(1, len(names)), len(names) - 1)):
                assert sync.accept(name, answer_for(source, name) or b"") or name == TOP
            sync.requeue(names)
            self.collect()
            self.chance.choice((self.commit, self.collect, self.scrub, self.release, self.save))()
            if self.chance.random() < 0.2 and not is_repair and self.seq + 1 < seq:
                self.execute()
            if self.chance.random() < 0.08:
                seq, source = self.cluster.checkpoint_after(self.chance.choice((seq, seq, max(after, self.seq))))
                sync = sync.towards(source.root)
            if self.chance.random() < self.crash_chance:
                self.crash()
                is_repair, sync = False, self._begin_sync(source, is_repair=False)
        fetched = sync.result()
        self.store.retire()
        self._adopt(seq, fetched)
        if self.chance.random() < 0.5:  # as a replica does soon, because the checkpoint is stable
            self._keep_only(seq)

    def _begin_sync(self, source: Snapshot, *, is_repair: bool) -> StateSync:
        self.store.retire()
        if is_repair:
            self.store.remnants.distrust()
        return StateSync(source.root, self.store.remnants)

    # --- the end

    def settle(self) -> None:
        """Pass every generation that the file has seen, and release all checkpoints but the last."""
        self.cluster.execute({b"last": b""})
        last, _ = self.cluster.checkpoint_after(len(self.cluster.log) + 10)
        while self.seq < last:
            self.execute()
        self._keep_only(last)
        self.file.flush()

    def surplus(self) -> set[bytes]:
        """Return the names of the blocks in the file that are not part of the last checkpoint."""
        self.file.flush()
        last = self.store.pinned[self.seq]
        self._check(last, self.seq)
        return set(self.file.names(b"", 1 << 30)) - {name for name, _ in named_blocks(last.export())}


@pytest.fixture
def replica(tmp_path, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(working_tree, "NODE_BYTES_MAX", chance.choice((300, 1000)))
    monkeypatch.setattr(store_module, "_HASHED_A_BATCH", 2)
    monkeypatch.setattr(blocks, "CACHE_BYTES_MAX", chance.choice((0, 50_000, 1 << 30)))
    monkeypatch.setattr(transfer, "_SEARCHED_BYTES_MAX", chance.choice((50_000, 1 << 30)))
    monkeypatch.setattr(garbage, "_NAMES_MIN", 8)
    monkeypatch.setattr(remnants, "_SWEPT_BYTES_MIN", chance.choice((20_000, 1 << 30)))
    replica = Replica(tmp_path, chance)
    yield replica
    replica.file.close()


def run(replica: Replica, count: int, **more: int) -> None:
    """Take `count` random steps: those of an undisturbed replica, and `more`, by weight."""
    weights = {"execute": 30, "fail": 3, "digest": 2, "release": 8, "save": 5, "collect": 15, "commit": 5} | more
    for step in replica.chance.choices(list(weights), list(weights.values()), k=count):
        getattr(replica, step)()


@pytest.mark.parametrize("seed", some_of(10))
def test_the_store_matches_the_model_through_crashes_transfers_and_repairs(replica):
    run(replica, 300, scrub=10, crash=2, transfer=1, repair=2)
    replica.settle()
    replica.store.scrub().advance(1 << 60)
    assert replica.surplus() == set()
    assert replica.height >= 2
    assert replica.lives > 0


@pytest.mark.parametrize("seed", some_of(4))
def test_garbage_collection_needs_no_scrub_if_there_is_no_crash(replica):
    replica.crash_chance = 0
    run(replica, 200, transfer=3, repair=2)
    replica.settle()
    assert replica.surplus() == set()
