"""Combinators that chain behaviours, or restrict them to certain times, views, receivers or a random share of steps."""

from collections.abc import Callable, Iterable
from typing import Final

from bft.consensus.effects import Broadcast, Effect, Send, SendReply
from bft.consensus.events import Event
from bft.protocol.messages import Batch, ReplicaId
from bft.sim.behaviours.base import Behaviour, receivers
from bft.sim.behaviours.context import BehaviourContext

type Targets = Callable[[BehaviourContext], list[ReplicaId]]
TRIGGERS: Final = 8  # more than the liars that the largest cluster of the benchmark tolerates


class Together(Behaviour):
    """Chains several behaviours, so that each one receives the output of the previous one."""

    def __init__(self, *parts: Behaviour) -> None:
        self._parts = parts
        self.hides_evidence = all(part.hides_evidence for part in parts)

    @property
    def wake_ns(self) -> int | None:  # type: ignore[override]  # computed here, a plain field elsewhere
        return min((part.wake_ns for part in self._parts if part.wake_ns is not None), default=None)

    def pull(self, trigger: int) -> None:
        for part in self._parts:
            pull_trigger(part, trigger)

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        events = [event]
        for part in self._parts:
            events = [heard for each in events for heard in part.hear(each, context)]
        return events

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        for part in self._parts:
            batch = part.propose(batch, context)
        return batch

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        for part in self._parts:
            effects = part.transform(effects, context)
        return effects

    def held(self) -> Iterable[Effect | Event]:
        return [item for part in self._parts for item in part.held()]

    def answer(self, operation: bytes, result: bytes) -> bytes:
        for part in self._parts:
            result = part.answer(operation, result)
        return result


class Conditional(Behaviour):
    """Applies the inner behaviour while `is_open` returns True.  At other times the replica behaves correctly."""

    def __init__(self, inner: Behaviour) -> None:
        self._inner = inner
        self.hides_evidence = inner.hides_evidence
        self._open = False
        self._opens_ns: int | None = None  # when the behaviour becomes active, if that is known in advance

    def is_open(self, context: BehaviourContext) -> bool:
        """Return whether the inner behaviour is currently active.  Time never goes backwards between calls."""
        raise NotImplementedError

    @property
    def wake_ns(self) -> int | None:  # type: ignore[override]  # computed here, a plain field elsewhere
        return self._inner.wake_ns if self._open else self._opens_ns

    def pull(self, trigger: int) -> None:
        pull_trigger(self._inner, trigger)

    def _look(self, context: BehaviourContext) -> bool:
        self._open = self.is_open(context)
        return self._open

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        return self._inner.hear(event, context) if self._look(context) else (event,)

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        return self._inner.propose(batch, context) if self._look(context) else batch

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        return self._inner.transform(effects, context) if self._look(context) else effects

    def held(self) -> Iterable[Effect | Event]:
        return self._inner.held() if self._open else ()

    def answer(self, operation: bytes, result: bytes) -> bytes:
        return self._inner.answer(operation, result) if self._open else result


class After(Conditional):
    """Activates the inner behaviour `delay_ns` nanoseconds after the first step."""

    def __init__(self, delay_ns: int, inner: Behaviour) -> None:
        super().__init__(inner)
        self._delay_ns = delay_ns

    def is_open(self, context: BehaviourContext) -> bool:
        if self._opens_ns is None:
            self._opens_ns = context.now_ns + self._delay_ns
        return context.now_ns >= self._opens_ns


class Until(Conditional):
    """Deactivates the inner behaviour `delay_ns` nanoseconds after the first step."""

    def __init__(self, delay_ns: int, inner: Behaviour) -> None:
        super().__init__(inner)
        self._delay_ns = delay_ns
        self._ends_ns: int | None = None

    def is_open(self, context: BehaviourContext) -> bool:
        if self._ends_ns is None:
            self._ends_ns = context.now_ns + self._delay_ns
        return context.now_ns < self._ends_ns


class InView(Conditional):
    """Applies the inner behaviour only while the replica's core is in one of the given views."""

    def __init__(self, views: tuple[range, ...], inner: Behaviour) -> None:
        super().__init__(inner)
        self._views = views

    def is_open(self, context: BehaviourContext) -> bool:
        return any(context.view in views for views in self._views)


class WithProbability(Conditional):
    """Applies the inner behaviour to each step with probability `chance`."""

    def __init__(self, chance: float, inner: Behaviour) -> None:
        super().__init__(inner)
        self._chance = chance

    def is_open(self, context: BehaviourContext) -> bool:
        return context.random.random() < self._chance

    @property
    def wake_ns(self) -> int | None:  # type: ignore[override]  # computed here, a plain field elsewhere
        return self._inner.wake_ns  # the inner behaviour wakes up regardless of this step's random draw


class OnSignal(Conditional):
    """Toggles the inner behaviour each time the host pulls its trigger.  It is initially inactive."""

    def __init__(self, inner: Behaviour, trigger: int = 0) -> None:
        super().__init__(inner)
        self._trigger = trigger
        self._pulled = False

    def pull(self, trigger: int) -> None:
        if trigger == self._trigger:
            self._pulled = not self._pulled

    def is_open(self, context: BehaviourContext) -> bool:
        return self._pulled


class OnlyTo(Together):
    """Applies the inner behaviour only to messages for the target replicas, and optionally to replies to clients."""

    def __init__(self, targets: Targets, inner: Behaviour, *, clients: bool = False) -> None:
        super().__init__(inner)
        self._targets = targets
        self._clients = clients

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        targets = self._targets(context)
        transformed = [part for effect in super().transform(effects, context) for part in _apart(effect, context)]
        honest = [part for effect in effects for part in _apart(effect, context)]
        lies = [effect for effect in transformed if self._applies_to(effect, targets)]
        return lies + [effect for effect in honest if not self._applies_to(effect, targets)]

    def _applies_to(self, effect: Effect, targets: list[ReplicaId]) -> bool:
        if isinstance(effect, Send):
            return effect.to in targets
        return self._clients if isinstance(effect, SendReply) else True

    def answer(self, operation: bytes, result: bytes) -> bytes:
        return super().answer(operation, result) if self._clients else result


def _apart(effect: Effect, context: BehaviourContext) -> list[Effect]:
    if not isinstance(effect, Broadcast):
        return [effect]
    return [Send(target, effect.message) for target in receivers(effect, context)]


def pull_trigger(behaviour: Behaviour, trigger: int = 0) -> None:
    """Toggle every part of the behaviour that waits for this trigger."""
    if isinstance(behaviour, Together | Conditional):
        behaviour.pull(trigger)
