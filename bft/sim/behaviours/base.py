"""A Byzantine behaviour changes the events, proposals and messages of a correct core.

A behaviour has no more than a faulty replica would have: the replica's own signer, the core's events and outgoing
messages, and a clock.  A behaviour knows neither simulator nor node: `ByzantineReplica` calls the behaviour in both,
and calls again with nothing to send at `wake_ns` at the latest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from bft.core.effects import Broadcast, Effect, Send, SendReply
from bft.core.events import Event
from bft.protocol.messages import Authenticated, Batch, PeerMessage, ReplicaId, SignedMessage
from bft.sim.behaviours.context import BehaviourContext

MS = 1_000_000  # nanoseconds
SECOND = 1_000 * MS


class Behaviour:
    """Changes nothing; subclasses do."""

    wake_ns: int | None = None  # on the context's clock: call `transform` again by then
    hides_evidence: bool = True  # from the core, so that the core goes on as if nothing were wrong

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        """The events that the core gets in place of `event`."""
        return (event,)

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        """The batch that the core proposes, as primary, in place of `batch`."""
        return batch

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        """The effects that the host applies in place of `effects`."""
        out: list[Effect] = []
        for effect in effects:
            if isinstance(effect, (Send, Broadcast)):
                out.extend(self.alter(effect, context))
            elif isinstance(effect, SendReply):
                out.extend(self.alter_reply(effect, context))
            else:
                out.append(effect)
        return out

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        """The effects in place of one send to peers."""
        return (effect,)

    def alter_reply(self, effect: SendReply, context: BehaviourContext) -> Iterable[Effect]:
        """The effects in place of one reply."""
        return (effect,)

    def answer(self, operation: bytes, result: bytes) -> bytes:
        """The answer to a client's query in place of `result`."""
        return result


class Periodic(Behaviour):
    """Every `every_ns`, broadcasts the messages that `strike` returns."""

    def __init__(self, every_ns: int) -> None:
        self._every_ns = every_ns

    def strike(self, context: BehaviourContext) -> list[PeerMessage]:
        raise NotImplementedError

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        if context.now_ns < (self.wake_ns or 0):
            return effects
        self.wake_ns = context.now_ns + self._every_ns
        return [*effects, *map(Broadcast, self.strike(context))]


def own_statement(message: PeerMessage, context: BehaviourContext, kind: type[SignedMessage]) -> Any:
    """The statement if the message is the replica's own of this type; otherwise None."""
    if not isinstance(message, Authenticated) or not isinstance(message.message, kind):
        return None
    statement: Any = message.message
    return statement if statement.replica == context.id else None


def receivers(effect: Send | Broadcast, context: BehaviourContext) -> list[ReplicaId]:
    """The receivers of the effect."""
    return [effect.to] if isinstance(effect, Send) else context.others


def send_each(
    effect: Send | Broadcast, story: Callable[[ReplicaId], PeerMessage], context: BehaviourContext
) -> list[Effect]:
    """Send each receiver of `effect` the message that `story` returns for that receiver."""
    return [Send(target, story(target)) for target in receivers(effect, context)]
