"""The content of the data directory becomes the state, or the replica says why not."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bft.errors import DataDirectoryError, ForeignDataError
from bft.node.recovery import recover
from bft.state.trie import MerkleTrie
from bft.storage.directory import Recovered

ITEMS = {b"key": b"value"}


def recover_with(root: bytes) -> None:
    """As a version to which these items are no state."""

    def restore(*_: object) -> bytes:
        raise ValueError("the position record is malformed")

    certificate: Any = SimpleNamespace(seq=4, root=root)
    config: Any = SimpleNamespace(cluster=SimpleNamespace(genesis_root=None))
    state: Any = SimpleNamespace(restore=restore)
    unused: Any = None
    recovered = Recovered((), certificate, iter(ITEMS.items()), Path("state"))
    recover(config, unused, recovered, core=unused, state=state, snapshots=unused)


def test_a_sound_state_that_this_version_cannot_read_is_not_called_damaged():
    with pytest.raises(ForeignDataError, match="run the version that wrote it"):
        recover_with(MerkleTrie().update(ITEMS).root)


def test_a_state_without_the_certified_root_is_damaged():
    with pytest.raises(DataDirectoryError, match="the saved state is damaged"):
        recover_with(bytes(32))
