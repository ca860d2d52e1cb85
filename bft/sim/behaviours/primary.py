"""Behaviours in which a faulty primary equivocates, uses wrong sequence numbers, proposes late or alters batches."""

from collections import deque
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from bft.consensus.effects import Broadcast, Effect, Executed, Send
from bft.consensus.events import ClientRequest, Event, Received, Tick
from bft.protocol.messages import (
    Authenticated,
    Batch,
    ClientKey,
    Proposal,
    ReplicaId,
    Request,
    RequestKind,
    Seq,
)
from bft.sim.behaviours.base import Behaviour, receivers, send_each
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.behaviours.network import Delay


def own_proposal(effect: Send | Broadcast, context: BehaviourContext) -> Proposal | None:
    """Return the proposal in `effect` if it comes from this replica and contains requests, otherwise None."""
    proposal = effect.message
    if not isinstance(proposal, Proposal) or proposal.header.message.replica != context.id:
        return None
    return proposal if proposal.batch.requests else None


def other_proposal(proposal: Proposal, batch: Batch, context: BehaviourContext) -> Proposal:
    """Return a validly signed proposal of `batch` with the same view and sequence number as `proposal`."""
    return Proposal(context.signer.sign(replace(proposal.header.message, digest=batch.digest)), batch)


class Equivocate(Behaviour):
    """Sends some backups a different, validly signed batch with the same view and sequence number."""

    def __init__(self, story: Callable[[ReplicaId, BehaviourContext], int]) -> None:
        self._story = story  # selects the batch that a backup gets; 0 is the true batch

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        honest = own_proposal(effect, context)
        if honest is None:
            return (effect,)

        def proposal_for(target: ReplicaId) -> Proposal:
            number = self._story(target, context)
            if not number:
                return honest
            return other_proposal(honest, replace(honest.batch, time_ns=honest.batch.time_ns + number), context)

        return send_each(effect, proposal_for, context)


class BodySwap(Behaviour):
    """Sends the same header to all backups, but half of the backups get a body that does not match the header."""

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        honest = own_proposal(effect, context)
        if honest is None:
            return (effect,)
        other = Proposal(honest.header, replace(honest.batch, time_ns=honest.batch.time_ns + 1))
        half = context.second_half
        return send_each(effect, lambda target: other if target in half else honest, context)


class SlowPrimary(Delay):
    """Delays each proposal by a percentage of the request timeout, staying just fast enough to remain primary."""

    def __init__(self, percent: int) -> None:
        super().__init__(lambda context: context.parameters.request_timeout_ns * percent // 100)

    def delays(self, effect: Effect) -> bool:
        return isinstance(effect, Send | Broadcast) and isinstance(effect.message, Proposal)


class OtherSeqs(Behaviour):
    """Proposes each batch at a sequence number other than the next one."""

    def __init__(self, seq: Callable[[Seq, BehaviourContext], Seq]) -> None:
        self._seq = seq

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        proposal = own_proposal(effect, context)
        if proposal is None:
            return (effect,)
        honest = proposal.header.message
        header = context.signer.sign(replace(honest, seq=self._seq(honest.seq, context)))
        return [Send(target, Proposal(header, proposal.batch)) for target in receivers(effect, context)]


class _Clients(Behaviour):
    """Numbers the clients in order of first appearance."""

    def __init__(self, client: int) -> None:
        self._index = client
        self._seen: list[ClientKey] = []

    def is_from_target(self, event: Event) -> bool | None:
        """Return whether the event is a request from the chosen client, or None if it is not a request."""
        request = request_of(event)
        if request is None:
            return None
        client = request.client
        if client not in self._seen and len(self._seen) <= self._index:
            self._seen.append(client)
        return self._seen.index(client) == self._index if client in self._seen else False


class Censor(_Clients):
    """Ignores all requests from one client, except for the registration that lets it open a session."""

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        request = request_of(event)
        if request is None or request.kind is RequestKind.REGISTER:
            return (event,)
        return () if self.is_from_target(event) else (event,)


class Favour(_Clients):
    """Proposes one client's requests immediately, and delays all others by a percentage of the request timeout."""

    def __init__(self, client: int, percent: int) -> None:
        super().__init__(client)
        self._percent = percent
        self._waiting: list[tuple[int, Event]] = []

    def held(self) -> Iterable[Event]:
        return [event for _, event in self._waiting]

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        due = [held for at_ns, held in self._waiting if at_ns <= context.now_ns]
        self._waiting = self._waiting[len(due) :]
        if self.is_from_target(event) is False and len(self._waiting) < 1000:
            delay_ns = context.parameters.request_timeout_ns * self._percent // 100
            self._waiting.append((context.now_ns + delay_ns, event))
            event = Tick()
        self.wake_ns = self._waiting[0][0] if self._waiting else None
        return (*due, event)


def request_of(event: Event) -> Request | None:
    """Return the request that a client has sent or a backup has relayed, or None for any other event."""
    match event:
        case ClientRequest(request):
            return request.message
        case Received(_, Authenticated(message=Request() as relayed)):
            return relayed
        case _:
            return None


def equivocate_split() -> Behaviour:
    """Return a behaviour that proposes a different batch to half of the backups."""
    return Equivocate(lambda target, context: int(target in context.second_half))


def jump_to_high() -> Behaviour:
    """Return a behaviour that proposes each batch at the high watermark, leaving a gap below it."""
    return OtherSeqs(lambda _, context: context.stable + context.parameters.window)


def beyond_watermarks(by: int = 1) -> Behaviour:
    """Return a behaviour that proposes each batch above the high watermark."""
    return OtherSeqs(lambda seq, context: seq + context.parameters.window + by)


def below_watermarks() -> Behaviour:
    """Return a behaviour that proposes each batch at the low watermark, which is already settled."""
    return OtherSeqs(lambda _, context: context.stable)


def sequence_gap(gap: int = 1) -> Behaviour:
    """Return a behaviour that adds `gap` to the sequence number of each proposal."""
    return OtherSeqs(lambda seq, _: seq + gap)


# --- tampering with a batch.  The primary's core proposes the altered batch and processes it like any other.  A
# harmless batch is therefore ordered as usual, and it is up to the backups to reject a harmful one.

type Requests = tuple[Authenticated[Request], ...]


class Stuffed(Behaviour):
    """Replaces the pending requests in each batch with whatever `stuff` returns."""

    def __init__(self, stuff: Callable[[Requests, BehaviourContext], Requests]) -> None:
        self._stuff = stuff

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        return replace(batch, requests=self._stuff(batch.requests, context))


class ReplayedRequests(Behaviour):
    """Starts each batch with requests that have already been executed."""

    def __init__(self, count: int) -> None:
        self._old: deque[Authenticated[Request]] = deque(maxlen=count)

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        for effect in effects:
            if isinstance(effect, Executed):
                self._old.extend(effect.batch.requests)
        return effects

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        capacity = context.parameters.batch_requests_max - len(batch.requests)
        new = set(batch.requests)
        old = [request for request in self._old if request not in new]
        return replace(batch, requests=(*old[:capacity], *batch.requests))


class WrongClock(Behaviour):
    """Shifts the timestamps of each proposal by `offset_ns` from the primary's actual clock."""

    def __init__(self, offset_ns: int) -> None:
        self._offset_ns = offset_ns

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        time_ns, reading_ns = (max(1, shown_ns + self._offset_ns) for shown_ns in (batch.time_ns, batch.clock_ns))
        return replace(batch, time_ns=time_ns, reading_ns=reading_ns)


def unsigned_requests() -> Behaviour:
    """Return a behaviour that proposes requests without a valid client signature."""
    return Stuffed(lambda requests, _: tuple(Authenticated(r.message, r.payload, bytes(64)) for r in requests))


def malformed_requests() -> Behaviour:
    """Return a behaviour that proposes bytes that cannot be decoded as requests."""
    return Stuffed(lambda requests, _: tuple(Authenticated(r.message, b"\xc1" * 40, r.signature) for r in requests))


def duplicate_requests() -> Behaviour:
    """Return a behaviour that proposes every request twice, up to the batch size limit."""
    return Stuffed(lambda requests, context: (requests + requests)[: context.parameters.batch_requests_max])


def oversized_batch() -> Behaviour:
    """Return a behaviour that proposes one more request than a batch may contain."""
    return Stuffed(lambda requests, context: requests[:1] * (context.parameters.batch_requests_max + 1))


def empty_batch() -> Behaviour:
    """Return a behaviour that wastes sequence numbers on empty batches."""
    return Stuffed(lambda *_: ())
