"""Behaviours in which a faulty primary tampers with the contents of its batches.

The primary's core proposes the altered batch and processes it like any other.  A harmless batch is therefore ordered
as usual, and it is up to the backups to reject a harmful one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from bft.consensus.effects import Effect, Executed
from bft.protocol.messages import Authenticated, Batch, Request
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.context import BehaviourContext

Requests = tuple[Authenticated[Request], ...]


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
