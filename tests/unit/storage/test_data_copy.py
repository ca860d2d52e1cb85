"""A replica's saved state can be copied even while the replica replaces it."""

from contextlib import closing

from bft.common.codec import Limits
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot, named_blocks
from bft.storage.data_copy import copy_state
from bft.storage.row_reader import RowReader
from bft.storage.snapshot import SnapshotStore
from bft.storage.wal_format import Identity
from tests.helpers.execution.consortium import FOUR, founded
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.execution.retired_keys import certified

CONFIG = founded(*FOUR)


def save(store: SnapshotStore, seq: int, state: Snapshot) -> None:
    """Delete the earlier state, as a replica does."""
    for name in store.blocks.names(b"", 10_000):
        store.blocks.delete(name)
    for name, block in named_blocks(state.export()):
        store.blocks.put(name, block)
    store.save(certified(CONFIG, state.root, 3, seq), state.name)
    store.blocks.flush()


def test_a_state_copy_switches_to_a_newer_state_saved_during_the_copy(tmp_path, monkeypatch):
    first, second = [snapshot_of({b"a%d" % key: value * 500 for key in range(100)}) for value in (b"1", b"2")]
    read, calls = RowReader.read, iter(range(1000))
    with closing(SnapshotStore(tmp_path, Identity("trade", 0), Limits.of(CONFIG.parameters), sync=False)) as store:
        save(store, 8, first)

        def read_slowly(self: RowReader, names: list[bytes]) -> list[bytes] | None:
            if next(calls) == 2:
                save(store, 16, second)
            return read(self, names)

        monkeypatch.setattr(RowReader, "read", read_slowly)
        found = copy_state(tmp_path, Blocks())
    assert found is not None
    assert dict(found[1].items()) == dict(second.items())
