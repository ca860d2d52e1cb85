"""Verifying the upper levels of the journal's tree, and filling in missing or damaged hashes.

A pass works backwards from a certified tree, because the tree at the end of a run of hashes proves both the run and the
tree before it.  Each run comes from the replica's own file, from one of its segments or, failing that, from a peer.  A
pass ends when it reaches a run that nobody has, for example in history that release 0.1 has dropped.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from bft.common.codec import FetchHashes, Hashes
from bft.execution.kept_journal import KeptJournal
from bft.journal.hashes import Run
from bft.journal.segments import NotKept
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.journal_fetch import ANSWER_NS
from bft_crypto.merkle import Edge

_PAUSE_NS: Final = 50 * MS  # after a step, which takes about 3 ms
_SEGMENTS_PER_STEP: Final = 8
_RETRY_NS: Final = SECOND  # after a pass that has failed; doubles each time
_REST_NS: Final = 60 * SECOND  # the minimum pause between two passes
_REST_FACTOR: Final = 4  # times the length of a pass
_RANGES_MAX: Final = 8


class _HashRange(NamedTuple):
    """A range of hashes that remains to be verified, from batch `since` up to the trusted tree `end`."""

    since: int
    end: Edge


class HashFetch:
    """The background task that verifies and completes the file of hashes.

    `peers` returns the connected peers.  All times are monotonic.
    """

    def __init__(
        self,
        kept: KeptJournal,
        peers: Callable[[], Sequence[ReplicaId]],
        send: Callable[[ReplicaId, FetchHashes], None],
    ) -> None:
        self._kept = kept
        self._peers = peers
        self._send = send
        self._ranges: list[_HashRange] = []  # processed from the end of the list
        self._asked: ReplicaId | None = None
        self._failed: set[ReplicaId] = set()  # the peers that failed to provide the current run
        self._turns = 0
        self._began_ns = 0
        self._retry_ns = _RETRY_NS
        self.is_whole = True  # as far as is known, the file has every hash since the first batch
        self.due_ns = 0

    def on_certified(self, since: int) -> None:
        """Verify the hashes between the previous stable checkpoint, at `since`, and the one just reached."""
        certified = self._kept.certified
        run = self._from_file(_HashRange(since, certified))
        if run is not None and run.before.size == since:
            return
        self.is_whole = False
        if len(self._ranges) == _RANGES_MAX:
            self._ranges.clear()
        if not self._ranges:
            self._ranges.append(_HashRange(0, certified))
        else:
            self._ranges.append(_HashRange(since, certified))
        self._asked = None
        self._failed.clear()
        self._retry_ns = _RETRY_NS
        self._began_ns = self.due_ns = 0

    def run(self, now_ns: int) -> None:
        """Take the next step, giving up on a peer that has not answered.  Call this once `due_ns` is reached."""
        if self._asked is not None:
            self._failed.add(self._asked)
            self._asked = None
        self._began_ns = self._began_ns or now_ns
        if not self._ranges:
            self._ranges.append(_HashRange(0, self._kept.certified))
        self.due_ns = now_ns + _PAUSE_NS
        hash_range = self._ranges[-1]
        if not hash_range.end.size:
            self._end_range(now_ns)
        elif run := self._from_file(hash_range):
            self._take(run, now_ns)
        elif not self._take_segments(now_ns):
            self._ask(hash_range.end.size, now_ns)

    def on_answer(self, sender: ReplicaId, answer: Hashes, now_ns: int) -> bool:
        """Handle a peer's answer.  Returns whether it advanced the pass."""
        if sender != self._asked or answer.size != self._ranges[-1].end.size:
            return False
        self._asked = None
        self.due_ns = now_ns + _PAUSE_NS
        with suppress(ValueError):
            run = Run.decode(answer.run, self._kept.hashes.unit)
            if run.after == self._ranges[-1].end:
                self._take(run, now_ns)
                return True
        self._failed.add(sender)
        return False

    def _from_file(self, hash_range: _HashRange) -> Run | None:
        with suppress(NotKept):
            run = self._kept.hashes.run_before(hash_range.end.size, since=hash_range.since)
            if run.after == hash_range.end:
                return run
        return None

    def _take_segments(self, now_ns: int) -> bool:
        """Take the next hashes from the replica's own segments.  Returns whether it has the next segment."""
        count = len(self._ranges)
        for taken in range(_SEGMENTS_PER_STEP):
            end = self._ranges[-1].end
            try:
                run = Run.of(self._kept.segments.head(end.size))
            except NotKept:
                return bool(taken)
            if run.after != end:
                return bool(taken)
            self._take(run, now_ns)
            if len(self._ranges) < count:
                break
        return True

    def _ask(self, size: int, now_ns: int) -> None:
        """Ask the next peer in turn, so that a peer with short or slow answers can only delay its own share."""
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
        since = self._ranges[-1].since
        self._ranges[-1] = _HashRange(since, run.before)
        if run.before.size <= since:
            self._end_range(now_ns)

    def _end_range(self, now_ns: int) -> None:
        self._ranges.pop()
        if not self._ranges:
            self.is_whole = True
            self._rest(_REST_NS, now_ns)

    def _give_up(self, now_ns: int) -> None:
        self.is_whole = False
        self._ranges.clear()
        self._failed.clear()
        self._rest(self._retry_ns, now_ns)
        self._retry_ns = min(2 * self._retry_ns, _REST_NS)

    def _rest(self, least_ns: int, now_ns: int) -> None:
        self.due_ns = now_ns + max(least_ns, _REST_FACTOR * (now_ns - (self._began_ns or now_ns)))
        self._began_ns = 0
