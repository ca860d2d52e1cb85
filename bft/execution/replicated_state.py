"""The replicated state for the protocol core: runs the service, and has the parts that keep and fetch its state."""

import struct
import sys
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import partial
from itertools import accumulate, chain, islice
from operator import call
from typing import Any, Final, NamedTuple, Self

from bft.execution.activity import Activity, Occasion
from bft.execution.call_stack import DEPTH_MAX, UncountedStore, uncounted, within_depth
from bft.execution.checkpoints import HeldCheckpoints
from bft.execution.event_log import EventLog
from bft.execution.state_fetch import StateFetch
from bft.execution.trace import Write
from bft.governance.policy import Policy
from bft.governance.settings import decode_settings, encode_settings
from bft.governance.versions import FIRST, NEWEST, UnknownVersion, UpgradeCommand, Versions
from bft.journal.entries import JournalEnd
from bft.journal.tree import Emitted, edge_in
from bft.messagepack import bytes_of
from bft.service import ApplicationError, Context, Grants, ReadContext, ReadWriteStore, Service, StateMachine
from bft.service.grants import shown
from bft.service.results import encode_error, encode_ok
from bft.service.state_machine import OPERATION_WORK_MAX, ReadView
from bft.service.store_hooks import Changes, Poll, StoreHooks
from bft.service.typed import DESCRIBE
from bft.state.blocks import StateDamage
from bft.state.keyspace import KeySpace
from bft.state.quotas import Limits, Usage
from bft.state.snapshot import Snapshot
from bft.state.store import Store, application_key, system_key
from bft.state.system_records import SystemRecord, SystemRecords
from bft.state.working_tree import WorkingTree

RESULT_BYTES_MAX: Final = 2 << 20
_NEARLY_FULL_MAX: Final = 100
_FREE_WORK: Final = 5120  # an operation
# Without the exception's class, because the class that a bug raises depends on libraries and on Python's version.
_INTERNAL: Final = encode_error("internal", "the service failed: the log of a replica says where")
_NO_SPACE: Final = encode_error("no_space", "the store is full: delete something, or raise its limit in the policy")
_TOO_DEEP: Final = encode_error(
    "too_deep", f"the service recursed more than {DEPTH_MAX} calls deep: nest the input less"
)
_FAILED: Final = object()
_DUE_WORK: Final = 1 << 20  # in one batch, after which `on_due` is not called again
_TIMER_PAUSES_S: Final = (1, 2, 4, 8, 15, 30, 60)  # after the first, second, ... failure in a row
_TIMER_PAUSE: Final = struct.Struct(">BQ")  # those failures, and the end of the pause
_POSITION: Final = struct.Struct(">QQQLL")  # `_Position`, then the `Versions` in force
_RESTORED: Final = struct.Struct(">QQ")  # `Context.lost_offsets`
_RESTORED_APART: Final = 10**9  # offsets, at least
_RESTORED_FROM_NS: Final = 1_577_836_800 * 10**9  # the beginning of 2020
_RESTORED_STEP_NS: Final = 20_000
_RESTORED_MAX: Final = 9 * 10**13  # reached in 2077; leaves room below 10^14, because Lua's JSON keeps 14 digits


def restored_state(
    backup: Snapshot, *, now_ns: int, amend: Callable[[SystemRecords], None] = lambda _: None
) -> Snapshot:
    """Return the initial state of a cluster that is restored from a backup, in the backup's blocks.

    The state has the service's keys and events, and the system records that survive a restore (`SystemRecord`).  Raises
    ValueError for an unknown system record, and OverflowError if offsets would begin too near to 10^14.  The key-value
    store's revisions jump as far.  `amend` writes further system records.

    Clients may remember offsets that the old cluster gave out after the backup.  So that no offset gets a second
    meaning, the new cluster begins to count at the present time, in steps of 20 microseconds since 2020.  Neither the
    old cluster nor an earlier restored cluster got so far, provided that the wall clock is right at each restore and
    that no cluster averages 50,000 offsets a second over its life.
    """
    position, versions = _read_position(backup.get(SystemRecord.POSITION.tree_key()))
    by_clock = (now_ns - _RESTORED_FROM_NS) // _RESTORED_STEP_NS
    if by_clock > _RESTORED_MAX:
        raise OverflowError("this machine's clock shows 2077 or later, and offsets begin at the time: set the clock")
    last = max(by_clock, position.operations + _RESTORED_APART)
    if last > _RESTORED_MAX:
        raise OverflowError("the backup's offsets are too near to 10^14: copy the keys into a new cluster instead")
    system_keys = [leaf.keys[at] for leaf, places in backup.runs(system_key(b""), None) for at in places]
    tree = WorkingTree(backup.blocks, backup)
    for key in system_keys:
        if not SystemRecord.of(key).survives_restore:
            tree.delete(key)
    tree.put(SystemRecord.POSITION.tree_key(), _position_record(position._replace(operations=last, seq=0), versions))
    tree.put(SystemRecord.LOST_OFFSETS.tree_key(), _RESTORED.pack(position.operations + 1, last + 1))
    journal = edge_in(backup)
    tree.put(SystemRecord.JOURNAL_FOLLOWS.tree_key(), JournalEnd(journal.size, journal.root).encode())
    keys = KeySpace(system_key(b""), tree, work_max=sys.maxsize)
    amend(SystemRecords(keys))
    keys.commit()
    return tree.snapshot()


class _Position(NamedTuple):
    """How far a state has come."""

    operations: int  # executed, and each further event of an operation: the last offset
    seq: int  # of the last operation
    time_ns: int  # likewise, on the agreed clock


def _position_record(position: _Position, versions: Versions) -> bytes:
    return _POSITION.pack(*position, *versions)


def _read_position(record: bytes | None) -> tuple[_Position, Versions]:
    """Decode the position record; a state without the record is at the beginning.  Raises ValueError."""
    if not record:
        return _Position(0, 0, 0), FIRST
    if len(record) != _POSITION.size:
        raise ValueError("the state's position record is malformed")
    operations, seq, time_ns, bft, service = _POSITION.unpack(record)
    return _Position(operations, seq, time_ns), Versions(bft, service)


class ReplicatedState:
    """Runs a service on its store.  `checkpoints` keeps earlier states of that store, and `fetch` brings a peer's.

    Everything that can influence a later result is in the store, hence under the root.  So a replica that restarted, or
    adopted a peer's state, continues exactly as the other replicas do.

    Every method that reads the state may raise StateDamage, also a method that raises nothing otherwise.  The object is
    of no further use then.
    """

    def __init__(self, service: StateMachine) -> None:
        # Gets the exceptions of the service, which clients are not told.
        self.on_bug: Callable[[BaseException], None] = lambda _: None
        # Is told before the service's code runs, and gets None afterwards unless the replica has to stop.
        self.on_activity: Callable[[Activity | None], None] = lambda _: None
        self.request_number = 0  # of the request that is executed next, for `on_activity`
        # Exceptions that signals cause in this process.  None in a replica, whose event loop takes the signals.
        self.interrupts: tuple[type[BaseException], ...] = ()
        self._service: Final = service
        self._hooks: Final = service if isinstance(service, StoreHooks) else StoreHooks()
        self._has_hooks: Final = isinstance(service, StoreHooks)
        self._store = Store(self._hooks.uncounted)
        self.records = SystemRecords(self._store.system)
        self._events = EventLog(service, self._store.events)
        self._enter: Final[Callable[..., Any]] = call if self._has_hooks else within_depth
        self._lend_store()
        self.known_versions = Versions(NEWEST, service.version)  # by this code
        self.code = ""  # the digest of the service's code, unless the service is built in
        self.versions = self.known_versions  # in force; as configured until a state is adopted
        self._pending_versions: Versions | None = None  # in force after this batch
        self._operations = 0
        self._lost_offsets = range(0)
        self._space_at_refusal: int | None = None  # bytes that were left when the store last refused a write
        self.policy = Policy()
        self.limit_bounds: Final = self._hooks.limit_bounds
        self.settings: Mapping[str, int] = {}  # in force, that admin commands have set; replaced, never changed
        self._pending_settings: Mapping[str, int] | None = None  # in force after this batch
        self._last_seq = 0
        self._last_time_ns = 0
        self._due_ns: int | None = None
        self._due_is_stale = True
        self._timer_pause = 0, 0  # see `_TIMER_PAUSE`
        self.checkpoints: Final = HeldCheckpoints(self._store, self._record_position, self._adopt)
        self.fetch = StateFetch(self._store, self._adopt)

    def _lend_store(self) -> None:
        """Prepare what the service may call."""
        store = self._store.application
        self._lent_store: ReadWriteStore = store if self._has_hooks else UncountedStore(store)
        self._emit = self._events.emit if self._has_hooks else uncounted(self._events.emit)
        self._read_view = ReadView(self._lent_store)

    def trace_writes(self, written: list[Write]) -> None:
        """From now on add the service's writes and events to `written`, when they are kept."""
        self._store.application.written = self._store.events.written = written

    # --- execution ------------------------------------------------------------------------------------------------

    def apply(self, operation: bytes, *, client: bytes, client_name: str, seq: int, time_ns: int) -> bytes:
        """Execute a batch of one operation; see `pass_time`, `apply_all` and `finish_batch`."""
        self.pass_time(seq=seq, time_ns=time_ns)
        results, _ = self.apply_all(
            (operation,), client=client, client_name=client_name, seq=seq, time_ns=time_ns, budget=1
        )
        self.finish_batch()
        return results[0]

    def apply_all(
        self,
        operations: Sequence[bytes],
        *,
        client: bytes,
        client_name: str,
        seq: int,
        time_ns: int,
        budget: int,
        work_max: int | None = None,
        is_query: bool = False,
    ) -> tuple[list[bytes], int]:
        """Execute operations of one request in order, until the results or the work exhaust `budget`.

        Returns the encoded results (error results where the service refused or failed) and the work.  Each operation
        has a little work free, so that only expensive operations count.  An operation whose work or result exceeds
        `work_max` is undone and has no result, and ends the request; without `work_max` there is at least one result.
        With `is_query` the operations go to the service's `query`: they change nothing and use up no offset.

        Raises nothing that an operation can cause.  MemoryError comes from the host's condition: other replicas may
        have continued, so this replica has to stop in order not to diverge.
        """
        occasion: Occasion = "query" if is_query else "call"
        first = operations[0] if operations else b""
        self.on_activity(Activity(occasion, seq, client_name, self.request_number, first, len(operations)))
        self._last_seq = seq
        self._last_time_ns = time_ns
        self._due_is_stale = True
        store = self._store.application
        grants = self.policy.of(client_name)
        results: list[bytes] = []
        work = 0
        together = len(operations) > 1 and self._has_hooks and not is_query  # one operation gains nothing by it
        store.work_max = work_max or OPERATION_WORK_MAX
        while budget > 0 and len(results) < len(operations):
            context = self._context(client, client_name, grants)
            if together:
                done = self._apply_many(context, operations, len(results), budget)
                # Not after a failure: otherwise a client could have operations executed and undone many times.
                together = done is not None
                if done:
                    counted = max(0, store.work - sum(map(_free_work, operations[len(results) :][: len(done)])))
                    self._operations += len(done)
                    results += done
                    work += counted
                    budget -= max(sum(map(len, done)), counted)
                    continue
            operation = operations[len(results)]
            store.begin()
            self._events.begin(context)
            result, is_kept = (self._query_one if is_query else self._apply_one)(context, operation)
            is_too_much = work_max is not None and max(store.work, len(result)) > work_max
            if is_kept and not is_too_much:
                store.commit()
            else:
                store.rollback()
            self._operations += self._events.end(is_kept=is_kept and not is_too_much, operation=len(results))
            if is_too_much:
                break
            if result is _NO_SPACE:
                self._note_refusal()
            counted = max(0, store.work - _free_work(operation))
            self._operations += not is_query
            results.append(result)
            work += counted
            budget -= max(len(result), counted)
        store.work_max = OPERATION_WORK_MAX
        self.on_activity(None)
        return results, work

    def scratch(self) -> Self:
        """A copy for a dry run: good for `apply_all` alone, whose changes reach neither this state nor the disk."""
        scratch: Self = copy(self)
        scratch._store = self._store.scratch()
        scratch.records = SystemRecords(scratch._store.system)
        scratch._events = EventLog(self._service, scratch._store.events)
        scratch._lend_store()
        scratch.on_bug = lambda _: None  # the execution reports the bug
        return scratch

    @property
    def is_exact(self) -> bool:
        """Of a `scratch` copy: whether the results so far are those of this state, with any higher limit on work."""
        return self._store.application.is_exact

    @property
    def due_ns(self) -> int | None:
        """When time alone changes the state, on the agreed clock."""
        service_ns, events_ns = self._service_due_ns, self._events.due_ns
        return events_ns if service_ns is None else service_ns if events_ns is None else min(service_ns, events_ns)

    @property
    def _service_due_ns(self) -> int | None:
        if self._due_is_stale:
            # Otherwise the answer would depend on queries, which replicas do not share.
            self._store.begin_query()
            self.on_activity(Activity("timer", self._last_seq))
            try:
                due_ns = _checked_time(self._enter(self._service.due_ns, self._read_view))
            except BaseException as bug:
                self._raise_unless_deterministic(bug)
                self.on_bug(bug)
                due_ns = None
            self.on_activity(None)
            self._due_ns = None if due_ns is None else max(due_ns, self._timer_pause[1])
            self._due_is_stale = False
        return self._due_ns

    def pass_time(self, *, seq: int, time_ns: int) -> None:
        """Begin a batch: readers see the new time, and the service does the work that is due, at no tenant's cost."""
        self._last_seq, self._last_time_ns = seq, time_ns
        self._events.kept.clear()
        self._events.remove_due(time_ns)
        self._store.begin_batch()
        work = 0
        for _ in range(self._service.due_calls_max):
            if work >= _DUE_WORK or self._service_due_ns is None or self._service_due_ns > time_ns:
                return
            self._due_is_stale = True
            has_run = self._without_client(self._service.on_due) is not _FAILED
            work += self._store.application.work
            if has_run or self._without_client(self._service.postpone_due) is True:
                self._pause_timers(0, 0)
            else:
                failures = min(self._timer_pause[0] + 1, len(_TIMER_PAUSES_S))
                self._pause_timers(failures, time_ns + _TIMER_PAUSES_S[failures - 1] * 10**9)

    def _without_client(self, method: Callable[[Context], object]) -> object:
        """Call a method for timers as an operation of its own; returns its result, or `_FAILED`."""
        store, context = self._store.application, self._context(b"", "", None)
        self.on_activity(Activity("timer", self._last_seq))
        self._operations += 1
        store.begin()
        self._events.begin(context)
        try:
            result = self._enter(method, context)
        except BaseException as bug:
            self._raise_unless_deterministic(bug)
            store.rollback()
            self.on_bug(bug)
            result = _FAILED
        else:
            store.commit()
        self._operations += self._events.end(is_kept=result is not _FAILED)
        self.on_activity(None)
        return result

    def _pause_timers(self, failures: int, until_ns: int) -> None:
        if self._timer_pause != (failures, until_ns):
            self._timer_pause = failures, until_ns
            self.records.put(SystemRecord.TIMER_PAUSE, _TIMER_PAUSE.pack(failures, until_ns) if failures else None)

    def take_events(self, request: int) -> list[Emitted]:
        """The events since the last call or the beginning of the batch, as those of the request at this place."""
        kept = self._events.kept
        emitted = [(offset, request, operation, topic, data) for offset, operation, topic, data in kept] if kept else []
        kept.clear()
        return emitted

    @property
    def next_offset(self) -> int:
        """Every later operation and event has at least this offset, and every earlier one a lower offset."""
        return self._operations + 1

    def next_offset_at(self, seq: int) -> int:
        """As `next_offset`, at the checkpoint `seq`; as at the beginning if that is not held."""
        snapshot = self.checkpoints.snapshot_at(seq)
        record = None if snapshot is None else snapshot.get(SystemRecord.POSITION.tree_key())
        return _read_position(record)[0].operations + 1

    @property
    def lost_offsets(self) -> range:
        """See `ReadContext.lost_offsets`."""
        return self._lost_offsets

    def _context(self, client: bytes, client_name: str, grants: Grants | None) -> Context:
        """The context of the next operation."""
        return Context(
            store=self._lent_store,
            time_ns=self._last_time_ns,
            seq=self._last_seq,
            lost_offsets=self._lost_offsets,
            client=client,
            client_name=client_name,
            grants=grants,
            grants_of=self.policy.of if self._has_hooks else uncounted(self.policy.of),
            is_full=self._is_full,
            version=self.versions.service,
            offset=self._operations + 1,
            emit=self._emit,
        )

    def _apply_many(self, context: Context, operations: Sequence[bytes], start: int, budget: int) -> list[bytes] | None:
        """Let the service execute several operations together, no more than would fit separately.

        On failure returns None and changes nothing: the caller then has to execute the operations separately.
        """
        store = self._store.application
        store.begin()
        try:
            results = [_checked(value) for value in self._hooks.apply_many(context, operations, start)]
        except BaseException as error:
            self._raise_unless_deterministic(error)
            store.rollback()
            return None
        if not results and store.work <= _FREE_WORK:  # the usual answer for anything but a plain write
            store.rollback()
            return results
        if not results or self._exceeds_limit() or store.excess or start + len(results) > len(operations):
            store.rollback()
            return None
        if sum(map(len, results)) >= budget:
            sizes = accumulate(map(len, results))
            fitting = next((count for count, size in enumerate(sizes, start=1) if size >= budget), len(results))
            if fitting < len(results):
                store.rollback()
                return self._apply_many(context, operations[: start + fitting], start, budget)
        store.commit()
        return results

    def _apply_one(self, context: Context, operation: bytes) -> tuple[bytes, bool]:
        """The encoded result, and whether the operation's changes may be kept."""
        try:
            result = _checked(self._enter(self._service.apply, context, operation))
        except BaseException as error:
            self._raise_unless_deterministic(error)
            return self._error_result(error), False
        if self._exceeds_limit():
            return _NO_SPACE, False
        if excess := self._store.application.excess:
            prefix, unit, most, used = excess
            keys = shown(prefix[len(application_key(self._hooks.quota_prefix)) :])
            text = f"the quota of {keys} is {most} {unit}, and this would make it {used}"
            return encode_error("quota_exceeded", text), False
        return result, True

    def _query_one(self, context: Context, operation: bytes) -> tuple[bytes, bool]:
        """As `_apply_one`, for an ordered query.  The work counts as an operation's does, so alike at all replicas."""
        read_only = self._read_only(context.client, context.client_name)
        try:
            return _checked(self._enter(self._service.query, read_only, operation)), False
        except BaseException as error:
            self._raise_unless_deterministic(error)
            return self._error_result(error), False

    def _exceeds_limit(self) -> bool:
        """Whether the current operation makes the store larger, and larger than the limit."""
        store = self._store.application
        return store.size > self.store_bytes_max and store.growth > 0

    def _note_refusal(self) -> None:
        self._space_at_refusal = self.store_bytes_max - self.store_bytes
        self.records.put(SystemRecord.SPACE_AT_REFUSAL, self._space_at_refusal.to_bytes(8, signed=True))

    @property
    def _is_full(self) -> bool:
        """See `ReadContext.is_full`."""
        return self._space_at_refusal is not None and self.store_bytes_max - self.store_bytes <= self._space_at_refusal

    def _raise_unless_service_failed(self, error: BaseException) -> None:
        """Raise what only passed through the service's frames: damage, a failure of the disk, an interrupt.

        The blocks remember their failure, so a service that raises another exception instead hides nothing.
        """
        self.require_intact()
        if isinstance(error, (StateDamage, *self.interrupts)):
            raise error

    def _raise_unless_deterministic(self, error: BaseException) -> None:
        """For a call that decides the state: return only if every replica meets `error` in the same call.

        A fast read decides nothing, so one that runs out of memory need not stop the replica.
        """
        self._raise_unless_service_failed(error)
        if isinstance(error, MemoryError):
            raise error

    def _error_result(self, error: BaseException) -> bytes:
        """The encoded result for the service's refusal or bug."""
        if isinstance(error, RecursionError):
            return _TOO_DEEP
        if isinstance(error, ApplicationError):
            try:
                return encode_error(error.code, error.message)
            except (AttributeError, TypeError, ValueError) as malformed:
                error = malformed.with_traceback(error.__traceback__)
        self.on_bug(error)
        return _INTERNAL

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        """Return the encoded answer to a read of the state after the last executed operation.  Never raises."""
        context = self._read_context(client, client_name)
        self.on_activity(Activity("query", self._last_seq, client_name, 0, operation, 1))
        try:
            result = _checked(
                self._description() if operation == DESCRIBE else self._enter(self._service.query, context, operation)
            )
        except BaseException as error:
            self._raise_unless_service_failed(error)
            result = self._error_result(error)
        self.on_activity(None)
        return result

    def _description(self) -> bytes:
        """With the docstrings, which an ordered query must not show: they may differ between replicas."""
        service = self._service
        return service.describe(self.versions.service, documented=True) if isinstance(service, Service) else b"null"

    def query_all(self, operations: Sequence[bytes], *, client: bytes, client_name: str, budget: int) -> list[bytes]:
        """Answer reads in order, until the results or the work exhaust `budget`; there is at least one result."""
        results: list[bytes] = []
        for operation in operations:
            results.append(result := self.query(operation, client=client, client_name=client_name))
            budget -= max(len(result), self._store.application.work)
            if budget <= 0:
                break
        return results

    def poll(self, operation: bytes, since: int = 0, *, client: bytes, client_name: str) -> Poll:
        """As `query`, for a client that is willing to wait: see `StoreHooks.poll`."""

        def ask(context: ReadContext) -> Poll:
            return self._hooks.poll(context, operation, since) or Poll(self._service.query(context, operation))

        return self._poll(ask, client, client_name, operation)

    def poll_events(self, question: bytes, since: int = 0, *, client: bytes, client_name: str) -> Poll:
        """As `poll`, for a subscriber of the service's events."""
        ask = partial(self._events.poll, question=question, since=since, next_offset=self.next_offset)
        return self._poll(ask, client, client_name, question)

    def may_subscribe(self, topic_prefix: bytes, *, client: bytes, client_name: str) -> bool:
        """Whether the service would let the client subscribe now; False if the service fails."""

        def ask(context: ReadContext) -> Poll:
            return Poll(bytes([self._service.may_subscribe(context, topic_prefix) is True]))

        return self._poll(ask, client, client_name, topic_prefix) == Poll(encode_ok(b"\1"))

    def _poll(self, ask: Callable[[ReadContext], Poll], client: bytes, client_name: str, question: bytes) -> Poll:
        context = self._read_context(client, client_name)
        self.on_activity(Activity("query", self._last_seq, client_name, 0, question, 1))
        try:
            answer, quiet = self._enter(ask, context)
            poll = Poll(_checked(answer), quiet)
        except BaseException as error:
            self._raise_unless_service_failed(error)
            poll = Poll(self._error_result(error))
        self.on_activity(None)
        return poll

    def changes(self, since: int) -> Changes | None:
        """See `StoreHooks.changes`."""
        try:
            return self._hooks.changes(self._read_context(b"", ""), since)
        except BaseException as bug:
            self._raise_unless_service_failed(bug)
            self.on_bug(bug)
            return None

    def emitted(self, since: int) -> Changes | None:
        """As `changes`, with the topics of the service's events as keys."""
        return self._events.topics(since, next_offset=self.next_offset)

    def _read_context(self, client: bytes, client_name: str) -> ReadContext:
        self._store.begin_query()
        return self._read_only(client, client_name)

    def _read_only(self, client: bytes, client_name: str) -> ReadContext:
        return ReadContext(
            store=self._read_view,
            time_ns=self._last_time_ns,
            seq=self._last_seq,
            client=client,
            client_name=client_name,
            lost_offsets=self._lost_offsets,
            grants=self.policy.of(client_name),
            is_full=self._is_full,
            version=self.versions.service,
        )

    @property
    def store_bytes(self) -> int:
        """Return the size of the service's data, as counted against `store_bytes_max`."""
        return self._store.application.size

    @property
    def tally(self) -> tuple[int, int, int]:
        """See `Store.tally`."""
        return self._store.tally

    @property
    def unstored_bytes(self) -> int:
        """About the disk space that the changes in memory will take."""
        return self._store.unstored_bytes

    @property
    def store_bytes_max(self) -> int:
        return self.policy.store_bytes_max

    def set_policy(self, policy: Policy) -> None:
        """Enforce the policy from the next operation on, until an adopted state brings another."""
        self.records.put(SystemRecord.POLICY, policy.record)
        self._enforce(policy)

    def change_settings(self, change: Mapping[str, int]) -> None:
        """Use these values after this batch, so that a whole batch is executed within the same limits."""
        self._pending_settings = {**(self._pending_settings or self.settings), **change}
        self.records.put(SystemRecord.SETTINGS, encode_settings(self._pending_settings))

    def _use_settings(self, settings: Mapping[str, int]) -> None:
        self.settings, self._pending_settings = settings, None
        self._hooks.set_limits({key: settings.get(key, first) for key, first in self._hooks.first_limits.items()})

    def set_initial_versions(self, versions: Versions) -> None:
        """Execute by `versions` until an adopted state brings other versions.  Raises UnknownVersion."""
        self.versions = versions
        self._require_known_versions()

    def upgrade(self, command: UpgradeCommand) -> None:
        """Execute by the next versions after this batch, so that older code can still finish the batch.

        Raises ApplicationError for a second upgrade in the batch, which would undo the first.
        """
        if self._pending_versions is not None:
            raise ApplicationError("wrong_version", f"the upgrade to {self._pending_versions} came first")
        self._pending_versions = command.versions
        self.records.put(SystemRecord.APPROVED_CODE, command.code.encode() or None)

    @property
    def approved_code(self) -> str:
        """The digest of the service's code in the latest upgrade; "" if there was none."""
        return (self.records.get(SystemRecord.APPROVED_CODE) or b"").decode()

    def knows(self, command: bytes) -> bool:
        """Whether the upgrade names this very code, and versions that it knows; a malformed command changes nothing."""
        try:
            versions, code = UpgradeCommand.decode(command)
        except ValueError:
            return True
        return self.known_versions.includes(versions) and code == self.code

    def finish_batch(self) -> None:
        """End a batch: the service writes what it has deferred, and new settings and an upgrade take effect.

        Raises UnknownVersion.
        """
        store = self._store.application
        self._due_is_stale = True
        store.begin()
        store.work_max = sys.maxsize
        self._hooks.end_batch(self._context(b"", "", None))
        self.require_intact()
        store.work_max = OPERATION_WORK_MAX
        store.commit()
        store.forget_deferred()
        if self._pending_settings is not None:
            self._use_settings(self._pending_settings)
            store.begin()
            self._hooks.on_new_limits(self._context(b"", "", None))
            store.commit()
        if self._pending_versions is not None:
            self.versions, self._pending_versions = self._pending_versions, None
            self._require_known_versions()

    def _require_known_versions(self) -> None:
        if not self.known_versions.includes(self.versions):
            raise UnknownVersion(self.versions, self.known_versions)

    def _enforce(self, policy: Policy) -> None:
        self.policy = policy
        base = self._hooks.quota_prefix
        self._store.application.set_quotas({base + prefix: limits for prefix, limits in policy.quotas.items()})

    @property
    def quotas(self) -> list[tuple[bytes, Usage, Limits]]:
        """Return prefix, usage and limits of each quota."""
        used = self._store.application.usage()
        base = self._hooks.quota_prefix
        return [(prefix, used[base + prefix], limits) for prefix, limits in self.policy.quotas.items()]

    @property
    def nearly_full(self) -> list[tuple[str, str, int, int]]:
        """See `StoreHooks.nearly_full`; the first hundred."""
        self._store.begin_query()
        try:
            limits = chain(self._hooks.nearly_full(self._read_view), self._events.nearly_full(self.versions.service))
            return list(islice(limits, _NEARLY_FULL_MAX))
        except BaseException as bug:
            self._raise_unless_service_failed(bug)
            self.on_bug(bug)
            return []

    def may_read_all_state(self, client_name: str) -> bool:
        """Whether the name may see the whole state, as in a backup or in the hashes of a proof."""
        grants = self.policy.of(client_name)
        return grants is None or grants.may("read", b"", None)

    def may_read_journal(self, client_name: str, *, is_administrator: bool) -> bool:
        """Whether the name may see all that ever happened: if the policy names it, or is off for an administrator."""
        return self.policy.may_read_journal(client_name) if self.policy.enabled else is_administrator

    def may_read(self, tree_key: bytes, *, client_name: str) -> bool:
        """Whether the policy lets the name see the value under a key of the tree."""
        grants, key = self.policy.of(client_name), tree_key.removeprefix(application_key(self._hooks.quota_prefix))
        is_granted = grants is not None and key != tree_key and grants.may("read", key, key + b"\0")
        return is_granted or self.may_read_all_state(client_name)

    def stored(self, tree_key: bytes) -> bytes | None:
        """The value under a key of the tree now."""
        return self._store.get(tree_key)

    def provable(self, key: bytes, *, client_name: str) -> bool:
        """Whether a client may have proofs about `key`, which may be any bytes.

        A proof has hashes of other records, from which a short value can be guessed, and a proof of absence has the
        neighbouring keys.  So the client needs the right to read every key.
        """
        if not self.may_read_all_state(client_name):
            return False
        try:
            return self._service.provable(key)
        except BaseException as bug:
            self._raise_unless_service_failed(bug)
            return False

    def referred_key(self, key: bytes, value: bytes) -> bytes | None:
        """See `StoreHooks.referred_key`."""
        try:
            return self._hooks.referred_key(key, value)
        except BaseException as bug:
            self._raise_unless_service_failed(bug)
            return None

    # --- what a checkpoint holds ------------------------------------------------------------------------------------

    def root(self) -> bytes:
        """Return a hash of the state now, which right after a checkpoint is its root.  Nothing depends on the call."""
        self._record_position()
        return self._store.digest()

    def commit_records(self) -> None:
        """Give the system records to the tree early.  As with a checkpoint, all replicas call at the same points."""
        self._record_position()
        self._store.commit_system()

    def _record_position(self) -> None:
        position = _Position(self._operations, self._last_seq, self._last_time_ns)
        self.records.put(SystemRecord.POSITION, _position_record(position, self.versions))
        self.records.put(SystemRecord.LONG_KEYS, bytes_of(self._store.long_keys) if self._store.long_keys else None)

    def require_intact(self) -> None:
        """Raise again what interrupted a read or a write of the blocks, in case a caller has caught the error."""
        if self._store.blocks.failure is not None:
            raise self._store.blocks.failure

    def _adopt(self, seq: int, snapshot: Snapshot) -> None:
        position, versions = _read_position(snapshot.get(SystemRecord.POSITION.tree_key()))
        restored = snapshot.get(SystemRecord.LOST_OFFSETS.tree_key())
        space = snapshot.get(SystemRecord.SPACE_AT_REFUSAL.tree_key())
        policy = snapshot.get(SystemRecord.POLICY.tree_key())
        settings = decode_settings(snapshot.get(SystemRecord.SETTINGS.tree_key()) or b"")
        long_keys = snapshot.get(SystemRecord.LONG_KEYS.tree_key())
        pause = snapshot.get(SystemRecord.TIMER_PAUSE.tree_key())
        self._store.load(snapshot, long_keys=int.from_bytes(long_keys or b""))
        self._events.load()
        self._enforce(Policy.decode(policy) if policy else Policy())
        self._use_settings(settings)
        self._lost_offsets = range(*_RESTORED.unpack(restored)) if restored else range(0)
        self._space_at_refusal = None if space is None else int.from_bytes(space, signed=True)
        self._operations, self._last_seq, self._last_time_ns = position
        self.versions, self._pending_versions = versions, None
        self._timer_pause = _TIMER_PAUSE.unpack(pause) if pause else (0, 0)
        self._due_is_stale = True
        self._store.pinned[seq] = snapshot
        self._require_known_versions()


def _free_work(operation: bytes) -> int:
    """Return the work of an operation that does not count against the request: enough for a plain write."""
    return _FREE_WORK + (len(operation) >> 1)


def _checked_time(due_ns: int | None) -> int | None:
    if due_ns is not None and type(due_ns) is not int:
        raise TypeError("`due_ns` returns an int or None")
    return due_ns


def _checked(value: bytes) -> bytes:
    if type(value) is not bytes:
        raise TypeError("a service returns bytes")
    if len(value) > RESULT_BYTES_MAX:
        raise ApplicationError("result_too_large", f"a result is at most {RESULT_BYTES_MAX} bytes")
    return encode_ok(value)
