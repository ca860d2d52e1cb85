"""Everything that the parts of a replica share: its identity, the time, and the list of effects."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeVar

from bft.core.effects import (
    Broadcast,
    Effect,
    EvidenceFound,
    Persist,
    Proven,
    Record,
    Rejected,
    Rejection,
    Send,
    SendReply,
)
from bft.core.events import Instant
from bft.core.evidence import EvidenceBook, proves
from bft.core.ports import Signer
from bft.core.quorum import Quorums
from bft.invariants import invariant
from bft.protocol.messages import (
    Authenticated,
    ClientKey,
    Evidence,
    PeerMessage,
    Refusal,
    ReplicaId,
    Reply,
    Request,
    SignedMessage,
    View,
)
from bft.protocol.parameters import Parameters

S = TypeVar("S", bound=SignedMessage)


class ReplicaContext:
    """Each replica has one context. ``begin`` sets the time of an event; the parts then add the event's effects."""

    __slots__ = (
        "effects",
        "guilty",
        "id",
        "now_ns",
        "parameters",
        "quorums",
        "recovering",
        "signer",
        "wall_ns",
    )

    def __init__(self, id: ReplicaId, parameters: Parameters, signer: Signer) -> None:  # noqa: A002 - the paper's word
        self.id = id
        self.parameters = parameters
        self.quorums = Quorums.of(parameters.n)
        self.signer = signer
        # True: the replica signs nothing and follows as a learner; written only by `AmnesiaGuard`
        self.recovering = False
        self.now_ns = 0  # monotonic: timers
        self.wall_ns = 0  # wall clock: the time of proposals
        self.effects: list[Effect] = []  # of the event at hand, in order
        self.guilty = EvidenceBook()

    def begin(self, now: Instant) -> list[Effect]:
        """Begin to handle an event at time ``now``; returns the list that will collect the event's effects."""
        self.now_ns = now.monotonic_ns
        self.wall_ns = now.wall_ns
        self.effects = []
        return self.effects

    def sign(self, message: S) -> Authenticated[S]:
        """The statement, signed by the replica; no part may sign while the replica is recovering."""
        invariant(not self.recovering, "a recovering replica signs")
        return self.signer.sign(message)

    # --- effects

    def persist(self, record: Record, *, is_late: bool = False) -> None:
        self.effects.append(Persist(record, is_late))

    def send(self, to: ReplicaId, message: PeerMessage) -> None:
        self.effects.append(Send(to, message))

    def broadcast(self, message: PeerMessage) -> None:
        self.effects.append(Broadcast(message))

    def answer(self, replies: list[Reply]) -> None:
        self.effects += [SendReply(reply.outcome.client, reply) for reply in replies]

    def note(self, effect: Effect) -> None:
        """Add an observation, or any other effect."""
        self.effects.append(effect)

    # --- verdicts on a message

    def reject(self, sender: ReplicaId | ClientKey, message: object, reason: Rejection) -> None:
        """The message changes nothing, for the given reason."""
        inner = message.message if isinstance(message, Authenticated) else message
        self.effects.append(Rejected(sender, type(inner).__name__, reason))

    def refuse(self, request: Authenticated[Request], reason: Rejection) -> None:
        """Reject a request that came from the client, and tell the client."""
        message = request.message
        self.reject(message.client, request, reason)
        self.effects.append(SendReply(message.client, Refusal(message.session, message.number, reason)))

    def accuse(self, sender: ReplicaId, message: object, evidence: Evidence) -> None:
        """Reject a message that holds, or completes, a proof that a replica is faulty."""
        self.reject(sender, message, Rejection.CONFLICTING)
        self.convict(evidence)

    def convict(self, evidence: Evidence) -> None:
        """Keep and broadcast the proof, unless peers would not accept the proof or the accused is already convicted.

        A forged VIEW-CHANGE, for example, proves nothing: the peers would refuse a batch that records such a proof.
        """
        if self.guilty.holds(evidence.accused) or not proves(evidence, self.quorums, self.parameters):
            return
        self.guilty.add(evidence)
        self.persist(Proven(evidence))
        self.broadcast(evidence)
        self.note(EvidenceFound(evidence))


@dataclass(slots=True)
class CurrentView:
    """The view, and whether the replica is in normal operation; written only by ``ViewChanges``."""

    view: View = 0
    active: bool = True  # False from the replica's VIEW-CHANGE until the NEW-VIEW
