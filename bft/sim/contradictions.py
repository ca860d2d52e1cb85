"""Checks that a correct replica never contradicts a statement, and makes each durable first unless it is late."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from bft.protocol.messages import (
    Authenticated,
    Checkpoint,
    Commit,
    NewView,
    Prepare,
    PrePrepare,
    ReplicaId,
    SignedMessage,
    View,
    ViewChange,
)


def position(message: SignedMessage) -> tuple[Any, ...] | None:
    """Of all messages with the same position, a correct replica signs one at most; None: no such limit."""
    match message:
        case PrePrepare() | Prepare() | Commit():
            return type(message).__name__, message.replica, message.view, message.seq
        case Checkpoint():
            return "Checkpoint", message.replica, message.seq
        case ViewChange() | NewView():
            return type(message).__name__, message.replica, message.view
        case _:
            return None


def claim(message: SignedMessage) -> Any:
    """The content that the message claims for its position."""
    match message:
        case PrePrepare() | Prepare() | Commit():
            return message.digest
        case Checkpoint():
            return message.root
        case _:
            return message


def contradict(first: SignedMessage, second: SignedMessage) -> bool:
    """Whether no correct replica signs both."""
    if isinstance(first, Commit) and isinstance(second, ViewChange):
        later = first.replica == second.replica and first.view < second.view
        shown = {c.seq: (c.view, c.digest) for c in second.prepared}.get(first.seq, (-1, b""))
        owed = second.stable.seq < first.seq and (
            shown[0] < first.view or (shown[0] == first.view and shown[1] != first.digest)
        )
        return later and owed
    return position(first) is not None and position(first) == position(second) and claim(first) != claim(second)


class Contradictions:
    """The statements of all correct replicas."""

    def __init__(self, n: int) -> None:
        self.left_view = [0] * n  # the highest view of a VIEW-CHANGE that each replica sent
        self.highest_view = [0] * n  # in which each replica signed anything
        self.highest_seq = [0] * n  # for which each replica signed anything
        self.bound_view = [0] * n  # as `left_view`, without the lost VIEW-CHANGEs
        self.lost: list[set[bytes]] = [set() for _ in range(n)]  # signatures of statements lost with a disk
        self.excused: list[set[bytes]] = [set() for _ in range(n)]  # lost statements of which no peer could tell
        self._written: list[list[bytes]] = [[] for _ in range(n)]  # in order of becoming durable
        self._durable: set[bytes] = set()  # signatures, of which no two statements have the same
        self._late: set[bytes] = set()
        self._sent: set[bytes] = set()
        self._claims: dict[tuple[Any, ...], tuple[Any, bytes]] = {}  # and the signature
        self._left: list[dict[bytes, View]] = [{} for _ in range(n)]  # views of each replica's VIEW-CHANGEs

    def on_durable(self, replica: ReplicaId, statements: Iterable[Authenticated[Any]]) -> None:
        signatures = [statement.signature for statement in statements]
        self._written[replica] += signatures
        self._durable.update(signatures)

    def on_late(self, statements: Iterable[Authenticated[Any]]) -> None:
        """The statements may leave before they are durable, if they are votes of the first phase."""
        self._late.update(s.signature for s in statements if isinstance(s.message, PrePrepare | Prepare))

    def written(self, replica: ReplicaId) -> frozenset[bytes]:
        """The signatures of the replica's durable statements, which a copy of the disk holds."""
        return frozenset(self._durable.intersection(self._written[replica]))

    def lose(self, replica: ReplicaId, kept: frozenset[bytes]) -> None:
        """The replica's disk now holds only the statements `kept`."""
        lost = self._durable.intersection(self._written[replica]) - kept
        self.lost[replica] = (self.lost[replica] | lost) - kept
        self._durable = (self._durable - lost) | kept
        self._sent -= lost
        gone = self.lost[replica] | self.excused[replica]
        self.bound_view[replica] = max((v for said, v in self._left[replica].items() if said not in gone), default=0)

    def telling(self, replica: ReplicaId) -> set[bytes]:
        """The lost statements that prove a loss.  A late vote does not, because a crash may lose it too."""
        return self.lost[replica] - self._late

    def may_contradict(self, statement: Authenticated[Any]) -> bool:
        """Whether the signer lost this statement, and no peer that answered could tell."""
        return statement.signature in self.excused[statement.message.replica]

    def resume_signing(self, replica: ReplicaId, *, excused: bool) -> None:
        """The replica signs again: the lost statements no longer matter, or are excused."""
        if excused:
            self.excused[replica] |= self.lost[replica]
        self.lost[replica].clear()

    def on_sent(self, replica: ReplicaId, statement: Authenticated[Any]) -> str | None:
        """The violation if the signer sends `statement`, or None."""
        if statement.signature in self._sent:
            return None
        message = statement.message
        name = type(message).__name__
        if statement.signature in self._late:
            self.on_durable(replica, (statement,))  # the replica is bound all the same
        if statement.signature not in self._durable:
            return f"replica {replica} sent a {name} that its disk does not hold"
        self._sent.add(statement.signature)
        where = position(message)
        if where is not None:
            said = claim(message)
            known, signature = self._claims.get(where, (said, statement.signature))
            if known != said and signature not in self.excused[replica]:
                return f"replica {replica} contradicts itself: two {name}s for {where[2:]}"
            self._claims[where] = (said, statement.signature)
        view = getattr(message, "view", 0)
        self.highest_view[replica] = max(self.highest_view[replica], view)
        self.highest_seq[replica] = max(self.highest_seq[replica], getattr(message, "seq", 0))
        if isinstance(message, ViewChange):
            self._left[replica][statement.signature] = view
            self.left_view[replica] = max(self.left_view[replica], view)
            self.bound_view[replica] = max(self.bound_view[replica], view)
        return None
