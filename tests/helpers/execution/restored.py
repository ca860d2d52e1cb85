"""States from dictionaries, and the initial state of a restored cluster, for tests with a whole state in memory."""

from collections.abc import Iterable, Mapping

from bft.execution.position import Position, restored_state
from bft.governance.versions import Versions
from bft.protocol.rules.versions import NEWEST
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft.state.working_tree import WorkingTree

#: The record without which a state would count as one of version 1 of execution.
NEWEST_POSITION = {SystemRecord.POSITION.tree_key(): Position().record(Versions(NEWEST, 1))}


def snapshot_of(content: Mapping[bytes, bytes], blocks: Blocks | None = None) -> Snapshot:
    """The same content always gets the same root."""
    tree = WorkingTree(Blocks() if blocks is None else blocks)
    for key, value in sorted(content.items()):
        tree.put(key, value)
    return tree.snapshot()


def restored_content(items: Iterable[tuple[bytes, bytes]], *, now_ns: int) -> dict[bytes, bytes]:
    return dict(restored_state(snapshot_of(dict(items)), now_ns=now_ns).items())
