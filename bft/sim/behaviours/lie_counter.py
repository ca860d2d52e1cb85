"""Count a Byzantine replica's lies by comparing what its correct core would have sent or heard with what happened.

Messages are compared within a *stream*: those of one type for one receiver.  A missing message counts as dropped at
first.  It is recounted as delayed if it appears later, or as altered if another message appears in its place.  Any
further message is invented.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Literal, NamedTuple

from bft.common.config.status import LieCounts, LieSubject
from bft.consensus.effects import Broadcast, Effect, Send, SendReply
from bft.consensus.events import ClientRequest, Event, Received
from bft.protocol.messages import Checkpoint, Commit, Prepare, Proposal, ReplicaId
from bft.sim.behaviours.base import Behaviour
from bft.sim.signatures.symbolic import unwrapped

type LieKind = Literal["altered", "delayed", "dropped", "invented"]
type Receiver = ReplicaId | Literal["clients", "core"]

_MISSING_MAX: Final = 8192  # per stream; an older message stays counted as dropped
_SUBJECTS: Final[dict[type, LieSubject]] = {
    Proposal: "proposals",
    Prepare: "votes",
    Commit: "votes",
    Checkpoint: "votes",
}


class _Stream(NamedTuple):
    subject: LieSubject
    receiver: Receiver  # clients share their streams, because their number is unbounded
    message_type: type


class LieCounter:
    """The lies of one behaviour, counted once for each receiver.  `clock` returns the time in seconds."""

    def __init__(self, behaviour: Behaviour, clock: Callable[[], float]) -> None:
        #: Called for each lie with its receiver and its message, or with None for a batch or an answer.
        self.on_lie: Callable[[LieKind, Receiver | None, Any], None] = lambda *_: None
        self._behaviour = behaviour
        self._clock = clock
        self._counts: defaultdict[LieSubject, Counter[LieKind]] = defaultdict(Counter)
        self._first_time: dict[LieSubject, float] = {}
        self._last_time: dict[LieSubject, float] = {}
        # Only hashes are kept, because a message may be large.
        self._missing: defaultdict[_Stream, deque[int]] = defaultdict(lambda: deque(maxlen=_MISSING_MAX))

    @property
    def total(self) -> int:
        return sum(counts.total() for counts in self._counts.values())

    def add(self, subject: LieSubject, kind: LieKind, count: int = 1) -> None:
        """Count a lie that `compare` cannot see."""
        self._count(subject, kind, count)
        self.on_lie(kind, None, None)

    def _count(self, subject: LieSubject, kind: LieKind, count: int = 1) -> None:
        now = self._clock()
        self._counts[subject][kind] += count
        self._first_time.setdefault(subject, now)
        self._last_time[subject] = now

    def compare(
        self, honest: Sequence[Effect | Event], actual: Sequence[Effect | Event], peers: Sequence[ReplicaId]
    ) -> None:
        """Count the differences between the messages in the input and in the output of one call of the behaviour."""
        if honest == actual:
            return
        expected = _messages(honest, peers)
        found = _messages(actual, peers)
        for stream, message in (expected - found).elements():
            self._missing[stream].append(hash(message))
            self._count(stream.subject, "dropped")
            self.on_lie("dropped", stream.receiver, message)
        for stream, message in (found - expected).elements():
            kind = self._explain(stream, hash(message))
            self._count(stream.subject, kind)
            self.on_lie(kind, stream.receiver, message)

    def _explain(self, stream: _Stream, fingerprint: int) -> LieKind:
        """Match an unexpected message with a missing one, which then no longer counts as dropped."""
        missing = self._missing[stream]
        if not missing:
            return "invented"
        self._counts[stream.subject]["dropped"] -= 1
        if fingerprint in missing:
            missing.remove(fingerprint)
            return "delayed"
        missing.pop()
        return "altered"

    def report(self, peers: Sequence[ReplicaId]) -> dict[LieSubject, LieCounts]:
        """Return the counts so far.  The messages that the behaviour is still holding back count as delayed."""
        held_by_stream = Counter(stream for stream, _ in _messages(self._behaviour.held(), peers).elements())
        held: Counter[LieSubject] = Counter()
        for stream, count in held_by_stream.items():
            held[stream.subject] += min(count, len(self._missing[stream]))
        return {
            subject: LieCounts(
                altered=counts["altered"],
                delayed=counts["delayed"] + held[subject],
                dropped=counts["dropped"] - held[subject],
                invented=counts["invented"],
                first_time=self._first_time[subject],
                last_time=self._last_time[subject],
            )
            for subject, counts in self._counts.items()
        }


def _messages(items: Iterable[Effect | Event], peers: Sequence[ReplicaId]) -> Counter[tuple[_Stream, Any]]:
    """Return each message with its stream, and with a broadcast split into one message for each peer."""
    found: Counter[tuple[_Stream, Any]] = Counter()
    for item in items:
        if isinstance(item, Send | Broadcast):
            message_type = type(unwrapped(item.message))
            receivers = [item.to] if isinstance(item, Send) else peers
            for receiver in receivers:
                found[_Stream(_SUBJECTS.get(message_type, "other"), receiver, message_type), item.message] += 1
        elif isinstance(item, SendReply):
            found[_Stream("replies", "clients", type(item.reply)), item] += 1
        elif isinstance(item, Received | ClientRequest):
            message = item.message if isinstance(item, Received) else item.request
            found[_Stream("other", "core", type(unwrapped(message))), message] += 1
    return found
