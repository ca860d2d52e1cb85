"""State transfer: the answers of a source, and the receiver, which stores the verified blocks of a certified tree."""

from collections.abc import Iterable
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import NAME_BYTES, generation_of, hash_of, is_sound, names_in
from bft.state.snapshot import Snapshot, top_name_of

TOP: Final = b""  # stands for the name of the top block, of which the receiver knows only the hash
_SEARCHED_BYTES_MAX: Final = 16 << 20  # of the receiver's own blocks, for each query to a source
_VISIT_BYTES: Final = 12 << 10  # a visit to a block takes as long as hashing so many bytes


def answer_for(snapshot: Snapshot, name: bytes) -> bytes | None:
    """Return the block that a source sends for `name`, which may be any bytes; None if the source has none."""
    if name == TOP:
        return snapshot.blocks.read(snapshot.name)
    if len(name) != NAME_BYTES or generation_of(name) > snapshot.generation:
        return None
    return snapshot.blocks.store.get(name)


class StateSync:
    """Fetches the snapshot with `root` into `blocks`, from the top down.  No block may be deleted meanwhile.

    A quorum certified `root`, so the blocks that hash to `root` are the blocks of correct replicas.  A hostile source
    can withhold blocks or send wrong blocks, which `accept` refuses, but cannot change the result, and nothing
    unverified reaches the store.

    A block that the store has is not fetched, be it from an earlier state, an earlier target or before a restart.  The
    blocks below such a block are still looked for, unless the snapshot `older` holds the block.  The newest names come
    first, so memory holds only the children of a few open nodes for each name that is asked for.
    """

    def __init__(self, root: bytes, blocks: Blocks, older: Snapshot | None = None) -> None:
        self._root: Final = root
        self._blocks: Final = blocks
        self._older: Final = older
        self._top = older.name if older is not None and older.root == root else None
        self._unsearched: Final[list[bytes]] = []  # names that are needed, and that the store may have
        self._wanted: Final[dict[bytes, None]] = {} if self._top else {TOP: None}  # names to be asked for
        self._outstanding: Final[set[bytes]] = set()  # handed out by `missing`
        self._search_bytes = 0  # left until the next call of `missing`
        self._received = 0

    def towards(self, root: bytes) -> "StateSync":
        """Return a sync to another, usually newer, root.

        For the same root the present sync continues, and asks again for the blocks that did not arrive.
        """
        if root != self._root:
            return StateSync(root, self._blocks, self._older)
        self.requeue(sorted(self._outstanding))
        return self

    @property
    def complete(self) -> bool:
        return not (self._unsearched or self._wanted or self._outstanding)

    @property
    def progress(self) -> tuple[int, int]:
        """Blocks received, and blocks known to be needed."""
        return self._received, len(self._unsearched) + len(self._wanted) + len(self._outstanding)

    def result(self) -> Snapshot:
        """Return the snapshot of the root.  Raises RuntimeError until the sync is `complete`."""
        if self._top is None or not self.complete:
            raise RuntimeError("the state is not complete yet")
        return Snapshot(self._blocks, self._top)

    def missing(self, limit: int) -> list[bytes]:
        """Return at most `limit` names to ask for; each counts as outstanding until accepted or requeued.

        The search in the store goes on in slices, one for each answer.  So while only the search is left, one block is
        asked for all the same.
        """
        self._search_bytes = _SEARCHED_BYTES_MAX
        if self._unsearched and not self._wanted:
            self._wanted[self._unsearched.pop()] = None
        names = [self._wanted.popitem()[0] for _ in range(min(limit, len(self._wanted)))]
        self._outstanding.update(names)
        return names

    def requeue(self, names: Iterable[bytes]) -> None:
        """Ask for `names` again, after a timeout or a bad answer; ignores names that are not outstanding."""
        for name in names:
            if name in self._outstanding:
                self._outstanding.remove(name)
                self._wanted[name] = None

    def accept(self, name: bytes, block: bytes) -> bool:
        """Take a source's answer; False, and nothing changed, unless the block is wanted and has the right hash.

        A late answer, to a name that was requeued, is taken too.
        """
        if name not in self._outstanding and name not in self._wanted:
            return False
        if not (hash_of(block) == self._root if name == TOP else is_sound(name, block)):
            return False
        self._outstanding.discard(name)
        self._wanted.pop(name, None)
        self._received += 1
        if name == TOP:
            name = self._top = top_name_of(block)
        self._blocks.write(name, block)
        self._unsearched.extend(names_in(block))
        self._search()
        return True

    def _search(self) -> None:
        """Look for needed blocks in the store."""
        while self._unsearched and self._search_bytes > 0:
            name = self._unsearched.pop()
            block = self._blocks.store.get(name)
            if block is None or not is_sound(name, block):
                self._wanted[name] = None
                continue
            self._search_bytes -= _VISIT_BYTES + len(block)
            if self._older is None or not self._older.holds(name, block):
                self._unsearched.extend(names_in(block))
