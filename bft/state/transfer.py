"""Both sides of a state transfer: serving blocks, and verifying and storing the blocks of a certified tree."""

from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Final

from bft.state.nodes import NAME_BYTES, decode_node, generation_of, hash_of, is_record, is_sound, names_in
from bft.state.remnants import END, PAGE_BYTES, Remnant, Remnants, Span, spans_in
from bft.state.snapshot import Snapshot, top_name_of

TOP: Final = b""  # stands for the name of the top block, of which the receiver knows only the hash
_SEARCHED_BYTES_MAX: Final = 16 << 20  # how much of its own store the receiver searches per answer from a source
_VISIT_BYTES: Final = 4 << 10  # looking up a block takes as long as hashing this many bytes


def answer_for(snapshot: Snapshot, name: bytes) -> bytes | None:
    """Return the block that a source sends in response to the untrusted `name`, or None if there is none."""
    if name == TOP:
        return snapshot.blocks.read(snapshot.name)
    if len(name) != NAME_BYTES or generation_of(name) > snapshot.generation:
        return None
    return snapshot.blocks.store.get(name)


class StateSync:
    """Fetches the snapshot with `root` into the blocks of `remnants`, from the top down and in key order.

    A quorum certified `root`, so any blocks that hash to it are those of correct replicas.  A hostile source can
    withhold blocks or send wrong ones, which `accept` refuses, but it cannot change the result.  Nothing unverified
    reaches the store.

    Blocks that are already stored are not fetched, whether they come from an earlier state, an earlier target or
    before a restart.  Their descendants are looked up too, unless a remnant is known to contain them all.  The work
    for a new target is therefore proportional to the changes since the last one, not to the size of the state.  Only
    the requested names and the children of a few nodes are kept in memory.
    """

    def __init__(self, root: bytes, remnants: Remnants) -> None:
        self._root: Final = root
        self._remnants: Final = remnants
        self._blocks: Final = remnants.blocks
        self._target: Remnant | None = None  # once the top block is here
        self._ahead: Final[list[Span]] = []  # a heap of the blocks that are needed, and that the store may have
        self._absent: Final[dict[bytes, Span]] = {}  # missing from the store, and either outstanding or requeued
        self._outstanding: Final[set[bytes]] = set()  # handed out by `missing`
        self._search_bytes = 0  # left until the next answer
        self._received = 0
        remnants.target = None
        top = remnants.complete_top(root)
        if top is not None:
            self._target = remnants.aim_at(top)
            self._note_reach()

    def towards(self, root: bytes) -> StateSync:
        """Return a sync that targets a different, usually newer, root.

        If the root is unchanged, this sync continues and requests the blocks that have not arrived again.
        """
        if root != self._root:
            return StateSync(root, self._remnants)
        self.requeue(sorted(self._outstanding))
        return self

    @property
    def complete(self) -> bool:
        return self._target is not None and not (self._ahead or self._outstanding)

    @property
    def progress(self) -> tuple[int, int]:
        """The number of blocks received, and the number known to still be needed."""
        return self._received, (self._target is None) + len(self._ahead) + len(self._outstanding)

    def result(self) -> Snapshot:
        """Return the fetched snapshot.  Raises RuntimeError if the sync is not `complete`."""
        if self._target is None or not self.complete:
            raise RuntimeError("the state is not complete yet")
        self._note_reach()
        return Snapshot(self._blocks, self._target.top)

    def missing(self, limit: int, bytes_max: int) -> dict[bytes, int]:
        """Return the next names to request, each with the approximate length of its block.

        The names remain outstanding until they are accepted or requeued.  At most `limit` names are returned, totalling
        at most `bytes_max` unless the first alone exceeds that.

        `TOP` is never outstanding, so it may be requested from every source.  The local store is searched in slices,
        one per answer.  While only searching remains, `TOP` is therefore requested again, which also makes the sources
        keep the checkpoint.
        """
        names: dict[bytes, int] = {}
        while self._ahead and len(names) < limit:
            span = self._ahead[0]
            if span.name not in self._absent:
                if self._search_bytes <= 0:
                    break
                self._search()
            elif names and span.size > bytes_max:
                break
            else:
                names[heappop(self._ahead).name] = span.size
                bytes_max -= span.size
        self._outstanding.update(names)
        self._note_reach()
        return {TOP: PAGE_BYTES} if not names and (self._ahead or self._target is None) else names

    def requeue(self, names: Iterable[bytes]) -> None:
        """Request `names` again after a timeout or a bad answer.  Names that are not outstanding are ignored."""
        for name in names:
            if name in self._outstanding:
                self._outstanding.remove(name)
                heappush(self._ahead, self._absent[name])

    def wants(self, name: bytes) -> bool:
        """Return whether the block for a name that `missing` returned is still needed."""
        return self._target is None if name == TOP else name in self._absent

    def accept(self, name: bytes, block: bytes) -> bool:
        """Store a block from a source.  Return False, storing nothing, if it is not wanted or has the wrong hash.

        A late answer for a name that has been requeued is also accepted.
        """
        self._search_bytes = _SEARCHED_BYTES_MAX
        if not self.wants(name) or not (hash_of(block) == self._root if name == TOP else is_sound(name, block)):
            return False
        if name == TOP:
            self._target = self._remnants.aim_at(top_name_of(block))
            span = Span(b"", END, self._target.top)
            is_ahead = False
        else:
            span = self._absent.pop(name)
            is_ahead = name not in self._outstanding
            self._outstanding.discard(name)
        self._blocks.write(span.name, block)
        self._remnants.on_fetched(block)
        self._received += 1
        if not is_ahead and names_in(block):
            heappush(self._ahead, span)
        return True

    def _search(self) -> None:
        """Look for the first block ahead in the store.  The block stays ahead if it is absent."""
        span = self._ahead[0]
        self._search_bytes -= _VISIT_BYTES
        if self._remnants.is_complete(span):
            heappop(self._ahead)
            return
        block = self._blocks.store.get(span.name)
        if block is None or not is_sound(span.name, block):
            self._absent[span.name] = span
            return
        self._search_bytes -= 2 * _VISIT_BYTES + len(block)
        heappop(self._ahead)
        if not is_record(block):
            for below in spans_in(decode_node(block), span.high):
                heappush(self._ahead, below)

    def _note_reach(self) -> None:
        """Mark the target as complete up to the lowest key that any needed block may contain."""
        if self._target is not None:
            needed = [*self._ahead[:1], *[self._absent[name] for name in self._outstanding]]
            self._target.reached = min([span.low for span in needed], default=END)
