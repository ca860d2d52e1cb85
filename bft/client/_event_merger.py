"""Decides the changes that a watch or subscription may report: f+1 replicas must name the same next change."""

from collections import deque
from collections.abc import Sequence
from typing import Generic, TypeVar

from bft.client._feeds import Item, position_of
from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId

T = TypeVar("T", bound=Item)


class EventMerger(Generic[T]):
    """The changes of one feed, in order, without a gap, each vouched for by f+1 replicas.

    A replica's answer covers everything from the requested position up to a position it names.  The histories of
    correct replicas differ only in length, so all correct replicas name the same next change.  Of f+1 replicas that
    agree on a change, one is correct; and f faulty replicas cannot hide a change that f+1 correct replicas name.  The
    merger holds at most one answer of each replica.
    """

    def __init__(self, quorums: Quorums, since: int) -> None:
        self._quorums = quorums
        self.position = since  # all changes before this position were handed out
        self._next = [since] * quorums.n  # by replica: the answers cover everything before this position
        self._claims: list[deque[T]] = [deque() for _ in range(quorums.n)]
        self._compacted: dict[ReplicaId, int] = {}  # oldest position of each replica that compacted `position`

    @property
    def compacted(self) -> int | None:
        """The first position that the replicas still know, if `position` is before that position."""
        votes = sorted(self._compacted.values())
        # The median of 2f+1 values comes from a correct replica, or lies between the values of two correct replicas.
        f = self._quorums.f
        return votes[f] if len(votes) > 2 * f else None

    def wants(self, replica: ReplicaId) -> bool:
        """Whether to ask this replica again."""
        return not self._claims[replica]

    def ask(self, replica: ReplicaId) -> int:
        """The position since which to ask this replica."""
        return self.position if self.is_being_compacted else max(self._next[replica], self.position)

    def on_compacted(self, replica: ReplicaId, since: int, oldest: int) -> None:
        """Note that the replica, asked for events since `since`, has no event before position `oldest`."""
        if since == self.position:
            self._compacted[replica] = oldest
        if self.is_being_compacted:
            self.forget_answers()

    def forget_answers(self) -> None:
        """Have all replicas asked again, until f+1 name the next change or enough replicas say why they do not."""
        for replica, claims in enumerate(self._claims):
            claims.clear()
            self._next[replica] = self.position

    @property
    def is_being_compacted(self) -> bool:
        """Whether a correct replica has compacted events from `position` on. In time all correct replicas will."""
        return len(self._compacted) >= self._quorums.weak

    def add(self, replica: ReplicaId, since: int, changes: Sequence[T], following: int) -> list[T]:
        """Take the replica's answer to `ask`, all changes before `following`; return the changes that are proven now.

        Raises ValueError, and takes nothing, if no correct replica gives such an answer.
        """
        positions = [position_of(change) for change in changes]
        if positions != sorted(set(positions)) or not all(since <= r < following for r in positions):
            raise ValueError("events out of order, or not those that were asked for")
        if following < since:
            raise ValueError("an answer that leads backwards")

        self._claims[replica].extend([change for change in changes if position_of(change) >= self.position])
        self._next[replica] = following
        return self._advance()

    def on_quiet(self, replica: ReplicaId, following: int) -> list[T]:
        """As `add`, for a replica that has no change from where it was asked up to `following`, and looks further."""
        if following <= self._next[replica]:
            return []
        self._next[replica] = following
        return self._advance()

    def _advance(self) -> list[T]:
        proven: list[T] = []
        weak = self._quorums.weak
        while True:
            heads = [claims[0] if claims else None for claims in self._claims]
            reached = [self._next[i] if head is None else position_of(head) for i, head in enumerate(heads)]
            # f+1 replicas say that nothing happened before this position.
            position = max(self.position, sorted(reached, reverse=True)[weak - 1])
            nexts = [head for head in heads if head is not None and position_of(head) == position]
            agreed = next((head for head in nexts if nexts.count(head) >= weak), None)
            if agreed is not None:
                proven.append(agreed)
                position += 1
            if position == self.position:
                return proven
            self.position = position
            self._compacted.clear()
            for claims in self._claims:  # a replica that named another change before `position` lied
                while claims and position_of(claims[0]) < position:
                    claims.popleft()
