"""The hooks that the built-in key-value store needs beyond `StateMachine`, for watches, history and speed.

This is not a public interface.  All other services use the default implementations.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from bft.protocol.contract.state_machine import Context, ReadContext
from bft.protocol.contract.stores import ReadStore
from bft.protocol.rules.bounds import Bounds


class Quiet(NamedTuple):
    """The key range that an idle watch waits on: it has nothing to report until a key in start <= key < end changes."""

    start: bytes
    end: bytes | None
    next: int  #: The revision that the next change to any key will have.


class PollResult(NamedTuple):
    """The current answer to a watch and, if the answer contains nothing new, what the watch is waiting for."""

    answer: bytes
    quiet: Quiet | None = None


class Changes(NamedTuple):
    """The keys that changed from some revision up to, but not including, revision `next`."""

    keys: Sequence[tuple[int, bytes]]  #: Pairs of revision and key, ordered by revision.
    next: int
    has_more: bool  #: Whether there may already be later changes.


class StoreHooks:
    """A mixin for a `StateMachine`.  A service that uses it must limit its own recursion, which is not checked."""

    uncounted: tuple[bytes, ...] = ()
    """The prefixes of keys that do not count against `store_bytes_max`, because the service limits their size."""

    quota_prefix: bytes = b""
    """The prefix under which clients' keys are stored.  Quotas apply to the keys below it."""

    limit_bounds: Mapping[str, Bounds] = MappingProxyType({})
    """The service options that the members may change while the cluster is running, with their allowed ranges."""

    first_limits: Mapping[str, int] = MappingProxyType({})
    """The initial values of those options, as passed to the constructor."""

    def set_limits(self, limits: Mapping[str, int]) -> None:
        """Use these values instead of `first_limits`.  Called between batches, and whenever a state is adopted."""

    def on_new_limits(self, ctx: Context) -> None:
        """Write any changes that the new limits require.  Called after `end_batch` and `set_limits`."""

    def may_apply_many(self, operation: bytes) -> bool:
        """Return False if `apply_many` would execute nothing starting at this operation, so that it can be skipped."""
        return True

    def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
        """Execute several consecutive operations in one call, beginning at index `start`, and return their results.

        This is an optimisation.  The default returns an empty list, in which case `apply` executes the operation at
        `start`.  The results must be the same as if `apply` had executed the operations one by one, with offsets
        starting at `ctx.offset`.  If this method raises, `apply` executes the request's remaining operations.

        The state's root hash depends on which operations are executed together.  `ctx.emit` raises if it is used here.
        """
        return []

    def end_batch(self, ctx: Context) -> None:
        """Write the data that a batch's operations share, such as a total or a log, from `ctx.store.deferred`.

        Called at the end of each batch.  `ctx.client` is empty, `ctx.emit` raises, and no limit on work or space
        applies.  The operations already have their results at this point, so an exception stops the replica.
        """

    def poll(self, ctx: ReadContext, operation: bytes, since: int) -> PollResult | None:
        """Answer a watch that is known to have no events before revision `since`, which is 0 for a new watch.

        If the result has `quiet` set, the replica holds the watch instead of answering it, and polls again when
        `changes` reports one of those keys or the policy changes.  If it is None, the service's `query` answers.
        """
        return None

    def changes(self, ctx: ReadContext, since: int) -> Changes | None:
        """Return the keys that have changed from revision `since` on.

        Returns None if they are unknown, in which case all watches must be polled.  Called after each batch while any
        watch is idle.  No tenant is charged for the work, and `ctx.client` is empty.
        """
        return None

    def nearly_full(self, store: ReadStore) -> Iterable[tuple[str, str, int, int]]:
        """Report the service's own limits that are at least half used, for operators.

        Each item contains the tenant or prefix that the limit applies to, the unit, the amount used, and the limit.
        """
        return ()

    def referred_key(self, key: bytes, value: bytes) -> bytes | None:
        """Return the key of the entry that a provable `key` refers to, if any, so that a proof can include both."""
        return None
