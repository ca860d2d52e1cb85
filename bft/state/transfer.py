"""State transfer: the answers of a source, and the receiver, which stores the verified blocks of a certified tree."""

from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Final

from bft.state.nodes import NAME_BYTES, decode_node, generation_of, hash_of, is_record, is_sound, names_in
from bft.state.remnants import END, PAGE_BYTES, Remnant, Remnants, Span, spans_in
from bft.state.snapshot import Snapshot, top_name_of

TOP: Final = b""  # stands for the name of the top block, of which the receiver knows only the hash
_SEARCHED_BYTES_MAX: Final = 16 << 20  # of the receiver's own blocks, for each answer of a source
_VISIT_BYTES: Final = 4 << 10  # to look for a block takes as long as hashing so many bytes


def answer_for(snapshot: Snapshot, name: bytes) -> bytes | None:
    """Return the block that a source sends for `name`, which may be any bytes; None if the source has none."""
    if name == TOP:
        return snapshot.blocks.read(snapshot.name)
    if len(name) != NAME_BYTES or generation_of(name) > snapshot.generation:
        return None
    return snapshot.blocks.store.get(name)


class StateSync:
    """Fetches the snapshot with `root` into the blocks of `remnants`, from the top down and in key order.

    A quorum certified `root`, so the blocks that hash to `root` are the blocks of correct replicas.  A hostile source
    can withhold blocks or send wrong blocks, which `accept` refuses, but cannot change the result, and nothing
    unverified reaches the store.

    A block that the store has is not fetched, be it from an earlier state, an earlier target or before a restart.  The
    blocks below such a block are looked for too, unless a remnant has them all.  So the work for a new target grows
    with the changes since the last target, and not with the state.  Memory holds the names that are asked for, and the
    children of a few nodes.
    """

    def __init__(self, root: bytes, remnants: Remnants) -> None:
        self._root: Final = root
        self._remnants: Final = remnants
        self._blocks: Final = remnants.blocks
        self._target: Remnant | None = None  # once the top block is here
        self._ahead: Final[list[Span]] = []  # a heap of the blocks that are needed, and that the store may have
        self._absent: Final[dict[bytes, Span]] = {}  # the store lacks them: they are outstanding, or ahead again
        self._outstanding: Final[set[bytes]] = set()  # handed out by `missing`
        self._search_bytes = 0  # left until the next answer
        self._received = 0
        remnants.target = None
        top = remnants.complete_top(root)
        if top is not None:
            self._target = remnants.aim_at(top)
            self._note_reach()

    def towards(self, root: bytes) -> "StateSync":
        """Return a sync to another, usually newer, root.

        For the same root the present sync continues, and asks again for the blocks that did not arrive.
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
        """Blocks received, and blocks known to be needed."""
        return self._received, (self._target is None) + len(self._ahead) + len(self._outstanding)

    def result(self) -> Snapshot:
        """Return the snapshot of the root.  Raises RuntimeError until the sync is `complete`."""
        if self._target is None or not self.complete:
            raise RuntimeError("the state is not complete yet")
        self._note_reach()
        return Snapshot(self._blocks, self._target.top)

    def missing(self, limit: int, bytes_max: int) -> dict[bytes, int]:
        """Return the next names to ask for, each with about its block's length; outstanding until accepted or requeued.

        At most `limit` names and, after the first, `bytes_max`.  `TOP` is never outstanding: every source may be asked
        for that.  The search in the store goes on in slices, one for each answer.  So while only the search is left,
        `TOP` is asked for again, which also makes the sources keep the checkpoint.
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
        """Ask for `names` again, after a timeout or a bad answer; ignores names that are not outstanding."""
        for name in names:
            if name in self._outstanding:
                self._outstanding.remove(name)
                heappush(self._ahead, self._absent[name])

    def wants(self, name: bytes) -> bool:
        """Whether a name that `missing` has returned still lacks its block."""
        return self._target is None if name == TOP else name in self._absent

    def accept(self, name: bytes, block: bytes) -> bool:
        """Take a source's answer; False, and nothing is stored, unless the block is wanted and has the right hash.

        A late answer, to a name that was requeued, is taken too.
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
        for below in () if is_record(block) else spans_in(decode_node(block), span.high):
            heappush(self._ahead, below)

    def _note_reach(self) -> None:
        """The target is complete up to the first key that a needed block may have."""
        if self._target is not None:
            needed = [*self._ahead[:1], *[self._absent[name] for name in self._outstanding]]
            self._target.reached = min([span.low for span in needed], default=END)
