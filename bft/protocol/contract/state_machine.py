"""`StateMachine` and the contexts, the interface between a replicated service and the framework.

A service is a deterministic function of `ctx.store`.  It must depend only on the context and the operation, keep all
of its state in the store, and never read a clock, a source of randomness or a file.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import datetime
from operator import attrgetter
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from bft.protocol.contract.call_stack import UncountedStore, uncounted
from bft.protocol.contract.events import Emit, EventRetention
from bft.protocol.contract.grants import ROOT, Grants
from bft.protocol.contract.observer import Observer
from bft.protocol.contract.stores import ReadStore, ReadWriteStore
from bft.protocol.contract.units import moment_at
from bft.protocol.contract.users import Roles
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto.names import member_of, tenant_of


class ReadView:
    """A read-only view of a key space.  This is the store that a query receives."""

    __slots__ = ("_store", "_unguarded", "charge", "count", "deferred", "get", "peek", "range", "surcharge")

    def __init__(self, store: ReadStore, without_guard: ReadView | None = None) -> None:
        self._store: Final = store
        self._unguarded: Final = without_guard or self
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

    rules = property(attrgetter("_store.rules"))  # avoids a Python frame, because each call reads it several times


_GUARDED: Final = frozenset([ReadView, UncountedStore])


def unguarded(store: Any) -> Any:
    """Return the store without its guard of the recursion limit, for bft's functions that are `uncounted` anyway.

    A service's own wrapper around a store is never bypassed.
    """
    return store._unguarded if type(store) in _GUARDED else store  # noqa: SLF001 (not for a service)


class ReadContext(Struct, frozen=True, kw_only=True):
    """Everything that a query may depend on.

    This consists of the client's identity, and the store, sequence number and time as of the last ordered operation.
    """

    store: ReadStore
    #: The agreed clock, which increases with every batch and advances as time passes on correct replicas.  Use it to
    #: measure durations, such as that of a lease.  It does not tell the date, because it stops while the cluster is
    #: down; use `now` for that.
    time_ns: int
    now_ns: int = 0  #: `now` in nanoseconds since 1970.
    #: The sequence number of the batch, which several operations may share.  It restarts when a cluster is restored.
    seq: int
    #: If the cluster was restored from a backup, the offsets that the old cluster may have assigned after the backup
    #: was taken.  A client may remember such an offset even though it never existed in the restored cluster.
    lost_offsets: range
    client: bytes  #: The client's raw 32-byte Ed25519 public key.
    client_name: str  #: The name in the client's certificate.
    #: The user on whose behalf the client is calling a typed service or subscribing, prefixed with the client's
    #: member: `north/alice`.  It is empty if the client is acting for itself, and inside a timer.
    user: str = ""
    #: The client's access rights.  None while access control is disabled, in which case every client may use every key.
    grants: Grants | None
    is_full: bool  #: Whether the store has refused a write with `no_space` and has not gained any space since.
    version: int  #: The version of the service that is in force on every replica; see `StateMachine.version`.
    #: The names that the policy has suspended.  A typed service refuses operations and queries with these names, and
    #: postpones such timers.  An untyped service decides for itself what each name means.
    suspended: frozenset[str] = frozenset()
    _selected_roles: Roles | None = None  # see `with_roles`
    _observer: Observer | None = None

    @property
    @uncounted
    def now(self) -> datetime:
        """The current date and time in UTC.

        This is the latest wall-clock time of any batch so far, so it never moves backwards.  A faulty primary can shift
        it by up to 30 s (`clock_bound_ns`) from the clocks of the correct replicas.
        """
        return moment_at(self.now_ns)

    @property
    @uncounted
    def tenant(self) -> str:
        """The tenant of the client: `north/` for `north/alice`, and `alice` for `alice`.

        Enforce limits per tenant rather than per `client_name`, because a member can issue any number of names.
        """
        return tenant_of(self.client_name)

    @property
    @uncounted
    def member(self) -> str:
        """The member whose CA certified the client: `north` for `north/alice`, and `owner` for a plain name."""
        return member_of(self.client_name)

    @uncounted
    def require(self, role: str) -> None:
        """Check that the client has `role`.  Raises ApplicationError `permission_denied` if it does not.

        While access control is disabled, no client has any role, so forgetting to set `access_control` exposes nothing.
        """
        if self.grants is None:
            raise RefusalKind.ROLES_DISABLED.error(role=f"{role}")
        if not self.grants.holds(role):
            if self._selected_roles is not None and role not in self._selected_roles:
                raise RefusalKind.ROLE_NOT_SELECTED.error(name=self.client_name, role=f"{role}")
            raise RefusalKind.ROLE_MISSING.error(name=self.client_name, role=f"{role}")


def with_roles[AnyContext: ReadContext](ctx: AnyContext, roles: Roles) -> AnyContext:
    """Return a context with only those of the `roles` that the client has.  Its timers inherit the selection."""

    def charge(rules: int) -> None:
        ctx.store.surcharge(rules * ctx.store.rules.prices.selected_rule)

    ctx.store.surcharge(ctx.store.rules.prices.selection)
    charge(len(roles))
    earlier = ctx._selected_roles  # noqa: SLF001 (not for a service)
    if earlier is not None and ROOT not in earlier:  # the service has forwarded a user's bytes to its own `apply`
        roles = tuple([role for role in roles if role in earlier])
    grants = None if ctx.grants is None else ctx.grants._limited_to(roles, charge)  # noqa: SLF001 (not for a service)
    return replace(ctx, grants=grants, _selected_roles=roles)


def _no_savepoint() -> AbstractContextManager[None]:
    raise RuntimeError("this context was not created by a replica or by ServiceHarness, so it has no savepoints")


class Context(ReadContext, frozen=True, kw_only=True):
    """Everything that an ordered operation may depend on besides its own bytes.  It is valid only during `apply`."""

    store: ReadWriteStore
    #: The offset of this operation and of its first event.  Offsets start at 1, increase in the agreed order, and are
    #: never reused.  This is a plain int, so that any encoder accepts it; subscribers receive it as an `Offset`.
    offset: int
    emit: Emit  #: `emit(topic, data)` publishes an event to subscribers, unless the operation is rolled back.
    #: Returns the access rights of any certified name.  This is useful in `on_due`, which has no client.
    grants_of: Callable[[str], Grants | None]
    #: ``with ctx.atomic():`` creates a savepoint.  If the block raises, its writes, events and timers are rolled back,
    #: and the operation may catch the exception and continue.  The block's work is still charged.
    atomic: Callable[[], AbstractContextManager[None]] = _no_savepoint

    def read_only(self) -> ReadContext:
        """Return a read-only context for running a query against the same state."""
        shared = {name: getattr(self, name) for name in ReadContext.__struct_fields__}
        store: Any = self.store
        # Calling `unguarded` would take one more of the service's levels than released versions do.
        inner = store._unguarded if type(store) in _GUARDED else store  # noqa: SLF001 (not for a service)
        shared["store"] = ReadView(store, ReadView(inner))
        return ReadContext(**shared)


class DueTimes(NamedTuple):
    """The next time at which `on_due` should be called on each clock, or None for never.  The earlier one applies."""

    time_ns: int | None = None  #: A time on the agreed clock, compared with `ctx.time_ns`.
    now_ns: int | None = None  #: A calendar time, compared with `ctx.now_ns`.


class StateMachine(ABC):
    """The base class of all services.  A service is a deterministic function of `ctx.store`.

    One instance is created in each process.  The constructor receives the cluster's `[service_options]` as keyword
    arguments, which are the same on every replica.
    """

    version: int = 1
    """The version of the service that this code implements.

    Increase it when you change the declarations or the format of stored data.  A release may behave differently from
    its predecessor with or without a new version, because all replicas switch to its code at the same batch.
    """

    due_calls_max: int = 1
    """The maximum number of calls to `on_due` in one batch, as long as something is due and little work was done."""

    @abstractmethod
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        """Execute one ordered operation and return its result, which must be at most 2 MiB.

        A client can send any bytes as `operation`, so treat them as untrusted.  Raise `ApplicationError` to refuse the
        operation.  Any other exception, even a `BaseException`, is treated as a bug in the service: the writes are also
        rolled back, the client receives the error `internal`, and the replica logs the exception.

        An operation that recurses more than 500 calls deep is refused with `too_deep`.  A `MemoryError` stops the
        replica, because it depends on the host rather than on the operation.
        """

    def due_ns(self, store: ReadStore) -> int | None:
        """Return the time on the agreed clock at which `on_due` should next be called, or None if nothing is pending.

        `on_due` is called at that time even if no client sends a request.
        """
        return None

    def due_ns_by_clock(self, store: ReadStore, version: int) -> DueTimes:
        """Return when `on_due` should next be called on the agreed clock and on the calendar.

        Override this instead of `due_ns` if the service also waits for dates.
        """
        return DueTimes(self.due_ns(store))

    def on_due(self, ctx: Context) -> None:  # noqa: B027 - most services have nothing to do
        """Apply the changes that are caused by the passage of time, such as expiry.

        Called at the beginning of each batch while something is due, with an empty `ctx.client`.  No tenant is charged
        for the work, and every request has to wait for it, so do at most a few milliseconds of work and leave the rest
        for the next call.
        """

    def postpone_due(self, ctx: Context) -> bool:
        """Reschedule whatever was due after `on_due` has raised and been rolled back, and return True.

        The default implementation reschedules nothing and returns False.  All timers then pause for a second, or for up
        to a minute after repeated failures.
        """
        return False

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        """Answer a read-only request and return the result.

        A read is ordered if the client requests a receipt, if the replicas do not agree in time, or if it reads the
        time when the date is more than 2 s old.  Exceptions are reported to the client as for `apply`.
        """
        raise RefusalKind.NO_QUERIES.error()

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        """Return whether the client may see all events whose topic begins with `topic_prefix`, which may be any bytes.

        By default, a client needs the role `use-service`, unless access control is disabled.
        From version 4 of execution on, `ctx.user` is set if the client subscribes on behalf of a user.
        Replicas check again periodically and before each answer, so a subscription ends when the right is withdrawn.
        """
        if ctx.grants is None:
            return True
        return ctx.store.rules.closes_services and ctx.grants._uses_service()  # noqa: SLF001 (not for a service)

    def event_retention(self, version: int) -> EventRetention:
        """Return the retention limits for events that are emitted under this `version` of the service."""
        return EventRetention()

    def provable(self, key: bytes) -> bool:
        """Return whether every client may fetch the stored value of `key` with a proof.  The default is False.

        A proof contains hashes of other entries, and a proof that `key` does not exist reveals the neighbouring keys.
        Return True only if all clients of the cluster are allowed to read everything.  While access control is enabled,
        a client that cannot read all keys never receives a proof in any case.
        """
        return False
