"""Checks the upper levels of the journal's tree, and fills in what is missing or damaged.

The work goes backwards from a certified tree, because the tree at the end of a run of hashes proves the run and the
tree before it.  Each run comes from the replica's own file, from a segment that it keeps, or else from a peer.  A pass
ends at a run that nobody has, as in history that release 0.1 has dropped.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from bft.codec import FetchHashes, Hashes
from bft.journal.hashes import Run
from bft.journal.kept import KeptJournal
from bft.journal.segments import NotKept
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS, SECOND
from bft.rounds.journal_fetch import ANSWER_NS
from bft_crypto.merkle import Edge

_PAUSE_NS: Final = 50 * MS  # after a step, which takes about 3 ms
_SEGMENTS_PER_STEP: Final = 8
_RETRY_NS: Final = SECOND  # after a pass that has failed; doubles each time
_REST_NS: Final = 60 * SECOND  # between two passes, at least
_REST_FACTOR: Final = 4  # times the length of a pass
_STRETCHES_MAX: Final = 8


class _Stretch(NamedTuple):
    """The hashes from batch `since` up to a trusted tree are still to be checked."""

    since: int
    end: Edge


class HashFetch:
    """`peers` gives the connected peers that know FETCH_HASHES.  Times are monotonic."""

    def __init__(
        self,
        kept: KeptJournal,
        peers: Callable[[], Sequence[ReplicaId]],
        send: Callable[[ReplicaId, FetchHashes], None],
    ) -> None:
        self._kept = kept
        self._peers = peers
        self._send = send
        self._stretches: list[_Stretch] = []  # the last one first
        self._asked: ReplicaId | None = None
        self._failed: set[ReplicaId] = set()  # for the present run
        self._turns = 0
        self._began_ns = 0
        self._retry_ns = _RETRY_NS
        self.is_whole = True  # as far as is known, the file has every hash since the first batch
        self.due_ns = 0

    def on_certified(self, since: int) -> None:
        """The replica has reached a stable checkpoint; the one before was at `since`."""
        certified = self._kept.certified
        run = self._from_file(_Stretch(since, certified))
        if run is not None and run.before.size == since:
            return
        self.is_whole = False
        if len(self._stretches) == _STRETCHES_MAX:
            self._stretches.clear()
        if not self._stretches:
            self._stretches.append(_Stretch(0, certified))
        else:
            self._stretches.append(_Stretch(since, certified))
        self._asked = None
        self._failed.clear()
        self._retry_ns = _RETRY_NS
        self._began_ns = self.due_ns = 0

    def run(self, now_ns: int) -> None:
        """Take a step, or give up a silent peer.  To be called from `due_ns` on."""
        if self._asked is not None:
            self._failed.add(self._asked)
            self._asked = None
        self._began_ns = self._began_ns or now_ns
        if not self._stretches:
            self._stretches.append(_Stretch(0, self._kept.certified))
        self.due_ns = now_ns + _PAUSE_NS
        stretch = self._stretches[-1]
        if not stretch.end.size:
            self._end_stretch(now_ns)
        elif run := self._from_file(stretch):
            self._take(run, now_ns)
        elif not self._take_segments(now_ns):
            self._ask(stretch.end.size, now_ns)

    def on_answer(self, sender: ReplicaId, answer: Hashes, now_ns: int) -> bool:
        """Take a peer's answer; False unless it brought the pass forward."""
        if sender != self._asked or answer.size != self._stretches[-1].end.size:
            return False
        self._asked = None
        self.due_ns = now_ns + _PAUSE_NS
        with suppress(ValueError):
            run = Run.decode(answer.run, self._kept.hashes.unit)
            if run.after == self._stretches[-1].end:
                self._take(run, now_ns)
                return True
        self._failed.add(sender)
        return False

    def _from_file(self, stretch: _Stretch) -> Run | None:
        with suppress(NotKept):
            run = self._kept.hashes.run_before(stretch.end.size, since=stretch.since)
            if run.after == stretch.end:
                return run
        return None

    def _take_segments(self, now_ns: int) -> bool:
        """Returns whether the replica keeps the segment that is due."""
        count = len(self._stretches)
        for taken in range(_SEGMENTS_PER_STEP):
            end = self._stretches[-1].end
            try:
                run = Run.of(self._kept.segments.head(end.size))
            except NotKept:
                return bool(taken)
            if run.after != end:
                return bool(taken)
            self._take(run, now_ns)
            if len(self._stretches) < count:
                break
        return True

    def _ask(self, size: int, now_ns: int) -> None:
        """The peers take turns, so that a peer with short or slow answers gets only its part."""
        self.is_whole = False
        peers = [peer for peer in self._peers() if peer not in self._failed]
        if not peers:
            self._give_up(now_ns)
            return
        self._turns += 1
        self._asked = peers[self._turns % len(peers)]
        self._send(self._asked, FetchHashes(size))
        self.due_ns = now_ns + ANSWER_NS

    def _take(self, run: Run, now_ns: int) -> None:
        self._failed.clear()
        try:
            self._kept.hashes.add(run)
        except OSError:
            self._give_up(now_ns)
            return
        since = self._stretches[-1].since
        self._stretches[-1] = _Stretch(since, run.before)
        if run.before.size <= since:
            self._end_stretch(now_ns)

    def _end_stretch(self, now_ns: int) -> None:
        self._stretches.pop()
        if not self._stretches:
            self.is_whole = True
            self._rest(_REST_NS, now_ns)

    def _give_up(self, now_ns: int) -> None:
        self.is_whole = False
        self._stretches.clear()
        self._failed.clear()
        self._rest(self._retry_ns, now_ns)
        self._retry_ns = min(2 * self._retry_ns, _REST_NS)

    def _rest(self, least_ns: int, now_ns: int) -> None:
        self.due_ns = now_ns + max(least_ns, _REST_FACTOR * (now_ns - (self._began_ns or now_ns)))
        self._began_ns = 0
