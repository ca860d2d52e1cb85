"""The interface between a replicated service and the framework: `StateMachine` and its contexts.

A service is a deterministic function over `ctx.store`.  Everything that it may depend on is in the context and in the
operation; it keeps nothing between calls except in the store, and reads no clock, randomness or file.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from bft.service.errors import OperationRefused
from bft.service.grants import Grants

NO_QUERIES: Final = "no_queries"
OPERATION_WORK_MAX: Final = 32 << 20  # of one operation or query; see `ReadStore`
STORE_BYTES_MAX: Final = 1 << 30  # what a service may hold, unless cluster.toml or an administrator says otherwise


class ReadStore(Protocol):
    """Ordered byte keys, read-only.

    Each call is counted as work, and so are the bytes that it returns.  An operation or query that does too much gets
    OperationRefused `too_much_work` from the store, at every replica at the same call.  See docs/own-services.md.
    """

    def get(self, key: bytes) -> bytes | None: ...

    def peek(self, key: bytes) -> bytes | None:
        """As `get`, but the value's length costs nothing: for a caller that looks at its first few bytes only."""
        ...

    def charge(self, work: int) -> None:
        """Count work that the store does not see, such as a loop over the bytes of a value; one unit is about 5 ns."""
        ...

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) for start <= key < end in key order (`end=None`: to the last key), at most `limit`.

        The caller may write to the store meanwhile: the range skips a key that was deleted ahead of it, and may miss
        one that was added.  Every replica sees the same.
        """
        ...


class ReadWriteStore(ReadStore, Protocol):
    """Ordered byte keys; writes last only if the operation returns.  Keys 1..4096 bytes, values up to 2 MiB."""

    work: int  # what this operation has cost so far

    def put(self, key: bytes, value: bytes) -> None: ...

    def delete(self, key: bytes) -> bool:
        """Remove `key`; False if it was not there."""
        ...


class _ClientContext:
    """The client of an operation or query, and its rights."""

    __slots__ = ("client", "client_name", "grants", "version")
    client: bytes  # raw 32-byte Ed25519 public key
    client_name: str  # as its certificate says
    grants: Grants | None  # on keys; None while rights are off, when every client may use every key
    version: int  # of the service's rules, in force at every replica: see `StateMachine.version`

    def require(self, role: str) -> None:
        """Refuse the operation unless the client has this role, by OperationRefused `permission_denied`.

        While rights are off nobody has a role, so that a forgotten `bft rights enable` opens nothing.
        """
        if self.grants is None:
            raise OperationRefused("permission_denied", f"this takes the role {role}, and access control is disabled")
        if not self.grants.holds(role):
            raise OperationRefused("permission_denied", f"{self.client_name} does not have the role {role}")


class Context(_ClientContext):
    """Everything that an ordered operation may depend on besides its own bytes.  Valid during its `apply` only."""

    __slots__ = ("lost_revisions", "revision", "seq", "store", "time_ns")

    def __init__(
        self,
        store: ReadWriteStore,
        time_ns: int,
        client: bytes,
        client_name: str,
        seq: int,
        revision: int,
        *,
        lost_revisions: range,
        grants: Grants | None = None,
        version: int = 1,
    ) -> None:
        self.store: Final = store
        # The agreed clock, the only one: it increases with every batch, and advances as time passes at correct
        # replicas. It measures durations and is no calendar: it does not count outages of the cluster.
        self.time_ns: Final = time_ns
        self.client = client
        self.client_name = client_name
        self.grants = grants
        self.version = version
        self.seq: Final = seq  # of the batch; several operations share one, and a restored cluster counts anew
        self.revision: Final = revision  # number of this operation in the agreed order, from 1, never reused
        # In a cluster that was restored from a backup: revisions that the old cluster may have given out after the
        # backup.  A client may remember them, but here they never happened.
        self.lost_revisions: Final = lost_revisions


class ReadContext(_ClientContext):
    """Everything that a query may depend on: the store after the last ordered operation, its seq and its time."""

    __slots__ = ("lost_revisions", "seq", "store", "time_ns")

    def __init__(
        self,
        store: ReadStore,
        time_ns: int,
        client: bytes,
        client_name: str,
        seq: int,
        *,
        lost_revisions: range,
        grants: Grants | None = None,
        version: int = 1,
    ) -> None:
        self.store: Final = store
        self.time_ns: Final = time_ns
        self.client = client
        self.client_name = client_name
        self.grants = grants
        self.version = version
        self.seq: Final = seq
        self.lost_revisions: Final = lost_revisions


class Poll(NamedTuple):
    """The answer to a read now and, if there is no news yet, the operation to ask when the state has changed."""

    answer: bytes
    later: bytes | None = None


class StateMachine(ABC):
    """A service: a deterministic function over `ctx.store`; created once a process.

    It gets the cluster's `[service_options]` as keyword arguments, the same at every replica.
    """

    version: int = 1
    """The newest rules that this code knows.

    Raise it when the same operations shall have other results or write something else, and keep what was: `apply` looks
    at `ctx.version`, which `bft cluster upgrade` raises at all replicas at once when they have the new code.
    """

    uncounted: tuple[bytes, ...] = ()
    """Beginnings of keys that do not count against `store_bytes_max`, because the service itself bounds their size."""

    quota_prefix: bytes = b""
    """What stands in the store before the keys that clients name: quotas are for these."""

    @abstractmethod
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        """Execute one ordered operation and return its result, at most 2 MiB.

        A client may send any bytes as `operation`: treat them as hostile.  Raise `OperationRefused` to refuse it.  Any
        other exception is a bug of the service: it rolls back as well, the client gets `internal`, the replica logs it.
        `MemoryError` and `RecursionError` depend on the host, not on the operation, and stop the replica.
        """

    def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
        """Execute several operations in one call, for speed: the first ones from `start` on; return their results.

        Returns none by default; then `apply` executes the operation at `start`.  Results and state must be the same as
        if `apply` executed one after the other, with revisions from `ctx.revision` on.  None of these operations may be
        refused or do much work.
        """
        return []

    def due_ns(self, store: ReadStore) -> int | None:
        """When something ends by itself, on the agreed clock: `on_due` is then called, even if no client asks."""
        return None

    def on_due(self, ctx: Context) -> None:  # noqa: B027 - most services have nothing to do
        """Write what time alone has changed; `ctx.client` is empty.  May leave a part for the next call."""

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        """Answer a read without ordering it; nothing can be written."""
        raise OperationRefused(NO_QUERIES, "this service answers no queries")

    def poll(self, ctx: ReadContext, operation: bytes) -> Poll:
        """Answer a read of a client that is willing to wait for news.

        If the result has `later`, the replica asks that operation each time the state has changed, until there is news.
        If the client's time is over before, it gets `answer`.  Make `later` cheap: let it begin after the part of the
        state that this call has looked at.
        """
        return Poll(self.query(ctx, operation))

    def nearly_full(self, store: ReadStore) -> Iterable[tuple[str, str, int, int]]:
        """For operators: what is half used up of the limits that the service itself sets.

        Yields the name or prefix that has the limit, the unit, how many are used, and how many there may be.
        """
        return ()

    def provable(self, key: bytes) -> bool:
        """Whether every client may have the stored value of `key`, with a proof; by default none may.

        A proof that nothing is stored under `key` may show another record, the neighbour in the Merkle tree.  So return
        True only if all clients of the cluster may read everything.  While rights are on, a client that may not read
        all keys gets no proof anyway.
        """
        return False
