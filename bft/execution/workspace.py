"""The data that a service works on: its keys, its events, and the contexts through which it accesses them."""

from typing import Final

from msgspec.structs import replace

from bft.errors import ApplicationError
from bft.execution.event_log import EventLog
from bft.execution.in_force import InForce
from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.protocol.contract.call_stack import UncountedStore, never_counted, uncounted
from bft.protocol.contract.confined_call import CALL
from bft.protocol.contract.grants import USE_SERVICE, Grants
from bft.protocol.contract.state_machine import Context, ReadContext, ReadView
from bft.protocol.rules.refusals import RefusalKind
from bft.state.keyspace import KeySpace
from bft.state.store import KeySpaces, SystemRecords
from bft.state.system_records import SystemRecord


class _Atomic:
    """The implementation of `Context.atomic`.  Timers are kept in the store, so they are undone with the writes."""

    def __init__(self, keys: KeySpace, events: EventLog) -> None:
        self._keys: Final = keys
        self._events: Final = events

    @never_counted
    def __enter__(self) -> None:
        self._writes = self._keys.savepoint()
        self._emitted = self._events.savepoint()
        self._rows_held = len(CALL.rows)

    @never_counted  # needs no more levels than `__enter__` had, so it cannot fail halfway
    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        if raised is not None:
            self._keys.return_to(self._writes)
            self._events.return_to(self._emitted)
            CALL.abandon_changes(self._rows_held)


class Workspace:
    """The state shared by operations, timers and reads.  A dry run has its own workspace."""

    def __init__(self, store: KeySpaces, position: Position, in_force: InForce, calls: ServiceCalls) -> None:
        self.store: Final = store
        self.position: Final = position
        self.in_force: Final = in_force
        self.calls: Final = calls
        self.keys: Final = store.application
        self.records: Final = SystemRecords(store.system)
        self.events: Final = EventLog(calls, store.events)
        self.space_at_refusal: int | None = None  # the bytes that were left when the store last refused a write
        self._lent_keys: Final[KeySpace | UncountedStore] = self.keys if calls.has_hooks else UncountedStore(self.keys)
        self._emit: Final = self.events.emit if calls.has_hooks else never_counted(self.events.emit)
        self._grants_of: Final = self._grants if calls.has_hooks else never_counted(self._grants)
        self._read_view: Final = ReadView(self._lent_keys, ReadView(self.keys))

    @property
    def read_view(self) -> ReadView:
        """The store that a query receives."""
        self._lent_keys.rules = self.keys.rules
        return self._read_view

    def scratch(self) -> Workspace:
        """Return a copy whose changes affect neither this workspace nor the disk.  Do not call it during a batch."""
        position = Position()
        position.move_to(self.position)
        scratch = Workspace(self.store.scratch(), position, self.in_force, self.calls)
        scratch.space_at_refusal = self.space_at_refusal
        return scratch

    # --- contexts

    def context(self, client: bytes = b"", client_name: str = "", grants: Grants | None = None) -> Context:
        """Return the context of the next operation; by default it has no client."""
        position = self.position
        self._lent_keys.rules = self.keys.rules
        return Context(
            store=self._lent_keys,
            time_ns=position.time_ns,
            now_ns=position.now_ns,
            seq=position.seq,
            lost_offsets=position.lost_offsets,
            client=client,
            client_name=client_name,
            grants=grants,
            grants_of=self._grants_of,
            is_full=self.space_at_refusal is not None and self._space() <= self.space_at_refusal,
            version=self.in_force.versions.service,
            suspended=self.in_force.policy.suspended,
            offset=position.offset + 1,
            emit=self._emit,
            atomic=self._atomic,
        )

    def next_context(self, previous: Context) -> Context:
        """Return the context of the next operation in the same request."""
        is_full = self.space_at_refusal is not None and self._space() <= self.space_at_refusal
        return replace(previous, offset=self.position.offset + 1, is_full=is_full)

    def read_context(self, client: bytes, client_name: str, kind: type[ReadContext] = ReadContext) -> ReadContext:
        """Return the context of a query after the last operation."""
        position = self.position
        return kind(
            store=self.read_view,
            time_ns=position.time_ns,
            now_ns=position.now_ns,
            seq=position.seq,
            client=client,
            client_name=client_name,
            lost_offsets=position.lost_offsets,
            grants=self.in_force.policy.of(client_name),
            is_full=self.space_at_refusal is not None and self._space() <= self.space_at_refusal,
            version=self.in_force.versions.service,
            suspended=self.in_force.policy.suspended,
        )

    @uncounted
    def _atomic(self) -> _Atomic:
        return _Atomic(self.keys, self.events)

    def _grants(self, client_name: str) -> Grants | None:
        return self.in_force.policy.of(client_name)

    # --- names without a role

    def shuts_out(self, client_name: str, call: bytes = b"") -> bool:
        """Return whether the policy keeps this name from reaching the service's code.

        A `call` is let through if the name has the role that it requires.
        """
        policy = self.in_force.policy
        if not self.in_force.requires_role or policy.may_call(client_name):
            return False
        return self._role_for(call) not in policy.roles_of(client_name)

    def missing_role(self, client_name: str, call: bytes = b"") -> ApplicationError:
        """Return the refusal of a call that the policy does not permit.  It names the role that would permit it."""
        return RefusalKind.ROLE_MISSING.error(name=client_name, role=self._role_for(call))

    def _role_for(self, call: bytes) -> str:
        return self.calls.typed.required_role(call, self.in_force.versions.service) or USE_SERVICE

    # --- the store's limit

    def exceeds_limit(self) -> bool:
        """Return whether the current operation has grown the store and left it above its size limit."""
        return self.keys.size > self.in_force.policy.store_bytes_max and self.keys.growth > 0

    def note_refusal(self) -> None:
        """Remember that the store has refused a write for lack of space."""
        self.space_at_refusal = self._space()
        self.records.put(SystemRecord.SPACE_AT_REFUSAL, self.space_at_refusal.to_bytes(8, signed=True))

    def _space(self) -> int:
        return self.in_force.policy.store_bytes_max - self.keys.size
