"""The saved state: saved atomically, checked when read, and grown only by the changes."""

import ctypes
import errno
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import lmdb
import msgpack
import pytest

from bft.codec import Limits
from bft.codec.auth import KeySigner
from bft.errors import DataDirectoryError, StorageFailure
from bft.invariants import InvariantViolated
from bft.protocol import messages as m
from bft.protocol.parameters import Parameters
from bft.state.trie import MerkleTrie
from bft.storage import overlay, snapshot
from bft.storage.overlay import Items
from bft.storage.snapshot import SnapshotStore
from bft.storage.wal_format import Identity
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.seeds import some_of

LIMITS = Limits.of(Parameters(n=4))
SIGNER = KeySigner(PrivateKey(bytes(31) + b"\1"), Domain("c", 0))
EMPTY = MerkleTrie()
FIRST = EMPTY.update({b"k%d" % i: b"v" * i for i in range(50)})
SECOND = FIRST.update({b"k1": b"changed", b"k2": None, b"new": b""})


def certificate(seq: int, state: MerkleTrie) -> m.CheckpointCertificate:
    return m.CheckpointCertificate(tuple(SIGNER.sign(m.Checkpoint(seq, state.root, i)) for i in range(3)))


def opened(path, replica: int = 0, *, sync: bool = True) -> SnapshotStore:
    return SnapshotStore(path, Identity("c", replica), LIMITS, sync=sync)


@pytest.fixture
def store(tmp_path):
    store = opened(tmp_path)
    yield store
    store.close()


def save(store: SnapshotStore, seq: int, state: MerkleTrie, since: MerkleTrie | None = None) -> None:
    store.save(certificate(seq, state), state, since=since)


def content(store: SnapshotStore) -> tuple[m.CheckpointCertificate, dict[bytes, bytes]]:
    saved = store.load()
    assert saved is not None
    return saved.certificate, dict(saved.items)


def test_a_new_store_holds_nothing(store):
    assert store.load() is None


def test_saved_items_are_read_in_the_order_of_their_paths_with_their_certificate(store):
    save(store, 4, FIRST)
    saved = store.load()
    assert saved.certificate == certificate(4, FIRST)
    assert list(saved.items) == list(FIRST.items())


def test_a_save_writes_what_changed_and_leaves_the_rest(store, tmp_path):
    save(store, 4, FIRST)
    save(store, 8, SECOND, since=FIRST)
    store.close()
    again = opened(tmp_path)
    assert content(again) == (certificate(8, SECOND), dict(SECOND.items()))
    save(again, 12, FIRST, since=SECOND)
    assert content(again) == (certificate(12, FIRST), dict(FIRST.items()))
    again.close()


def test_a_save_that_defers_the_sweep_holds_the_same_as_any_other(store):
    """The save leaves the table behind, and a later save brings the table up to date."""
    save(store, 4, FIRST)
    store.save(certificate(8, SECOND), SECOND, since=FIRST, defer_sweep=True)
    assert content(store) == (certificate(8, SECOND), dict(SECOND.items()))
    save(store, 12, FIRST, since=SECOND)
    assert content(store) == (certificate(12, FIRST), dict(FIRST.items()))


def test_a_save_from_nothing_replaces_everything(store):
    save(store, 4, FIRST)
    other = EMPTY.update({b"other": b"1"})
    save(store, 8, other)
    assert content(store)[1] == {b"other": b"1"}


def test_changes_since_a_state_that_is_not_the_saved_one_are_our_own_bug(store):
    save(store, 4, FIRST)
    with pytest.raises(InvariantViolated):
        save(store, 8, FIRST, since=SECOND)


def test_an_interrupted_save_leaves_the_state_before_it_and_can_be_made_again(store, tmp_path, monkeypatch):
    """Wherever a save is interrupted, even after sweeping and removing changes; so a full map does no harm either."""
    monkeypatch.setattr(overlay, "_SWEPT", 1)
    states = [FIRST]
    for number in range(60):
        states.append(states[-1].update({b"k%d" % (number * 7 % 50): b"%d" % number * 9}))
    save(store, 0, FIRST)
    for seq, (before, after) in enumerate(pairwise(states), 1):
        with monkeypatch.context() as patch:  # the last that a save does before it writes the head
            patch.setattr(Items, "rows", interrupted)
            with pytest.raises(KeyboardInterrupt):
                save(store, seq, after, since=before)
        assert content(store) == (certificate(seq - 1, before), dict(before.items()))
        save(store, seq, after, since=before)
    assert content(store) == (certificate(seq, after), dict(after.items()))


def interrupted(*_: object) -> None:
    raise KeyboardInterrupt


def test_the_map_grows_with_the_state(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot, "_MAP_BYTES", 1 << 16)
    store = opened(tmp_path)
    large = EMPTY.update({b"k%d" % i: bytes(10_000) for i in range(100)})
    save(store, 4, large)
    assert content(store)[1] == dict(large.items())
    store.close()


class _Allocated(ctypes.Structure):
    """glibc's `struct mallinfo2`."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            "arena",
            "ordblks",
            "smblks",
            "hblks",
            "hblkhd",
            "usmblks",
            "fsmblks",
            "uordblks",
            "fordblks",
            "keepcost",
        )
    )


def allocated_bytes() -> int:
    """The bytes that the process's C code has allocated and not freed."""
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = _Allocated
    found = mallinfo()
    return int(found.uordblks + found.hblkhd)


@pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallinfo2"), reason="glibc counts what is allocated")
def test_a_large_save_leaves_no_memory_behind(store):
    """LMDB keeps a buffer for each page of its largest transaction: a replica had 40 MB for good."""
    save(store, 4, FIRST)
    large = FIRST.update({b"k%d" % i: bytes(900_000) for i in range(20)})
    before = allocated_bytes()
    save(store, 8, large, since=FIRST)
    assert allocated_bytes() - before < 900_000
    assert content(store)[1] == dict(large.items())


@pytest.mark.parametrize("error", [lmdb.DiskError("No space left on device"), lmdb.Error("Input/output error")])
def test_a_full_or_failing_disk_is_a_storage_failure(store, monkeypatch, error):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(store, "_write", fail)
    with pytest.raises(StorageFailure, match=r"(No space|Input/output).*the replica stops"):
        save(store, 4, FIRST)


def test_a_directory_that_cannot_be_written_is_a_storage_failure(tmp_path):
    with pytest.raises(StorageFailure, match="No such file"):
        opened(tmp_path / "gone")


@pytest.mark.parametrize(("number", "said"), [(errno.EACCES, "let its user read"), (errno.EMFILE, "more open files")])
def test_a_state_that_may_not_be_opened_is_not_taken_for_a_damaged_one(store, tmp_path, monkeypatch, number, said):
    save(store, 4, FIRST)
    store.close()

    def refuse(path, *_, **__):
        raise OSError(number, os.strerror(number), str(path))

    monkeypatch.setattr(Path, "open", refuse)
    with pytest.raises(StorageFailure, match=said):
        opened(tmp_path)


OPEN_WITH_LITTLE_MEMORY = """
import resource, sys
from pathlib import Path
from tests.unit.storage.test_snapshot import FIRST, opened
from bft.errors import EnvironmentFailure
used = int(Path("/proc/self/statm").read_text().split()[0]) << 12
outcomes = set()
for more in (0, 1 << 20, 8 << 20, 60 << 20, 500 << 20):
    resource.setrlimit(resource.RLIMIT_AS, (used + more, resource.RLIM_INFINITY))
    try:
        store = opened(Path(sys.argv[1]))
        assert dict(store.load().items) == dict(FIRST.items())
        store.close()
        outcomes.add("read")
    except EnvironmentFailure as error:
        assert "too little memory or address space" in str(error), error
        outcomes.add("refused")
print(*sorted(outcomes))
"""


def test_too_little_memory_is_not_taken_for_damage(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    command = [sys.executable, "-c", OPEN_WITH_LITTLE_MEMORY, str(tmp_path)]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "read refused\n"


def test_a_state_that_could_not_be_read_again_is_not_taken_for_a_damaged_one(store, tmp_path, monkeypatch):
    save(store, 4, FIRST)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", shutil.which("false"))
        assert store.verify() is None
    assert content(store)[1] == dict(FIRST.items())


def test_no_flipped_bit_passes_for_the_certified_state(tmp_path):
    first = FIRST.update({b"%d" % i: b"v" * 100 for i in range(200)})
    second = first.update({b"%d" % i: b"w" * 100 for i in range(30)})
    store = opened(tmp_path)
    save(store, 4, first)
    save(store, 8, second, since=first)
    store.close()
    file = tmp_path / "state" / "data.mdb"
    whole = file.read_bytes()
    detected = 0
    for position in random.Random(1).sample([at for at, byte in enumerate(whole) if byte], 40):
        damaged = bytearray(whole)
        damaged[position] ^= 1 << position % 8
        file.write_bytes(damaged)
        try:
            with closing(opened(tmp_path)) as store:
                found, items = content(store)
        except DataDirectoryError as error:
            assert "bft replica repair" in str(error)  # noqa: PT017 (the other outcomes are judged below)
            detected += 1
            continue
        # Damage does no harm in a free page, or in a root page that an older root page stands in for.
        if MerkleTrie().update(items).root == found.root:
            assert found in {certificate(4, first), certificate(8, second)}
        else:
            detected += 1
    assert detected > 5


def test_the_state_of_another_replica_is_refused(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    other = opened(tmp_path, replica=1)
    with pytest.raises(DataDirectoryError, match="belongs to replica 0"):
        other.load()
    other.close()


@pytest.mark.parametrize(("version", "age"), [(2, "an older"), (4, "a newer")])
def test_another_format_is_refused(store, monkeypatch, version, age):
    with monkeypatch.context() as other:
        other.setattr(snapshot, "FORMAT_VERSION", version)
        save(store, 4, FIRST)
    with pytest.raises(DataDirectoryError, match=rf"has {age} format \({version}; this bft reads 3\)"):
        store.load()


def flip_last_byte_of(path, item: bytes) -> None:
    """At every occurrence: LMDB leaves old bytes in the free part of a page after a split."""
    file = path / "state" / "data.mdb"
    content = bytearray(file.read_bytes())
    for found in re.finditer(re.escape(item), bytes(content)):
        content[found.end() - 1] ^= 1
    file.write_bytes(content)


def test_an_undamaged_state_is_found_sound_on_the_disk(store):
    assert store.verify() is None  # nothing is saved
    save(store, 4, FIRST)
    assert store.verify() is None
    save(store, 8, SECOND, since=FIRST)
    assert store.verify() is None
    assert content(store) == (certificate(8, SECOND), dict(SECOND.items()))


def test_a_reader_that_may_not_lower_its_priority_reads_all_the_same(store, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import os\ndef nice(_): raise PermissionError\nos.nice = nice\n")
    monkeypatch.syspath_prepend(tmp_path)
    save(store, 4, FIRST)
    flip_last_byte_of(tmp_path, b"k42" + b"v" * 42)
    assert "its root is" in store.verify()


def test_a_bit_that_flips_on_disk_is_found_and_what_is_written_anew_is_saved_as_before(store, tmp_path):
    save(store, 4, FIRST)
    flip_last_byte_of(tmp_path, b"k42" + b"v" * 42)
    assert "its root is" in store.verify()
    store.rewrite(certificate(8, SECOND), SECOND)  # which is later by now
    assert store.verify() is None
    save(store, 12, FIRST, since=SECOND)
    store.close()
    again = opened(tmp_path)
    assert content(again) == (certificate(12, FIRST), dict(FIRST.items()))
    again.close()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["reserve", "state"]


@pytest.mark.parametrize("page", range(8))
def test_a_page_that_is_lost_is_found(store, tmp_path, page):
    large = EMPTY.update({b"k%d" % i: bytes(1000) for i in range(50)})
    save(store, 4, large)
    file = tmp_path / "state" / "data.mdb"
    whole = bytearray(file.read_bytes())
    whole[page << 12 : (page + 1) << 12] = b"\xa5" * 4096
    file.write_bytes(whole)
    if store.verify() is None:  # a page that is free, or the older of the two roots
        assert content(store) == (certificate(4, large), dict(large.items()))
    state = EMPTY.update({b"k": b"v"})
    store.rewrite(certificate(8, state), state)
    assert content(store) == (certificate(8, state), dict(state.items()))


def test_a_file_that_was_to_take_its_place_is_gone_after_the_next_start(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    (tmp_path / "state.tmp").mkdir()
    (tmp_path / "state.tmp" / "data.mdb").write_bytes(b"half")
    again = opened(tmp_path)
    assert content(again) == (certificate(4, FIRST), dict(FIRST.items()))
    again.close()
    assert not (tmp_path / "state.tmp").exists()


def written_by_a_save(directory: Path, keys: int) -> int:
    """Bytes, at the median, when 1,000 keys change and nearly all did before."""
    directory.mkdir()
    chance = random.Random(keys)
    state = EMPTY.update({b"%d" % number: bytes(100) for number in range(keys)})
    store = opened(directory, sync=False)
    save(store, 1, state)
    sizes = []
    for seq, count in enumerate([keys // 5] * 5 + [1_000] * 9, 2):
        before = state
        state = state.update({b"%d" % chance.randrange(keys): chance.randbytes(100) for _ in range(count)})
        written = process_wrote()
        save(store, seq, state, since=before)
        sizes.append(process_wrote() - written)
    assert store._sweep > 2 << 32  # it was everywhere since the first save
    store.close()
    return sorted(sizes[-9:])[4]


def process_wrote() -> int:
    (line,) = re.findall(r"^wchar: (\d+)$", Path("/proc/self/io").read_text("ascii"), re.MULTILINE)
    return int(line)


def test_the_size_of_a_save_does_not_grow_with_the_state(tmp_path):
    """Before there was an overlay, a page for each changed key: 1.9 MB of 10,000 keys, 3.8 MB of 100,000."""
    small, large = (written_by_a_save(tmp_path / str(keys), keys) for keys in (10_000, 100_000))
    assert large < 1.25 * small
    assert large < 5 * 1_000 * 100


@pytest.mark.parametrize("seed", some_of(8))
def test_the_saved_state_is_right_after_any_number_of_turns_and_restarts(tmp_path, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(overlay, "_SWEPT", chance.choice((1, 2, 5)))
    monkeypatch.setattr(overlay, "_PIECE_BYTES", chance.choice((1, 1_000, 1 << 20)))
    monkeypatch.setattr(overlay, "_HELD_BYTES", chance.choice((1 << 16, 1 << 20)))
    keys = chance.choice((5, 100, 500))
    value_bytes = chance.choice((0, 10, 300, 5_000))

    def some(count: int, gone: float) -> dict[bytes, bytes | None]:
        return {
            b"%d" % chance.randrange(keys): None if chance.random() < gone else chance.randbytes(value_bytes)
            for _ in range(count)
        }

    state = EMPTY.update(some(keys, gone=0))
    store = opened(tmp_path, sync=False)
    save(store, 1, state)
    for seq in range(2, 200):
        before, state = state, state.update(some(chance.choice((0, 1, 5, 60)), chance.choice((0, 0.4, 0.9))))
        save(store, seq, state, since=before)
        if chance.random() < 0.1:
            store.close()
            store = opened(tmp_path, sync=False)
            saved = store.load()
            assert saved is not None
            assert (saved.certificate, list(saved.items)) == (certificate(seq, state), list(state.items()))
    assert store.verify() is None
    assert store._sweep > 2 << 32
    store.close()


def test_changes_do_not_pile_up_when_it_is_always_the_same_keys_that_change(tmp_path):
    state = EMPTY.update({b"%d" % number: bytes(100) for number in range(2_000)})
    store = opened(tmp_path, sync=False)
    save(store, 1, state)
    waiting = []
    for seq in range(2, 1_500):
        before, state = state, state.update({b"%d" % number: b"%100d" % seq for number in range(3)})
        save(store, seq, state, since=before)
        with store._env.begin() as transaction:
            waiting.append(store._items.rows(transaction)[1])
    assert content(store)[1] == dict(state.items())
    store.close()
    assert 100 < max(waiting[:750]) < 1_000
    assert max(waiting[750:]) <= 1.1 * max(waiting[:750])


@pytest.mark.parametrize("position", [0, 1, 2, 3, 5, 6, -1])
def test_a_bit_that_flips_in_the_changes_on_disk_is_found(tmp_path, position):
    """In the head of a change, its key and its value."""
    large = EMPTY.update({b"k%d" % number: bytes(100) for number in range(1_000)})
    after = large.update({b"changed": b"value to be found"})
    store = opened(tmp_path)
    save(store, 4, large)
    save(store, 8, after, since=large)
    change = msgpack.packb((b"changed", b"value to be found"))
    file = tmp_path / "state" / "data.mdb"
    whole = bytearray(file.read_bytes())
    assert whole.count(change) == 1
    whole[whole.index(change) + position % len(change)] ^= 1
    file.write_bytes(whole)
    assert store.verify() is not None
    store.rewrite(certificate(8, after), after)
    assert content(store) == (certificate(8, after), dict(after.items()))
    store.close()


def test_keys_whose_paths_begin_alike_are_carried_on_together(tmp_path, monkeypatch):
    """The sweep stands between paths by their first four bytes, which are the same for these two."""
    monkeypatch.setattr(overlay, "_PIECE_BYTES", 1)
    alike = {b"69235": b"1", b"95303": b"1"}
    state = EMPTY.update({b"%d" % number: bytes(100) for number in range(20)} | alike)
    store = opened(tmp_path, sync=False)
    save(store, 1, state)
    for seq in range(2, 100):
        before, state = state, state.update({b"0": b"%d" % seq, b"95303": b"%d" % seq})
        save(store, seq, state, since=before)
        assert content(store)[1] == dict(state.items())
    assert store._sweep > 2 << 32
    store.close()
