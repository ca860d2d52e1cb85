"""`python -m tests.campaigns.attacks.replicas DIR BEHAVIOUR`: a replica that is faulty from one SIGUSR1 to the next."""

import random
import signal
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Final

from bft.common.codec.signer import KeySigner
from bft.common.config import load_cluster
from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import ClientRequest, Event, Received
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Commit,
    FetchBatches,
    FetchState,
    PrePrepare,
    Proposal,
    Request,
    RequestId,
    RequestKind,
)
from bft.replica.run import run
from bft.sim.behaviours.base import MS, Behaviour
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.behaviours.lie_counter import LieCounter
from bft.sim.behaviours.replica import ByzantineReplica
from bft.state.transfer import TOP
from bft_crypto.keys import PrivateKey
from tests.campaigns.attacks.table import VICTIM

QUESTIONS: Final = 20  # sent by a greedy backup in each round
NAMES: Final = 17  # per request; a source answers every duplicate of a name
ASKS_EVERY_NS: Final = 2 * MS
PROPOSES_EVERY_NS: Final = 20 * MS
DECOYS: Final = 15
EXPENSIVE: Final = 8  # this many expensive requests exhaust a batch's work limit

Signed = Authenticated[Request]


class Switched(Behaviour):
    """A behaviour that is correct until it is switched on."""

    is_on = False

    def switch(self) -> None:
        self.is_on = not self.is_on


class GreedyBackup(Switched):
    """Asks all peers for the oldest batches held, or for the state, as often as the connections allow."""

    def __init__(self, *, state: bool) -> None:
        self._state = state

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        if not self.is_on:
            self.wake_ns = None
        if not self.is_on or context.now_ns < (self.wake_ns or 0):
            return effects
        self.wake_ns = context.now_ns + ASKS_EVERY_NS
        known = max(0, context.stable - context.parameters.checkpoint_interval)
        question = FetchState(context.stable, (TOP,) * NAMES) if self._state else FetchBatches(known)
        return [*effects, *[Broadcast(question)] * QUESTIONS]


class FaultyPrimary(Switched):
    """The primary hides requests from its core and proposes them itself, until it is deposed.

    The three backups are a quorum, and the core learns of the batches by catch-up.  So the attack depends on none of
    the core's rules for proposing.
    """

    def __init__(self, directory: Path) -> None:
        cluster = load_cluster(directory)
        self.victim = PrivateKey.load(directory / "clients" / VICTIM / "client.key").public.raw
        self.waiting: dict[RequestId, tuple[int, Signed]] = {}  # not yet proposed, with their arrival times
        self.seq = 0  # the latest proposal
        self._view = 0  # the one in which it was switched on
        self.committed = 0  # the highest sequence number in a backup's COMMIT
        self._seen: set[RequestId] = set()
        self._reading_ns = 0  # the agreed clock, which stands still during the attack
        self._key = PrivateKey.generate()
        self._signer = KeySigner(self._key, cluster.domain)
        self.padding = self.made_up(bytes(cluster.parameters.batch_bytes_max // 2))  # makes a batch count as full

    def strike(self, context: BehaviourContext) -> list[Effect]:
        """The messages to send now."""
        raise NotImplementedError

    def made_up(self, *operations: bytes) -> Signed:
        """A request under a key that no CA has certified."""
        return self._signer.sign(
            Request(self._key.public.raw, 1, time.time_ns(), 0, RequestKind.APPLICATION, operations)
        )

    def take(self, most: int, is_wanted: Callable[[int, Signed], bool] = lambda *_: True) -> list[Signed]:
        """Remove and return the oldest matching requests."""
        wanted = list(islice((request for at_ns, request in self.waiting.values() if is_wanted(at_ns, request)), most))
        for request in wanted:
            del self.waiting[request.message.id]
        return wanted

    def proposal(self, requests: Sequence[Signed], context: BehaviourContext) -> Effect:
        """Propose the requests at the next sequence number."""
        self.seq += 1
        batch = Batch(time.time_ns(), tuple(requests), (), self._reading_ns)
        header = PrePrepare(self._view, self.seq, batch.digest, context.id)
        return Broadcast(Proposal(context.signer.sign(header), batch))

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        if not self.is_on:
            self._view = context.view
        match event:
            case Received(_, Proposal() as proposal):
                self._note(proposal)
            case Received(_, Authenticated(message=Commit(seq=seq))):
                self.committed = max(self.committed, seq)
            case ClientRequest(request) | Received(_, Authenticated(message=Request()) as request):
                if self._attacks(context):
                    if request.message.id not in self._seen:
                        self._seen.add(request.message.id)
                        self.waiting[request.message.id] = context.now_ns, request
                    return ()
        return (event,)

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        if not self._attacks(context):
            self.wake_ns = None
            for proposal in filter(None, map(_proposal_in, effects)):
                self._note(proposal)
            return effects
        effects = [effect for effect in effects if _proposal_in(effect) is None]
        if context.now_ns < (self.wake_ns or 0):
            return effects
        self.wake_ns = context.now_ns + PROPOSES_EVERY_NS
        return [*effects, *self.strike(context)]

    def _attacks(self, context: BehaviourContext) -> bool:
        return self.is_on and context.view == self._view

    def _note(self, proposal: Proposal) -> None:
        self.seq, self._reading_ns = max(self.seq, proposal.header.message.seq), proposal.batch.clock_ns


def _proposal_in(effect: Effect) -> Proposal | None:
    return effect.message if isinstance(effect, Send | Broadcast) and isinstance(effect.message, Proposal) else None


class Delaying(FaultyPrimary):
    """Sends the backups forged requests that look expensive, and occasionally orders one in a padded batch.

    The clients' requests are ordered after the last forged request.  The attack works on backups that time only the
    oldest request, and that allow an expensive request four timeouts while another client waits.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._decoys: list[Signed] = []
        self._next_ns = 0

    def strike(self, context: BehaviourContext) -> list[Effect]:
        if context.now_ns < self._next_ns:
            return []
        timeout_ns = context.parameters.request_timeout_ns
        requests, self._decoys = self._decoys[:1], self._decoys[1:]
        if self._decoys:
            self._next_ns = context.now_ns + (timeout_ns * 13 // 4 if self.waiting else timeout_ns // 2)
            return [self.proposal([*requests, self.padding], context)]
        requests += self.take(context.parameters.batch_requests_max - 2) if requests else []
        self._decoys = [self.made_up(*[b""] * 270) for _ in range(DECOYS)]
        self._next_ns = context.now_ns + timeout_ns // 2
        return [*map(Broadcast, self._decoys), self.proposal([*requests, self.padding], context)]


class Late(FaultyPrimary):
    """Orders each request after half a timeout, in a padded batch, so that no backup's timer ever expires."""

    def strike(self, context: BehaviourContext) -> list[Effect]:
        due_ns = context.now_ns - context.parameters.request_timeout_ns // 2
        requests = self.take(context.parameters.batch_requests_max - 1, lambda at_ns, _: at_ns <= due_ns)
        return [self.proposal([*requests, self.padding], context)] if requests else []


class Colluding(FaultyPrimary):
    """Serves only the hostile tenants; half a timeout later, skips a sequence number and fills the window.

    Nothing after the gap can be executed in this view, so the next primary inherits all the expensive batches.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._gap_ns: int | None = None  # when to leave the gap
        self._behind_gap: cycle[Signed] | None = None

    def strike(self, context: BehaviourContext) -> list[Effect]:
        parameters = context.parameters
        if self.take(len(self.waiting), lambda _, request: request.message.client == self.victim):
            self._gap_ns = self._gap_ns or context.now_ns + parameters.request_timeout_ns // 2
        if self._behind_gap is not None:
            count = min(2 * parameters.pipeline_depth, context.stable + parameters.window - self.seq)
            return [self.proposal(list(islice(self._behind_gap, EXPENSIVE)), context) for _ in range(count)]
        if self.waiting and self._gap_ns is not None and context.now_ns >= self._gap_ns:
            self.seq += 1
            self._behind_gap = cycle(self.take(len(self.waiting)))
        elif self.waiting and self.seq <= self.committed:
            return [self.proposal(self.take(EXPENSIVE), context)]
        return []


BEHAVIOURS: Final[dict[str, Callable[[Path], Switched]]] = {  # each is made from the cluster's directory
    "state": lambda _: GreedyBackup(state=True),
    "batches": lambda _: GreedyBackup(state=False),
    "delaying": Delaying,
    "late": Late,
    "colluding": Colluding,
}


def main(directory: Path, name: str) -> int:
    behaviour = BEHAVIOURS[name](directory.parent)
    signal.signal(signal.SIGUSR1, lambda *_: behaviour.switch())
    lies = LieCounter(behaviour, time.time)
    faulty = partial(ByzantineReplica, behaviour=behaviour, chance=random.Random(0), lies=lies)
    return run(directory, make_replica=faulty)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
