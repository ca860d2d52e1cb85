"""The replicated state: its parts, the steps of a batch, its root, and the adoption of another state."""

from collections.abc import Mapping, Sequence
from typing import Final

from bft.execution.checkpoints import HeldCheckpoints
from bft.execution.in_force import InForce
from bft.execution.operations import Operations
from bft.execution.position import Position, position_in, read_position
from bft.execution.reads import Reads
from bft.execution.running_release import RunningRelease
from bft.execution.service_calls import ServiceCalls, hooks_of
from bft.execution.state_fetch import StateFetch
from bft.execution.timers import ServiceTimers
from bft.execution.trace import Write
from bft.execution.workspace import Workspace
from bft.governance.policy import Policy
from bft.governance.settings import decode_settings
from bft.governance.versions import Versions
from bft.journal.tree import Emitted
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messagepack import bytes_of
from bft.state.snapshot import Snapshot
from bft.state.store import PausedStore, Store
from bft.state.system_records import SystemRecord


class ReplicatedState:
    """A service together with its store.

    To execute a batch, call `pass_time`, then `apply_all` for each request, and finally `finish_batch`.

    `operations`, `timers` and `in_force` modify the replicated state, while `reads` never does.  All of them reach the
    service through `calls`, and `release` chooses its code.  `checkpoints` keeps earlier states of the store, and
    `fetch` downloads a peer's state.

    Everything that can affect a later result is in the store and therefore covered by the root.  A replica that has
    restarted or adopted a peer's state thus continues exactly like the others.

    Any method that reads the state, here or in the components, may raise StateDamage, which leaves the object unusable.
    """

    def __init__(self, service: StateMachine) -> None:
        self._store: Final = Store(hooks_of(service).uncounted)
        self.position: Final = Position()
        self.calls: Final = ServiceCalls(service, self._store)
        self.in_force: Final = InForce(self._store, self.position, self.calls)
        self.release: Final = RunningRelease(self.in_force, self.position, self.calls, self.use_service)
        self._workspace: Final = Workspace(self._store, self.position, self.in_force, self.calls)
        self.records: Final = self._workspace.records
        self.operations = Operations(self._workspace)
        self.timers: Final = ServiceTimers(self._workspace, self.release)
        self.reads: Reads = Reads(self._workspace, self.release)
        self.checkpoints: Final = HeldCheckpoints(self._store, self._record_position, self._adopt)
        self.fetch = StateFetch(self._store, self._adopt)

    # --- the initial state, which holds until another state is adopted

    def set_policy(self, policy: Policy) -> None:
        """Set the initial policy."""
        self.in_force.set_policy(policy)

    def set_initial_versions(self, versions: Versions, release: str = "") -> None:
        """Set the initial versions (by default the newest) and the digest of the release.  Raises UnknownVersion."""
        if release:
            self.records.put(SystemRecord.APPROVED_CODE, release.encode())
        self.in_force.use_versions(versions)
        self.release.choose()

    def use_service(self, service: StateMachine) -> None:
        """Execute with another release's service.  Call this between batches.  Raises ValueError."""
        self.calls.use(service)
        self.in_force.set_service_limits()
        self.timers.on_state_changed()

    def trace_writes(self, written: list[Write]) -> None:
        """Append the service's writes and events to `written` from now on, whenever they are committed."""
        self._store.application.written = self._store.events.written = written

    # --- a batch

    def due_ns_at(self, lead_ns: int) -> int | None:
        """Return when a batch is needed even without a request.  See `ServiceTimers.due_ns_at`."""
        return self.timers.due_ns_at(lead_ns)

    def pass_time(self, *, seq: int, time_ns: int, now_ns: int | None = None) -> None:
        """Start a batch: advance the time that readers see, and let the service do any work that is due.

        `time_ns` is the agreed clock.  `now_ns` is the calendar time, which defaults to `time_ns`.
        """
        self.position.now_ns = time_ns if now_ns is None else now_ns
        self.position.seq = seq
        self.position.time_ns = time_ns
        self._workspace.events.kept.clear()
        self.timers.run_due()
        self._store.application.uncharged_work = 0  # no tenant pays for timers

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
        number: int = 0,
    ) -> tuple[list[bytes], int]:
        """Execute the operations of one request.  See `Operations.apply_all`."""
        self.timers.on_state_changed()
        return self.operations.apply_all(
            operations,
            client=client,
            client_name=client_name,
            seq=seq,
            time_ns=time_ns,
            budget=budget,
            work_max=work_max,
            is_query=is_query,
            number=number,
        )

    def take_uncharged_cost(self) -> int:
        """Return the cost since the last call that depends on the tree's shape, and so must affect no result."""
        keys = self._store.application
        cost = keys.uncharged_work // keys.rules.prices.work_per_cost_unit
        keys.uncharged_work = 0
        return cost

    def take_events(self, request: int) -> list[Emitted]:
        """Return the events emitted since the last call or the start of the batch, attributed to index `request`."""
        kept = self._workspace.events.kept
        emitted = [(offset, request, operation, topic, data) for offset, operation, topic, data in kept] if kept else []
        kept.clear()
        return emitted

    def finish_batch(self) -> None:
        """End a batch: perform the service's deferred writes, and apply any new settings or upgrade.

        Raises UnknownVersion.
        """
        self.timers.on_state_changed()
        self.operations.write_deferred()
        if self.in_force.use_pending_settings():
            self.operations.on_new_settings()
        self.in_force.use_pending_versions()
        self.release.choose()

    def apply(
        self, operation: bytes, *, client: bytes, client_name: str, seq: int, time_ns: int, now_ns: int | None = None
    ) -> bytes:
        """Execute a whole batch that consists of one operation, and return the encoded result."""
        self.pass_time(seq=seq, time_ns=time_ns, now_ns=now_ns)
        results, _ = self.apply_all(
            (operation,), client=client, client_name=client_name, seq=seq, time_ns=time_ns, budget=1
        )
        self.finish_batch()
        return results[0]

    # --- the root, and checkpoints

    def root(self) -> bytes:
        """Return a hash of the current state, without affecting later roots.  After a checkpoint it is the root."""
        self._record_position()
        return self._store.digest()

    def commit_records(self) -> None:
        """Apply the system records to the tree early.  All replicas must call this at the same points."""
        self._record_position()
        self._store.commit_system()

    @property
    def unstored_bytes(self) -> int:
        """The approximate disk space that the changes in memory will need."""
        return self._store.unstored_bytes

    def next_offset_at(self, seq: int) -> int:
        """Return the next offset at the checkpoint `seq`, or the very first offset if that checkpoint is not held."""
        snapshot = self.checkpoints.snapshot_at(seq)
        position = Position() if snapshot is None else position_in(snapshot)[0]
        return position.next_offset

    def _record_position(self) -> None:
        self.records.put(SystemRecord.POSITION, self.position.record(self.in_force.versions))
        self.records.put(SystemRecord.LONG_KEYS, bytes_of(self._store.long_keys) if self._store.long_keys else None)

    # --- another state

    def pause(self) -> PausedStore:
        """Store all blocks, and return the rest of the state for `resume`.  Call this between batches."""
        self._record_position()
        return self._store.pause()

    def resume(self, paused: PausedStore) -> None:
        """Continue a paused state that has the same blocks.  Raises UnknownVersion."""
        self._store.resume(paused)
        position, versions = read_position(self.records.get)
        settings = decode_settings(self.records.get(SystemRecord.SETTINGS) or b"")
        self._on_loaded(position, versions, settings)

    def _adopt(self, seq: int, snapshot: Snapshot) -> None:
        """Continue from a snapshot.  Raises ValueError before changing anything, or UnknownVersion afterwards."""
        position, versions = position_in(snapshot)
        settings = decode_settings(snapshot.get(SystemRecord.SETTINGS.tree_key()) or b"")
        long_keys = snapshot.get(SystemRecord.LONG_KEYS.tree_key())
        self._store.load(snapshot, long_keys=int.from_bytes(long_keys or b""))
        self._store.pinned[seq] = snapshot
        self._on_loaded(position, versions, settings)

    def _on_loaded(self, position: Position, versions: Versions, settings: Mapping[str, int]) -> None:
        space = self.records.get(SystemRecord.SPACE_AT_REFUSAL)
        policy = self.records.get(SystemRecord.POLICY)
        self.position.move_to(position)
        self._workspace.events.load()
        self._workspace.space_at_refusal = None if space is None else int.from_bytes(space, signed=True)
        self.timers.load(self.records.get(SystemRecord.TIMER_PAUSE))
        self.in_force.load(Policy.decode(policy) if policy else Policy(), settings, versions)
        self.release.on_state_adopted()
