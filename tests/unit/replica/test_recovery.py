"""A replica loads its state from the data directory, or reports why it cannot."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bft.errors import DataDirectoryError, ForeignDataError
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue
from bft.replica.recovery import recover
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from bft.storage import backup
from bft.storage.directory import Recovered
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.execution.snapshots import certificate, opened, write


def recover_from(directory: Path, content: dict[bytes, bytes], *, certified: dict[bytes, bytes]) -> None:
    config: Any = SimpleNamespace(cluster=SimpleNamespace(genesis_root=None))
    unused: Any = None
    with closing(opened(directory)) as store:
        write(store, certificate(4, certified), content)
        data: Any = SimpleNamespace(snapshots=store)
        state = ReplicatedState(KeyValue())
        recover(config, data, Recovered((), 0, store.load()), state, unused)


def test_an_intact_state_in_an_unsupported_format_is_not_reported_as_damaged(tmp_path):
    content = {SystemRecord.POSITION.tree_key(): b"of another version"}
    with pytest.raises(ForeignDataError, match="run the version that wrote it"):
        recover_from(tmp_path, content, certified=content)


def test_a_state_without_the_certified_root_is_damaged(tmp_path):
    with pytest.raises(DataDirectoryError, match=r"damaged.*different state.*bft replica repair"):
        recover_from(tmp_path, {b"akey": b"value"}, certified={})


GENESIS = snapshot_of({application_key(b"%d" % number): bytes(300) for number in range(50)})


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lambda blocks: [*blocks[:-1], blocks[-1] + b"x"], "is damaged: a block does not match its hash"),
        (lambda blocks: blocks[:-1], "is damaged: blocks are missing"),
        (lambda _: [], "is damaged: blocks are missing"),
        (lambda blocks: [b"\xc1", *blocks[1:]], "is damaged: "),
        (lambda blocks: blocks[-1:], "does not match genesis_root"),
    ],
    ids=["a changed block", "a missing block", "no block", "a top block that is no node", "another state"],
)
def test_a_wrong_genesis_file_causes_a_one_line_error_with_advice(
    tmp_path: Path, change: Callable[[list[bytes]], list[bytes]], says: str
) -> None:
    config: Any = SimpleNamespace(cluster=SimpleNamespace(genesis_root=GENESIS.root), genesis=tmp_path / "genesis")
    backup.write_genesis(config.genesis, change(list(GENESIS.export())))
    data: Any = SimpleNamespace(snapshots=None)
    unused: Any = None
    with pytest.raises(DataDirectoryError, match=rf"\A{config.genesis}: .*{says}.*; copy it again\Z"):
        recover(config, data, Recovered((), 0, None), ReplicatedState(KeyValue()), unused)
