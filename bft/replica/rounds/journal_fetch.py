"""Fetching the journal segments that a replica is missing after a state transfer or damage, newest first.

The replica knows the tree at the end of a gap, either from its state or from the next segment.  That tree proves the
head of the last missing segment, and the head proves the journal records.  A lying peer can only waste its own turn.

Only one question is outstanding at a time, and each answer is followed by a pause.  This keeps the fetch within this
replica's share of the peer's time, and leaves most of a slow link to the votes.

After fetching a segment, the replica backs off from that peer for ten times as long as the fetch took.  This spreads
the work among the peers, and a peer that answers just before the timeout gets little of the fetch's time.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from bft.common.codec import Entries, FetchEntries, FetchRecords, Records
from bft.execution.kept_journal import KeptJournal
from bft.journal.records import RecordsCheck
from bft.journal.segments import Head
from bft.journal.sizes import CHUNK_BYTES
from bft.protocol.messages import ReplicaId, Seq
from bft.protocol.parameters import MS, SECOND
from bft_crypto.merkle import Edge

ANSWER_NS: Final = 5 * SECOND  # how long to wait for an answer before asking the next peer
_PAUSE_NS: Final = 5 * MS  # the minimum pause after an answer
_PAUSE_NS_A_BYTE: Final = 100  # at most 10 MB per second
_BACKOFF_FACTOR: Final = 10
_SLOW_NS_A_BYTE: Final = 1000  # a slower peer is asked for the segment again only after all others
_RETRY_NS: Final = SECOND  # the delay before the gaps are tried again; doubles while nothing is fetched
_RETRY_MAX_NS: Final = 60 * SECOND
_NEWEST: Final = 1 << 64


@dataclass(slots=True)
class _Attempt:
    """An attempt to fetch one segment from one peer."""

    end: Edge  # trusted
    first: Seq
    peers: list[ReplicaId]  # the peer being asked, followed by those that remain to be tried
    began_ns: int
    slow: frozenset[ReplicaId] = frozenset()  # the peers that were skipped for being slow
    received: tuple[Head, RecordsCheck] | None = None
    asked_ns: int | None = None  # None between an answer and the next question


class JournalFetch:
    """The background task that fetches missing segments from peers.  All times are monotonic."""

    def __init__(
        self,
        kept: KeptJournal,
        connected: Callable[[], Sequence[ReplicaId]],
        send: Callable[[ReplicaId, FetchEntries | FetchRecords], None],
    ) -> None:
        self._kept = kept
        self._connected = connected
        self._send = send
        self._attempt: _Attempt | None = None
        self._until: Seq = _NEWEST  # this pass has tried the later segments
        self._retry_ns = _RETRY_NS
        self._backoff_until_ns: dict[ReplicaId, int] = {}
        self.due_ns = 0
        self.fetched = 0  # the number of segments fetched
        self.lacks_room = False  # whether there was no room for the latest segment that a peer offered

    def look_again(self) -> None:
        """Restart the search from the newest segment, because a new gap has appeared."""
        self._until = _NEWEST
        self._retry_ns = _RETRY_NS
        if self._attempt is None:
            self.due_ns = 0

    def run(self, now_ns: int) -> None:
        """Send the next question, giving up on a peer that has not answered.  Call this once `due_ns` is reached."""
        if self._attempt is not None and self._attempt.asked_ns is not None:
            self._fail(self._attempt, now_ns)
        attempt = self._attempt or self._begin(now_ns)
        if attempt is None:
            return
        if attempt.received is None:
            self._send(attempt.peers[0], FetchEntries(attempt.first, attempt.end.size))
        else:
            self._send(attempt.peers[0], FetchRecords(attempt.first, attempt.received[1].offset))
        attempt.asked_ns = now_ns
        self.due_ns = now_ns + ANSWER_NS

    def _begin(self, now_ns: int) -> _Attempt | None:
        peers = sorted(self._connected(), key=lambda peer: self._backoff_until_ns.get(peer, 0))
        end = None
        if peers and self._kept.limit:
            end = self._kept.newest_gap(self._until)
        if end is None:
            self._end_pass(now_ns)
            return None
        self._until = end.size - 1
        self._kept.seal_executed(end)
        first = self._kept.segments.first_of(end.size)
        if first not in self._kept.files.sizes:
            self._attempt = _Attempt(end, first, peers, now_ns)
        return self._attempt

    def _end_pass(self, now_ns: int) -> None:
        self._attempt = None
        self._until = _NEWEST
        self.due_ns = now_ns + self._retry_ns
        self._retry_ns = min(2 * self._retry_ns, _RETRY_MAX_NS)

    def _fail(self, attempt: _Attempt, now_ns: int) -> None:
        """Restart the segment with the next peer, so that a wrong byte can always be blamed on a single peer."""
        self._kept.discard(attempt.first)
        self._backoff_until_ns[attempt.peers[0]] = _backoff_end_ns(attempt, now_ns) + ANSWER_NS
        peers = attempt.peers[1:]
        self._attempt = _Attempt(attempt.end, attempt.first, peers, now_ns, attempt.slow) if peers else None
        self.due_ns = now_ns + _PAUSE_NS

    def on_answer(self, sender: ReplicaId, answer: Entries | Records, now_ns: int) -> bool:
        """Handle a peer's answer.  Returns whether it advanced the fetch."""
        attempt = self._attempt
        if attempt is None or attempt.asked_ns is None or sender != attempt.peers[0]:
            return False
        took_ns = now_ns - attempt.asked_ns
        received = attempt.received
        match answer:
            case Entries(attempt.first, data) if received is None:
                is_right = self._on_head(attempt, data)
            case Records(attempt.first, offset, data) if received is not None and offset == received[1].offset:
                is_right = len(data) == min(CHUNK_BYTES, received[1].left) and received[1].take(data)
            case _:  # an answer to an earlier question
                return False
        if not is_right or attempt.received is None:
            self._fail(attempt, now_ns)
            return False
        self._backoff_until_ns[sender] = _backoff_end_ns(attempt, now_ns)
        attempt.asked_ns = None
        self.due_ns = now_ns + max(_PAUSE_NS, took_ns, _PAUSE_NS_A_BYTE * len(data))
        head, check = attempt.received
        self.lacks_room = received is None and not self._kept.is_worth_fetching(head)
        if self.lacks_room or (received is not None and not self._kept.append(head.first, data)):
            self._end_pass(now_ns)
        elif not check.left:
            self._kept.seal(head)
            if head.first in self._kept.files.sizes:
                self._attempt = None
                self._retry_ns = _RETRY_NS
                self.fetched += 1
            else:
                self._end_pass(now_ns)
        elif sender not in attempt.slow and now_ns - attempt.began_ns > ANSWER_NS + _SLOW_NS_A_BYTE * check.offset:
            attempt.peers = [*attempt.peers, sender]
            attempt.slow |= {sender}
            self._fail(attempt, now_ns)
        return True

    def _on_head(self, attempt: _Attempt, encoded: bytes) -> bool:
        try:
            head = Head.decode(encoded, self._kept.segments.interval)
        except ValueError:
            return False
        if head.after != attempt.end:
            return False
        attempt.received = head, RecordsCheck(head.entries)
        return True


def _backoff_end_ns(attempt: _Attempt, now_ns: int) -> int:
    return now_ns + _BACKOFF_FACTOR * (now_ns - attempt.began_ns)
