"""The saved state is replaced atomically, verified before use, and salvaged after damage."""

import errno
import os
import random
import shutil
import subprocess
import sys
import threading
from contextlib import closing

import lmdb
import pytest

from bft.errors import DataDirectoryError, EnvironmentFailure, StorageFailure
from bft.state.blocks import REMNANTS, Blocks, StateDamage
from bft.state.remnants import Remnants
from bft.state.transfer import StateSync, answer_for
from bft.storage import block_file, snapshot
from bft.storage.block_file import BlockFile
from bft.storage.disk_space import DiskSpace
from bft.storage.salvage import Reading, read_all
from bft.storage.snapshot import report_damage, salvage_if_reported
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.execution.snapshots import (
    FIRST,
    SECOND,
    before_each_commit,
    certificate,
    content,
    flip_last_byte_of,
    opened,
    save,
    snapshot_in,
)


@pytest.fixture
def store(tmp_path):
    with closing(opened(tmp_path)) as store:
        yield store


# --- saving


def test_a_new_store_holds_nothing(store):
    assert store.load() is None


def test_the_latest_saved_state_and_its_certificate_survive_a_restart(store, tmp_path):
    save(store, 4, FIRST)
    save(store, 8, SECOND)
    store.close()
    with closing(opened(tmp_path)) as again:
        assert again.load().certificate == certificate(8, SECOND)  # type: ignore[union-attr]
        assert content(again) == (8, SECOND)


def test_loading_the_saved_state_reads_only_the_head_record(store, monkeypatch):
    save(store, 4, FIRST)
    read, get = [], store.blocks.get
    monkeypatch.setattr(store.blocks, "get", lambda name: read.append(name) or get(name))  # type: ignore[func-returns-value]
    snapshot_in(store)
    assert read == [b"head"]


def test_the_lmdb_map_grows_with_the_state(tmp_path, monkeypatch):
    monkeypatch.setattr(block_file, "_MAP_BYTES", 1 << 16)
    large = {b"k%d" % i: bytes(1000) for i in range(2000)}
    with closing(opened(tmp_path)) as store:
        save(store, 4, large)
        assert content(store) == (4, large)


def test_a_write_waits_for_a_slow_disk_instead_of_filling_the_memory(tmp_path, monkeypatch):
    disk = threading.Event()
    before_each_commit(monkeypatch, disk.wait)
    written = []

    def write_much() -> None:
        with closing(BlockFile(tmp_path, DiskSpace(tmp_path), sync=False, commit_bytes=1 << 20)) as file:
            for number in range(100):
                file.put(b"%d" % number, bytes(100_000))
                written.append(file.get(b"0"))

    writer = threading.Thread(target=write_much)
    writer.start()
    writer.join(0.3)
    held_back = len(written)
    disk.set()
    writer.join()
    assert held_back < 10
    assert written == [bytes(100_000)] * 100


@pytest.mark.parametrize("error", [lmdb.DiskError("No space left on device"), lmdb.Error("Input/output error")])
def test_after_a_failed_commit_the_file_is_not_written_again(store, monkeypatch, error):
    def fail():
        raise error

    with monkeypatch.context() as patch:
        before_each_commit(patch, fail)
        with pytest.raises(StorageFailure, match=r"(No space|Input/output).*the replica stops"):
            save(store, 4, FIRST)
    with pytest.raises(StorageFailure):
        store.blocks.flush()


# --- failures that are not damage


def test_a_directory_that_cannot_be_written_is_a_storage_failure(tmp_path):
    with pytest.raises(StorageFailure, match="No such file"):
        opened(tmp_path / "gone")


@pytest.mark.parametrize(
    ("number", "said"), [(errno.EACCES, "write permission"), (errno.EMFILE, "limit on open files")]
)
def test_a_failure_to_open_the_state_is_not_mistaken_for_damage(store, tmp_path, monkeypatch, number, said):
    save(store, 4, FIRST)
    store.close()

    def refuse(path, *_, **__):
        raise OSError(number, os.strerror(number), str(path))

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        with pytest.raises(StorageFailure, match=said):
            opened(tmp_path)


OPEN_WITH_LITTLE_MEMORY = """
import resource, sys
from pathlib import Path
from tests.helpers.execution.snapshots import FIRST, content, opened
from bft.errors import EnvironmentFailure
used = int(Path("/proc/self/statm").read_text().split()[0]) << 12
outcomes = set()
for more in (0, 1 << 20, 8 << 20, 60 << 20, 500 << 20):
    resource.setrlimit(resource.RLIMIT_AS, (used + more, resource.RLIM_INFINITY))
    try:
        store = opened(Path(sys.argv[1]))
        assert content(store) == (4, FIRST)
        store.close()
        outcomes.add("read")
    except EnvironmentFailure as error:
        assert "not enough memory or address space" in str(error), error
        outcomes.add("refused")
print(*sorted(outcomes))
"""


def test_running_out_of_memory_is_not_mistaken_for_damage(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    command = [sys.executable, "-c", OPEN_WITH_LITTLE_MEMORY, str(tmp_path)]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "read refused\n"


def test_the_state_of_another_replica_is_refused(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    with closing(opened(tmp_path, replica=1)) as other, pytest.raises(DataDirectoryError, match="belongs to replica 0"):
        other.load()


@pytest.mark.parametrize(("version", "age"), [(7, "an older"), (9, "a newer")])
def test_an_unsupported_format_version_is_rejected(store, monkeypatch, version, age):
    with monkeypatch.context() as other:
        other.setattr(snapshot, "FORMAT_VERSION", version)
        save(store, 4, FIRST)
    with pytest.raises(DataDirectoryError, match=rf"has {age} format \({version}; this bft reads 8\)"):
        store.load()


# --- damage

READ_WITH_FLIPPED_BITS = """
import os, random, sys
from pathlib import Path
from bft.errors import BftError
from bft.state.blocks import StateDamage
from tests.helpers.execution.snapshots import FIRST, SECOND, content, opened
file = Path(sys.argv[1], "state", sys.argv[2])
whole = file.read_bytes()
chance = random.Random(1)
anywhere = [at for at, byte in enumerate(whole) if byte]
for position in chance.sample(anywhere, 30) + chance.sample([at for at in anywhere if at % 4096 < 40], 30):
    file.write_bytes(whole[:position] + bytes([whole[position] ^ 1 << chance.randrange(8)]) + whole[position + 1 :])
    if not os.fork():
        try:
            store = opened(Path(sys.argv[1]))
            print("same" if store.load() is None or content(store) in ((4, FIRST), (8, SECOND)) else "wrong")
        except (StateDamage, BftError):
            print("found")
        except Exception as error:
            print(type(error).__name__)
        sys.stdout.flush()
        os._exit(0)
    os.wait()
"""


@pytest.mark.parametrize("file", ["data.mdb", "blocks"])
def test_a_flipped_bit_never_yields_wrong_data(store, tmp_path, file):
    """A flip is harmless in a free page, in the free list, or where LMDB falls back to an older commit."""
    save(store, 4, FIRST)
    save(store, 8, SECOND)
    store.close()
    command = [sys.executable, "-c", "from bft.errors import BftError" + READ_WITH_FLIPPED_BITS, tmp_path, file]
    outcomes = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert set(outcomes) <= {"same", "found"}
    assert outcomes.count("found") > 10


@pytest.mark.parametrize("name", ["data.mdb", "blocks"])
def test_a_truncated_file_is_reported_as_damage_without_a_crash(store, tmp_path, name):
    save(store, 4, FIRST)
    store.close()
    file = tmp_path / "state" / name
    os.truncate(file, file.stat().st_size // 2)
    with pytest.raises((StateDamage, DataDirectoryError)), closing(opened(tmp_path)) as again:
        content(again)


def test_after_a_salvage_only_the_damaged_part_is_fetched(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    flip_last_byte_of(tmp_path, FIRST[b"k42"])
    assert report_damage(tmp_path, StateDamage("found"))
    assert salvage_if_reported(tmp_path) == "found"
    source = snapshot_of(FIRST)
    with closing(opened(tmp_path)) as again:
        assert again.load().is_salvaged  # type: ignore[union-attr]
        sync = StateSync(source.root, Remnants(Blocks(again.blocks)))
        while names := list(sync.missing(1, 0)):
            assert sync.accept(names[0], answer_for(source, names[0]) or b"")
        assert sync.progress[0] == 2  # the top block, whose name is not certified, and the damaged leaf
        assert content(again) == (4, FIRST)


def test_the_remnants_list_is_treated_as_metadata_and_dropped_by_a_salvage(store, tmp_path):
    """Otherwise the list would mark a tree as complete even though it has lost blocks."""
    save(store, 4, FIRST)
    store.blocks.put(REMNANTS, b"list")
    store.blocks.flush()
    assert REMNANTS not in store.blocks.names(b"", 10_000)
    store.close()
    assert read_all(store.path) is Reading.SOUND
    report_damage(tmp_path, StateDamage("found"))
    salvage_if_reported(tmp_path)
    with closing(opened(tmp_path)) as again:
        assert again.blocks.get(REMNANTS) is None


def test_salvage_is_not_repeated_until_a_new_state_is_saved(store, tmp_path):
    """Otherwise a replica with a failing disk would restart forever."""
    save(store, 4, FIRST)
    store.close()
    assert report_damage(tmp_path, StateDamage("first"))
    salvage_if_reported(tmp_path)
    assert salvage_if_reported(tmp_path) is None
    assert not report_damage(tmp_path, StateDamage("second"))
    with closing(opened(tmp_path)) as again:
        save(again, 8, SECOND)
        assert not again.load().is_salvaged  # type: ignore[union-attr]
    assert report_damage(tmp_path, StateDamage("third"))


@pytest.mark.parametrize("seed", range(3))
def test_a_salvage_keeps_most_blocks_of_a_file_that_lost_a_page(store, tmp_path, seed):
    save(store, 4, FIRST)
    names = store.blocks.names(b"", 1 << 30)
    store.close()
    with (tmp_path / "state" / "blocks").open("r+b") as file:
        file.seek(random.Random(seed).randrange(10, 30) << 12)
        file.write(b"\xa5" * 4096)
    report_damage(tmp_path, StateDamage("found"))
    salvage_if_reported(tmp_path)
    with closing(opened(tmp_path)) as again:
        assert len(names) * 0.8 < len(again.blocks.names(b"", 1 << 30)) < len(names)


def test_a_failed_salvage_keeps_the_file_and_the_damage_report(store, tmp_path, monkeypatch):
    save(store, 4, FIRST)
    report_damage(tmp_path, StateDamage("found"))
    monkeypatch.setattr(sys, "executable", shutil.which("false"))
    for _ in range(2):
        with pytest.raises(EnvironmentFailure, match="could not be read"):
            salvage_if_reported(tmp_path)
    assert content(store) == (4, FIRST)


def test_a_leftover_temporary_copy_is_removed_on_start(store, tmp_path):
    save(store, 4, FIRST)
    store.close()
    (tmp_path / "state.tmp").mkdir()
    (tmp_path / "state.tmp" / "data.mdb").write_bytes(b"half")
    with closing(opened(tmp_path)) as again:
        assert content(again) == (4, FIRST)
    assert not (tmp_path / "state.tmp").exists()


def test_a_corrupt_lmdb_page_raises_state_damage(tmp_path) -> None:
    """LMDB fails every later read of the transaction, so an answer of "absent" would hide the cause."""
    rows = {b"%040d" % number: b"<%d>" % number for number in range(500)}
    with closing(BlockFile(tmp_path, DiskSpace(tmp_path), sync=False)) as file:
        for name, row in rows.items():
            file.put(name, row)
    name, data = b"%040d" % 50, tmp_path / "data.mdb"
    with data.open("r+b") as raw:
        raw.seek(data.read_bytes().index(name + bytes(6)) // 4096 * 4096)
        raw.write(bytes(4096))
    with closing(BlockFile(tmp_path, DiskSpace(tmp_path), sync=False)) as file, pytest.raises(StateDamage):
        file.get(name)
