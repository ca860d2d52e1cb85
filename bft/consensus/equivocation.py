"""Remembers the statements that each replica has signed, and detects contradictions among them.

The message handlers compare a statement only with the messages that the protocol keeps, and many statements never
reach a handler: votes from old views or below the watermarks, a second CHECKPOINT after the checkpoint is stable, early
messages, and everything nested in certificates, VIEW-CHANGEs, NEW-VIEWs and PREPAREs.  The detector sees these too.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from typing import Any

from bft.consensus.context import ReplicaContext
from bft.consensus.effects import EnteredView, Record
from bft.consensus.evidence import conflict
from bft.consensus.new_view import valid_view_change
from bft.consensus.statements import statements_in
from bft.protocol.messages import (
    Authenticated,
    Checkpoint,
    Commit,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PrePrepare,
    ReplicaId,
    ViewChange,
)

VIEW_CHANGES_MAX = 2  # remembered for each replica; VIEW-CHANGEs are large
NEW_VIEWS_MAX = 4  # the VIEW-CHANGEs of this many recent views are remembered, whatever their senders send later

type _Seen = OrderedDict[tuple[int, int], Authenticated[Any]]  # by (view, seq), in order of first sight


class _StatementCache:
    """One replica's statements of one kind.  Relayed statements cannot evict those received from the signer."""

    def __init__(self, limit: int) -> None:
        self._limit = limit  # applies to each of the two tables
        self._shown: _Seen = OrderedDict()
        self._heard: _Seen = OrderedDict()

    def __len__(self) -> int:
        return len(self._shown) + len(self._heard)

    def __iter__(self) -> Iterator[Authenticated[Any]]:
        """Yield each statement once, even if a peer relayed it before the signer sent it."""
        yield from self._shown.values()
        yield from (statement for where, statement in self._heard.items() if where not in self._shown)

    def get(self, where: tuple[int, int]) -> Authenticated[Any] | None:
        found = self._heard.get(where)
        return self._shown.get(where) if found is None else found

    def keep(self, where: tuple[int, int], statement: Authenticated[Any], *, shown: bool) -> Authenticated[Any] | None:
        """Remember the first statement at each position, and return the one that was already there, if any."""
        known = self._heard.get(where)
        if known is not None:
            return known
        known = self._shown.get(where)
        if known is not None and shown:
            return known
        seen = self._shown if shown else self._heard
        seen[where] = statement if known is None else known
        if len(seen) > self._limit:
            seen.popitem(last=False)
        return known


class EquivocationDetector:
    """Remembers each replica's first statement at each position (view and sequence number), for a few windows.

    The oldest statements are evicted.  Statements received directly from the signer are stored separately, so that
    another replica cannot evict them by relaying older ones.  This matters because a signer that has lost its disk must
    be able to get them back.  The local replica's own statements are in the WAL instead.
    """

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        n = context.quorums.n
        window = context.parameters.window
        limits: dict[type, int] = {PrePrepare: 2 * window, Prepare: 2 * window, Commit: 2 * window, Checkpoint: window}
        limits[ViewChange] = VIEW_CHANGES_MAX
        self._seen = {kind: [_StatementCache(limit) for _ in range(n)] for kind, limit in limits.items()}
        self._decisive: deque[dict[ReplicaId, Authenticated[ViewChange]]] = deque(maxlen=NEW_VIEWS_MAX)
        self._left_for = [0] * n  # by replica: the highest view for which it has sent a VIEW-CHANGE

    def __len__(self) -> int:
        return sum(len(seen) for of_kind in self._seen.values() for seen in of_kind)

    def observe(self, message: PeerMessage | Record, sender: ReplicaId | None = None) -> list[Evidence]:
        """Remember every statement in a record or in a message from ``sender``, and return any new proofs."""
        proofs = []
        for statement in self._unseen_in(message):
            if statement.message.replica != self._context.id:
                proof = self._compare(statement, sender)
                if proof is not None:
                    proofs.append(proof)
        return proofs

    def _unseen_in(self, message: PeerMessage | Record) -> Sequence[Authenticated[Any]]:
        """Return the statements in a message, skipping any VIEW-CHANGE in a NEW-VIEW that was already observed."""
        if type(message) is not Authenticated or type(message.message) is not NewView:
            return statements_in(message)
        statements: list[Authenticated[Any]] = list(message.message.pre_prepares)
        for vote in message.message.view_changes:
            if self._seen[ViewChange][vote.message.replica].get((vote.message.view, 0)) is not vote:
                statements += statements_in(vote)
        return statements

    def contradicts(self, vote: Prepare | Commit) -> bool:
        """Return whether a vote that has not been verified yet would convict its sender."""
        seen = self._seen[type(vote)][vote.replica].get((vote.view, vote.seq))
        return seen is not None and seen.message.digest != vote.digest

    def signed_by(self, replica: ReplicaId, kind: type) -> list[Authenticated[Any]]:
        """Return the statements of one kind that ``replica`` is known to have signed, in the order first seen."""
        return list(self._seen[kind][replica])

    def keep(self, new_view: NewView) -> None:
        """Keep the VIEW-CHANGEs that began a view, because a COMMIT that one of them hid may still turn up."""
        self._decisive.append({vote.message.replica: vote for vote in new_view.view_changes})
        for vote in new_view.view_changes:
            self._note_view(vote.message)

    def _note_view(self, vote: ViewChange) -> None:
        self._left_for[vote.replica] = max(self._left_for[vote.replica], vote.view)

    def recall(self, record: Record) -> None:
        """Remember the peers' statements in a replayed record.  Any conflicts were proven before the restart."""
        self.observe(record)
        if isinstance(record, EnteredView):
            self.keep(record.new_view.message)

    def _compare(self, statement: Authenticated[Any], sender: ReplicaId | None) -> Evidence | None:
        message = statement.message
        kind = type(message)
        # An invalid VIEW-CHANGE convicts nobody.  If it were remembered, it could stand in for a valid one that does.
        if kind is ViewChange and not valid_view_change(message, self._context.quorums, self._context.parameters):
            return None
        replica: ReplicaId = message.replica
        seen = self._seen[kind][replica]
        where = (0 if kind is Checkpoint else message.view, 0 if kind is ViewChange else message.seq)
        known = seen.keep(where, statement, shown=sender is not None and sender != replica)
        if known is not None and known.message == message:
            return None
        if known is not None:
            return Evidence(known, statement) if conflict(known.message, message) else None
        if kind is Commit:
            return self._hidden_by_view_change(statement)
        return self._hides_commit(statement) if kind is ViewChange else None

    def _hidden_by_view_change(self, commit: Authenticated[Commit]) -> Evidence | None:
        replica = commit.message.replica
        if self._left_for[replica] <= commit.message.view:
            return None
        votes = [new_view[replica] for new_view in self._decisive if replica in new_view]
        votes += self._seen[ViewChange][replica]
        for vote in votes:
            if vote.message.view > commit.message.view and conflict(commit.message, vote.message):
                return Evidence(commit, vote)
        return None

    def _hides_commit(self, vote: Authenticated[ViewChange]) -> Evidence | None:
        message = vote.message
        self._note_view(message)
        for commit in self._seen[Commit][message.replica]:
            if conflict(commit.message, message):
                return Evidence(commit, vote)
        return None
