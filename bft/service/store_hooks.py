"""What the built-in key-value store needs beyond `StateMachine`: watches, a history, and speed.

This is not a public interface.  Any other service gets the defaults.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from bft.bounds import Bounds
from bft.service.state_machine import Context, ReadContext, ReadStore


class Quiet(NamedTuple):
    """A watch has no news until one of the keys start <= key < end changes."""

    start: bytes
    end: bytes | None
    next: int  #: the revision of the next change of any key


class Poll(NamedTuple):
    """The answer to a watch now and, if that is no news, what the watch waits for."""

    answer: bytes
    quiet: Quiet | None = None


class Changes(NamedTuple):
    """The keys that changed from some revision on, and before revision `next`."""

    keys: Sequence[tuple[int, bytes]]  #: revision and key, in the order of the revisions
    next: int
    has_more: bool  #: there may be later changes already


class StoreHooks:
    """A second base class of a `StateMachine`.  Such a service bounds its recursion itself, so it is not counted."""

    uncounted: tuple[bytes, ...] = ()
    """Prefixes of keys that do not count against `store_bytes_max`, because the service bounds their size."""

    quota_prefix: bytes = b""
    """The prefix, in the store, of the keys that clients name: quotas apply to such keys."""

    limit_bounds: Mapping[str, Bounds] = MappingProxyType({})
    """The options of the service that the members may change while the cluster works."""

    first_limits: Mapping[str, int] = MappingProxyType({})
    """The values of those options with which the service was made."""

    def set_limits(self, limits: Mapping[str, int]) -> None:
        """Use these values in place of `first_limits`.  Called between batches, and whenever a state is adopted."""

    def on_new_limits(self, ctx: Context) -> None:
        """Write what follows from a change of the limits.  Called after `end_batch` and `set_limits`."""

    def may_apply_many(self, operation: bytes) -> bool:
        """Return False if `apply_many` would execute nothing from this operation on, which saves its call."""
        return True

    def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
        """Execute several consecutive operations from `start` on in one call, for speed; return the results.

        Returns none by default; then `apply` executes the operation at `start`.  The results must be the same as if
        `apply` executed the operations in turn, with offsets from `ctx.offset` on.  If the call raises, `apply`
        executes the request's remaining operations.  The root depends on which operations are executed together.
        `ctx.emit` raises here.
        """
        return []

    def end_batch(self, ctx: Context) -> None:
        """Write once what many operations have in common, such as a sum or a log, from `ctx.store.deferred`.

        Called at the end of each batch; `ctx.client` is empty, and `ctx.emit` raises.  No limit on work or space
        applies.  The operations have their results by now, so an exception stops the replica.
        """

    def poll(self, ctx: ReadContext, operation: bytes, since: int) -> Poll | None:
        """Answer a watch, which is known to have no news before revision `since`; 0 for a new watch.

        If the result has `quiet`, the replica keeps the watch instead of answering.  It polls again when `changes`
        names one of those keys, or the policy has changed.  With None the service's `query` answers.
        """
        return None

    def changes(self, ctx: ReadContext, since: int) -> Changes | None:
        """The keys that changed from revision `since` on; None if that is not known, and all watches have to be polled.

        Called after each batch while a watch is quiet.  No tenant pays for the work, and `ctx.client` is empty.
        """
        return None

    def nearly_full(self, store: ReadStore) -> Iterable[tuple[str, str, int, int]]:
        """For operators: the service's own limits that are half used up.

        Yields the tenant or prefix that has the limit, the unit, how many are used, and how many there may be.
        """
        return ()

    def referred_key(self, key: bytes, value: bytes) -> bytes | None:
        """The key of a record that the record under a provable `key` refers to: a proof then shows both records."""
        return None
