"""Backups that ask peers for unneeded data, as often as the connections allow."""

from __future__ import annotations

from bft.core.effects import Broadcast, Effect
from bft.protocol.messages import FetchBatches, FetchState
from bft.sim.byzantine import MS, Behaviour, BehaviourContext

QUESTIONS = 20  # each time
EVERY_NS = 2 * MS


class GreedyBackup(Behaviour):
    """Asks all peers for the oldest batches held, or for the state."""

    def __init__(self, *, state: int = 0) -> None:
        self._state = bool(state)
        self._next_ns = 0

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        self.wake_ns = self._next_ns
        if context.now_ns < self._next_ns:
            return effects
        self.wake_ns = self._next_ns = context.now_ns + EVERY_NS
        known = max(0, context.stable - context.parameters.checkpoint_interval)
        paths = (b"", *(bytes((nibble,)) for nibble in range(16)))
        question = FetchState(context.stable, paths) if self._state else FetchBatches(known)
        return [*effects, *[Broadcast(question)] * QUESTIONS]
