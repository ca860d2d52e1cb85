"""Small trees of several levels, and ways to look at their blocks."""

from collections.abc import Mapping

from bft.state.blocks import Blocks, MemoryBlockStore
from bft.state.nodes import is_record, names_in
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.state.store import Store
from bft.state.transfer import StateSync
from bft.state.working_tree import WorkingTree

LONG = b"in a block of its own" * 30
ANY_BYTES = 1 << 30


class CountingStore(MemoryBlockStore):
    def __init__(self) -> None:
        super().__init__()
        self.reads = self.writes = 0

    def get(self, name: bytes) -> bytes | None:
        self.reads += 1
        return super().get(name)

    def put(self, name: bytes, content: bytes) -> None:
        self.writes += 1
        super().put(name, content)


def key(number: int) -> bytes:
    """Return a key so long that a node has at most seven entries."""
    return b"k" * 600 + b"%06d" % number


def content_of(count: int) -> dict[bytes, bytes]:
    """The keys with even numbers; every fifth value is long."""
    return {key(2 * i): b"value-%d;" % i + (b"" if i % 5 else LONG) for i in range(count)}


def write(tree: WorkingTree, changes: Mapping[bytes, bytes | None]) -> None:
    for each, value in changes.items():
        if value is None:
            tree.delete(each)
        else:
            tree.put(each, value)


def snapshot_of(content: Mapping[bytes, bytes], blocks: Blocks | None = None) -> Snapshot:
    tree = WorkingTree(blocks or Blocks())
    write(tree, content)
    return tree.snapshot()


def changed(base: Snapshot, changes: Mapping[bytes, bytes | None]) -> Snapshot:
    tree = WorkingTree(base.blocks, base)
    write(tree, changes)
    return tree.snapshot()


def copy_of(snapshot: Snapshot, blocks: Blocks | None = None) -> Snapshot:
    return Snapshot.from_export(blocks or Blocks(), snapshot.export())


def sync_of(root: bytes, blocks: Blocks | None = None, older: Snapshot | None = None) -> StateSync:
    """Return a sync into `blocks`, which already contain the complete current state `older`."""
    tops = [] if older is None else [older.name]
    remnants = Remnants(blocks or Blocks(), lambda: tops)
    for top in tops:
        remnants.add(top)
    return StateSync(root, remnants)


def operate(store: Store, changes: Mapping[bytes, bytes | None], *, fails: bool = False) -> None:
    """One operation of a service."""
    space = store.application
    space.begin()
    for each, value in changes.items():
        if value is None:
            space.delete(each)
        else:
            space.put(each, value)
    if fails:
        space.rollback()
    else:
        space.commit()


def stored(blocks: Blocks) -> set[bytes]:
    return set(blocks.store.names(b"", 1 << 30))


def reachable(*snapshots: Snapshot) -> set[bytes]:
    """The names of the snapshots' blocks.  Raises StateDamage if a block is missing."""
    names = set()
    for snapshot in snapshots:
        ahead = [snapshot.name]
        while ahead:
            names.add(name := ahead.pop())
            ahead += names_in(snapshot.blocks.read(name))
    return names


def height_of(snapshot: Snapshot) -> int:
    return snapshot.blocks.node(snapshot.name).height


KINDS = ("top", "inner node", "leaf", "record")


def names_of_kind(snapshot: Snapshot, kind: str) -> list[bytes]:
    def kind_of(name: bytes) -> str:
        if is_record(snapshot.blocks.read(name)):
            return "record"
        return "top" if name == snapshot.name else "inner node" if snapshot.blocks.node(name).height else "leaf"

    return sorted(name for name in reachable(snapshot) if kind_of(name) == kind)


def check_structure(snapshot: Snapshot, sizes: Mapping[bytes, int] | None = None) -> None:
    """Keys are in order and below the right child, sums are right, leaves are equally deep, no node is empty.

    A record counts as the length of key and value, unless `sizes` says otherwise.
    """

    def records_below(name: bytes, height: int, generation: int) -> list[tuple[bytes, int]]:
        node = snapshot.blocks.node(name)
        assert node.height == height
        assert int.from_bytes(name[:8]) == node.generation <= generation
        assert node.keys == sorted(set(node.keys))
        assert len(node.keys) >= (1 if name != snapshot.name else 2 if height else 0)
        if not height:
            lengths = {each: len(each) + len(snapshot.value_at(node, at)) for at, each in enumerate(node.keys)}
            assert node.sizes == [(sizes or lengths)[each] for each in node.keys]
            return list(zip(node.keys, node.sizes, strict=True))
        records: list[tuple[bytes, int]] = []
        for low, size, count, link in zip(node.keys, node.sizes, node.counts, node.links, strict=True):
            below = records_below(link, height - 1, node.generation)
            assert snapshot.blocks.node(link).keys[0].startswith(low)
            assert not records or records[-1][0] < low
            assert (size, count) == (sum(size for _, size in below), len(below))
            records += below
        return records

    records_below(snapshot.name, height_of(snapshot), snapshot.generation)
