"""A Byzantine behaviour changes what a correct core hears, proposes and sends.

A behaviour holds no more than the faulty replica itself would: its own signer handle, what its own core heard and
wanted to send, and a clock.  It knows nothing of simulator or node: `ByzantineReplica` calls it in either, and calls
again with nothing to send at `wake_ns` at the latest.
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
    hides_evidence: bool = True  # of what would convict it, so that the core goes on as if nothing were wrong

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        """The events that the core gets in place of this one."""
        return (event,)

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        """The batch that the core proposes, as primary, in place of this one."""
        return batch

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        """The effects that are carried out in place of these."""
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
        """The answer to a client's query in place of its result."""
        return result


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
    """Send each receiver of `effect` its own story."""
    return [Send(target, story(target)) for target in receivers(effect, context)]
