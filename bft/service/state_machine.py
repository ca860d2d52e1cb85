"""The interface between a replicated service and the framework: `StateMachine` and the contexts.

A service is a deterministic function over `ctx.store`.  It may depend only on the context and the operation,
keeps nothing between calls except in the store, and reads no clock, randomness or file.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol

from msgspec import Struct

from bft.rules.refusals import RefusalKind
from bft.rules.versions import Rules
from bft.service.events import Emit, EventRetention
from bft.service.grants import Grants
from bft.service.scalars import moment_at
from bft_crypto.names import member_of, tenant_of


class ReadStore(Protocol):
    """Ordered byte keys, read-only.

    Each call is counted as work, and so are the returned bytes.  An operation or query that does too much gets
    ApplicationError `too_much_work` from the store, at every replica at the same call.  See
    docs/coding/own-services.md.
    """

    @property
    def work(self) -> int:
        """The cost of the operation or query so far."""
        ...

    @property
    def rules(self) -> Rules:
        """The version of bft's rules that is in force.  This is for bft's own code, and may change in any release."""
        ...

    @property
    def deferred(self) -> Sequence[Any]:
        """The notes of this batch so far: see `ReadWriteStore.defer`."""
        ...

    def get(self, key: bytes) -> bytes | None: ...

    def peek(self, key: bytes) -> bytes | None:
        """As `get`, but the value's length costs a quarter, in whole 8 KiB: for a caller that looks at a few bytes."""
        ...

    def count(self, start: bytes = b"", end: bytes | None = None) -> tuple[int, int]:
        """Return the number of keys with start <= key < end, and their bytes as the store's limit counts them.

        The cost does not depend on the size of the range.
        """
        ...

    def charge(self, work: int) -> None:
        """Count work that the store does not see, such as a loop over the bytes of a value; one unit is about 2 ns."""
        ...

    def surcharge(self, work: int) -> None:
        """As `charge`, for a price of bft's own that may be 0.  Then it does nothing, even after too much work."""
        ...

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) for start <= key < end in key order (`end=None`: to the last key), at most `limit`.

        The caller may write to the store meanwhile: the range skips a key that was deleted ahead of the cursor, and may
        miss a key that was added.  Every replica sees the same.
        """
        ...


class ReadWriteStore(ReadStore, Protocol):
    """Ordered byte keys; writes last only if the operation returns.  Keys 1..4096 bytes, values up to 2 MiB."""

    @property
    def keeping_work(self) -> int:
        """The work that is added to `work` if the operation returns now, for keeping its writes."""
        ...

    def put(self, key: bytes, value: bytes, counts_as: int | None = None) -> None:
        """Write `value`.  For the store's limit and for quotas the value counts as `counts_as` bytes, if given.

        So a record can stand for data that the service keeps under a prefix in `StoreHooks.uncounted`.
        """
        ...

    def delete(self, key: bytes) -> bool:
        """Remove `key`; False if the key did not exist."""
        ...

    def defer(self, note: object, size: int) -> None:
        """Leave a note for `StoreHooks.end_batch`, which is going to write about `size` bytes for it.

        The operation pays for those bytes.  The note is dropped if the operation is undone, and must not change once
        the operation has returned.
        """
        ...


class ReadView:
    """A read-only view of a key space: the store that a query gets."""

    __slots__ = ("_store", "charge", "count", "deferred", "get", "peek", "range", "surcharge")

    def __init__(self, store: ReadStore) -> None:
        self._store: Final = store
        self.charge: Final = store.charge
        self.count: Final = store.count
        self.deferred: Final = store.deferred
        self.get: Final = store.get
        self.peek: Final = store.peek
        self.range: Final = store.range
        self.surcharge: Final = store.surcharge

    @property
    def work(self) -> int:
        return self._store.work

    rules = property(attrgetter("_store.rules"))  # without a frame, because a call reads it several times


class ReadContext(Struct, frozen=True, kw_only=True):
    """Everything that a query may depend on: the client, and store, seq and time after the last ordered operation."""

    store: ReadStore
    #: The agreed clock: increases with every batch, and advances as time passes at correct replicas.  It measures
    #: durations, as of a lease, and is not a calendar, because outages of the cluster do not count.  See `now`.
    time_ns: int
    now_ns: int = 0  #: `now` in nanoseconds since 1970; 0 under version 1 of execution
    seq: int  #: of the batch, so shared by several operations; a restored cluster starts counting again
    #: In a cluster that was restored from a backup: offsets that the old cluster may have given out after the
    #: backup.  A client may remember such an offset, which never existed in the restored cluster.
    lost_offsets: range
    client: bytes  #: raw 32-byte Ed25519 public key
    client_name: str  #: as the client's certificate says
    #: The person for whom the client calls a typed service, after the client's member: `north/alice`.  It is empty if
    #: the client acts for itself, and in a timer.
    user: str = ""
    grants: Grants | None  #: on keys; None while access control is disabled, when every client may use every key
    is_full: bool  #: the store has refused a write with `no_space`, and has no more space than it had then
    version: int  #: of the service's rules, in force at every replica: see `StateMachine.version`
    #: The names that the policy suspends.  A typed service refuses such operations and queries, and postpones such
    #: timers.  A service in bytes decides for itself what a name stands for.
    suspended: frozenset[str] = frozenset()

    @property
    def now(self) -> datetime:
        """The date and time in UTC: the greatest wall clock of any batch so far, so it never steps back.

        A faulty primary can move it up to 30 s (`clock_bound_ns`) from the correct replicas' clocks.  Raises
        RuntimeError under version 1 of execution.
        """
        if not self.store.rules.has_calendar:
            raise RuntimeError("`ctx.now` requires version 2 of execution: run `bft cluster upgrade`")
        return moment_at(self.now_ns)

    @property
    def tenant(self) -> str:
        """The tenant of the client: `north/` for `north/alice`, and `alice` for `alice`.

        Count a limit for the tenant and not for `client_name`, because a member issues any number of names.
        """
        return tenant_of(self.client_name)

    @property
    def member(self) -> str:
        """The member whose CA certified the client: `north` for `north/alice`, and `owner` for a plain name."""
        return member_of(self.client_name)

    def require(self, role: str) -> None:
        """Refuse the operation unless the client has `role`, by ApplicationError `permission_denied`.

        While access control is disabled no client has a role, so that a forgotten `access_control` opens nothing.
        """
        if self.grants is None:
            raise RefusalKind.ROLES_DISABLED.error(role=f"{role}")
        if not self.grants.holds(role):
            raise RefusalKind.ROLE_MISSING.error(name=self.client_name, role=f"{role}")


def _no_savepoint() -> AbstractContextManager[None]:
    raise RuntimeError("this context was not created by a replica or by ServiceHarness, so it has no savepoints")


class Context(ReadContext, frozen=True, kw_only=True):
    """Everything that an ordered operation may depend on besides its own bytes.  Valid during `apply` only."""

    store: ReadWriteStore
    #: Of this operation and its first event: from 1, ascending in the agreed order, never reused.  A plain int, which
    #: every encoder takes; subscribers get it as an `Offset`.
    offset: int
    emit: Emit  #: `emit(topic, data)`: an event for subscribers, which is rolled back with the operation
    grants_of: Callable[[str], Grants | None]  #: as `grants`, of any certified name: `on_due` has no client
    #: ``with ctx.atomic():`` is a savepoint.  If an exception leaves the block, the block's writes, events and timers
    #: are undone, and the operation may catch the exception and continue.  The block's work still counts.
    atomic: Callable[[], AbstractContextManager[None]] = _no_savepoint

    def read_only(self) -> ReadContext:
        """The context of a query in the same state."""
        shared = {name: getattr(self, name) for name in ReadContext.__struct_fields__}
        return ReadContext(**shared | {"store": ReadView(self.store)})


class DueTimes(NamedTuple):
    """When `on_due` is to be called next: as soon as either clock has reached its time.  None means never."""

    time_ns: int | None = None  #: on the agreed clock
    now_ns: int | None = None  #: in the calendar


class StateMachine(ABC):
    """A service: a deterministic function over `ctx.store`; created once per process.

    The constructor gets the cluster's `[service_options]` as keyword arguments, the same at every replica.
    """

    version: int = 1
    """The newest rules that this code knows.

    Raise the version when the same operations shall have other results or other writes, and keep the old behaviour:
    `apply` looks at `ctx.version`, which `bft cluster upgrade` raises at all replicas at once, when all run the new
    code.
    """

    due_calls_max: int = 1
    """How often `on_due` is called in one batch while something is due and the calls have done little work."""

    @abstractmethod
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        """Execute one ordered operation and return the result, at most 2 MiB.

        A client may send any bytes as `operation`: treat them as hostile.  Raise `ApplicationError` to refuse the
        operation.  Any other exception, even a `BaseException`, is a bug of the service: the writes are rolled
        back as well, the client gets `internal`, and the replica logs the exception.  An operation that
        recurses more than 500 calls deep is refused with `too_deep`.  `MemoryError` depends on the host, not on the
        operation, and stops the replica.
        """

    def due_ns(self, store: ReadStore) -> int | None:
        """When something next expires, on the agreed clock: `on_due` is then called, even if no client asks."""
        return None

    def due_ns_by_clock(self, store: ReadStore, version: int) -> DueTimes:
        """As `due_ns`, for a service that also waits for dates.  Called from version 2 of execution on."""
        return DueTimes(self.due_ns(store))

    def on_due(self, ctx: Context) -> None:  # noqa: B027 - most services have nothing to do
        """Write the changes that time alone causes; `ctx.client` is empty.

        Called at the beginning of each batch while something is due.  No tenant pays for the work, and every request
        waits for it: do a few milliseconds of work at most, and leave the rest for the next call.
        """

    def postpone_due(self, ctx: Context) -> bool:
        """`on_due` has raised, and was rolled back: move what was due to a later time, and return True.

        By default nothing is moved, and all timers pause: for a second, and after further failures up to a minute.
        """
        return False

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        """Answer a read; nothing can be written.

        A read is ordered for a receipt, or when the replicas do not agree in time.  It then runs between the operations
        of a batch, before `end_batch`, and the client gets an exception as it does from `apply`.
        """
        raise RefusalKind.NO_QUERIES.error()

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        """Whether the client may see all events whose topic begins with `topic_prefix`, which may be any bytes.

        By default every client may while access control is disabled, and no client otherwise.  Replicas ask again
        before each answer, and from time to time, so a subscription ends when the right does.
        """
        return ctx.grants is None

    def event_retention(self, version: int) -> EventRetention:
        """The retention of the events that are emitted under this `version` of the service's rules."""
        return EventRetention()

    def provable(self, key: bytes) -> bool:
        """Whether every client may have the stored value of `key`, with a proof; by default no client may.

        A proof has hashes of other records, and a proof that nothing is stored under `key` shows the neighbouring keys.
        So return True only if all clients of the cluster may read everything.  While access control is enabled, a
        client that may not read all keys gets no proof anyway.
        """
        return False
