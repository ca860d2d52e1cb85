"""Helpers for testing a single component of a replica in isolation."""

from typing import Any

from bft.consensus.context import ReplicaContext
from bft.consensus.effects import Rejected
from bft.consensus.events import Instant
from bft.protocol.parameters import Parameters
from bft.protocol.rejections import Rejection
from bft.sim.signatures.symbolic import Registry, SymbolicSigner


def new_context(me: int = 0, *, n: int = 4, registry: Registry | None = None, **overrides: Any) -> ReplicaContext:
    """Return a context for replica ``me`` at time 0."""
    return ReplicaContext(me, Parameters(n=n, **overrides), SymbolicSigner(registry or Registry(n), me))


def set_time(context: ReplicaContext, now_ns: int) -> None:
    """Start a new event at the given time."""
    context.begin(Instant(now_ns, 0))


def last_rejection(context: ReplicaContext) -> Rejection | None:
    """Return the reason for the last rejection in the current event, or None if nothing was rejected."""
    reasons = [effect.reason for effect in context.effects if isinstance(effect, Rejected)]
    return reasons[-1] if reasons else None
