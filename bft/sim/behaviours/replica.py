"""The production core wrapped in a behaviour, for use both in the simulator and in a real replica process."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable

from bft.core.effects import Broadcast, Effect, Send
from bft.core.events import Event, Instant, Received, Start
from bft.core.ports import Executor, Signer, TransferableState, WrittenBatches
from bft.core.replica import Replica
from bft.execution.reads import Reads
from bft.execution.replicated_state import ReplicatedState
from bft.execution.workspace import Workspace
from bft.protocol.messages import Authenticated, Batch, Evidence, Prepare, ReplicaId
from bft.protocol.parameters import Parameters
from bft.service import ReadContext, StateMachine
from bft.service.store_hooks import Poll
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.behaviours.context import BehaviourContext


class ByzantineReplica(Replica):
    """A correct core whose input and output pass through a behaviour.

    Evidence against the replica is hidden from the core, unless the behaviour opts out.  For the same reason, the core
    does not ask its peers for its earlier statements: it would receive the behaviour's lies and conclude that its disk
    had been lost.
    """

    def __init__(
        self,
        *,
        id: ReplicaId,  # noqa: A002 - the paper's word
        parameters: Parameters,
        signer: Signer,
        executor: Executor,
        state: TransferableState,
        behaviour: Behaviour,
        chance: random.Random,
        conspiracy: Conspiracy | None = None,
        wal: WrittenBatches | None = None,
    ) -> None:
        super().__init__(id=id, parameters=parameters, signer=signer, executor=executor, state=state, wal=wal)
        self._behaviour = behaviour
        self._chance = chance
        self._conspiracy = conspiracy
        # A twin runs correct code and is unaware of the other instance.
        self._hides = behaviour.hides_evidence and type(behaviour) is not Behaviour

    @property
    def next_deadline_ns(self) -> int | None:
        own_ns = super().next_deadline_ns
        wake_ns = self._behaviour.wake_ns
        if own_ns is None or wake_ns is None:
            return wake_ns if own_ns is None else own_ns
        return min(own_ns, wake_ns)

    def step(self, event: Event, now: Instant) -> list[Effect]:
        return self._behave(super().step, event, now)

    def absorb(self, event: Event, now: Instant) -> list[Effect]:
        return self._behave(super().absorb, event, now)

    def settle(self, now: Instant) -> list[Effect]:
        return self._say(super().settle(now), now)

    def _behave(self, take: Callable[[Event, Instant], list[Effect]], event: Event, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        if self._hides and isinstance(event, Start) and not event.amnesiac:
            event = Start()
        for heard in self._behaviour.hear(event, self._look(now)):
            if not (self._hides and self._incriminates(heard)):
                effects += take(heard, now)
        return self._say(effects, now)

    def _say(self, effects: list[Effect], now: Instant) -> list[Effect]:
        if self._hides:
            effects = self._without_own_evidence(effects)
        return self._behaviour.transform(effects, self._look(now))

    def _next_batch(self, proofs: tuple[Evidence, ...]) -> Batch:
        return self._behaviour.propose(
            super()._next_batch(proofs), self._look(Instant(self._context.now_ns, self._context.wall_ns))
        )

    def _look(self, now: Instant) -> BehaviourContext:
        return BehaviourContext(
            id=self.id,
            n=self.n,
            signer=self._context.signer,
            random=self._chance,
            now_ns=now.monotonic_ns,
            parameters=self._context.parameters,
            view=self.view,
            executed=self.last_executed,
            stable=self.stable.seq,
            conspiracy=self._conspiracy,
            dry_run=self._executor.dry_run,
        )

    def _incriminates(self, event: Event) -> bool:
        """Return whether the event is evidence against this replica, or has one of its headers unknown to the core."""
        match event:
            case Received(_, Evidence() as evidence):
                return evidence.accused == self.id
            case Received(_, Authenticated(message=Prepare() as prepare)):
                header = prepare.header.message
                slot = self._ordering.log.get(header.seq)
                known = None if slot is None or slot.header is None else slot.header.message
                return header.replica == self.id and header != known
            case _:
                return False

    def _without_own_evidence(self, effects: Iterable[Effect]) -> list[Effect]:
        return [
            effect
            for effect in effects
            if not (
                isinstance(effect, Send | Broadcast)
                and isinstance(effect.message, Evidence)
                and effect.message.accused == self.id
            )
        ]


class ByzantineState(ReplicatedState):
    """The replicated state of a Byzantine replica, whose answers to client queries pass through the behaviour."""

    def __init__(self, service: StateMachine, behaviour: Behaviour) -> None:
        super().__init__(service)
        self.reads = _ByzantineReads(self._workspace, behaviour)


class _ByzantineReads(Reads):
    def __init__(self, workspace: Workspace, behaviour: Behaviour) -> None:
        super().__init__(workspace)
        self._behaviour = behaviour

    def answer(self, context: ReadContext, operation: bytes) -> bytes:
        return self._behaviour.answer(operation, super().answer(context, operation))

    def poll(self, operation: bytes, since: int = 0, *, client: bytes, client_name: str) -> Poll:
        answer, quiet = super().poll(operation, since, client=client, client_name=client_name)
        return Poll(self._behaviour.answer(operation, answer), quiet)

    def poll_events(self, question: bytes, since: int = 0, *, client: bytes, client_name: str) -> Poll:
        answer, quiet = super().poll_events(question, since, client=client, client_name=client_name)
        return Poll(self._behaviour.answer(question, answer), quiet)
