"""The replicated state for the protocol core: execute, take checkpoints, send nodes, adopt another state."""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256
from itertools import accumulate, islice
from typing import Final, NamedTuple, Protocol

from bft.governance.access_control import AccessControl
from bft.governance.versions import FIRST, NEWEST, UnknownVersion, Versions
from bft.service import Context, Grants, OperationRefused, Poll, ReadContext, StateMachine
from bft.service.grants import ROOT, shown
from bft.service.results import encode_error, encode_ok
from bft.service.state_machine import OPERATION_WORK_MAX, STORE_BYTES_MAX
from bft.state.keyspace import ReadView
from bft.state.quotas import Limits, Usage
from bft.state.scrub import Scrub
from bft.state.store import Store, application_key, is_application_key
from bft.state.system_records import SystemRecord, SystemRecords
from bft.state.transfer import StateSync
from bft.state.trie import MerkleTrie

RESULT_BYTES_MAX: Final = 2 << 20
_NEARLY_FULL_MAX: Final = 100
_FREE_WORK: Final = 5120  # an operation
# Without the exception's class, because the class that a bug raises depends on libraries and on Python's version.
_INTERNAL: Final = encode_error("internal", "the service failed: the log of a replica says where")
_BUGS: Final = (Exception, SystemExit)  # of a service; argparse exits for text that cannot be parsed
_NO_SPACE: Final = encode_error(
    "no_space", "the store is full: delete something, or have an administrator raise its limit"
)
_POSITION: Final = struct.Struct(">QQQLL")  # `_Position`, then the `Versions` in force
_RESTORED: Final = struct.Struct(">QQ")  # `Context.lost_revisions`
_RESTORED_APART: Final = 10**9  # revisions, at least


def restored_content(items: Iterable[tuple[bytes, bytes]], *, now_ns: int) -> dict[bytes, bytes]:
    """Return the initial state of a cluster that is restored from a backup's items.

    The state has the service's keys, and the system records that survive a restore (`SystemRecord`).  Raises ValueError
    for an unknown system record.

    Clients may remember revisions that the old cluster gave out after the backup.  So that no revision gets a second
    meaning, the new cluster begins to count at the present time in microseconds: no cluster executes a million
    operations a second, so neither the old cluster nor an earlier restored cluster ever got so far.
    """
    content = {key: value for key, value in items if is_application_key(key) or SystemRecord.of(key).survives_restore}
    position, versions = _read_position(content.get(SystemRecord.POSITION.trie_key()))
    last = max(now_ns // 1000, position.operations + _RESTORED_APART)
    content[SystemRecord.POSITION.trie_key()] = _position_record(position._replace(operations=last, seq=0), versions)
    content[SystemRecord.LOST_REVISIONS.trie_key()] = _RESTORED.pack(position.operations + 1, last + 1)
    return content


class _Position(NamedTuple):
    """How far a state has come."""

    operations: int  # executed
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


class FetchedNodeStore(Protocol):
    """Stores the nodes that a sync received, so that the sync can resume after a restart."""

    def held(self) -> Iterator[tuple[bytes | None, bytes]]:
        """Yield, in order, (None, root) for each target that was stored and (path, encoding) for each node."""
        ...

    def target(self, root: bytes) -> None: ...

    def node(self, path: bytes, encoding: bytes) -> None: ...

    def forget(self) -> None: ...


class ReplicatedState:
    """A service, the service's store, the checkpoints that peers may still ask for, and at most one state transfer.

    Everything that can influence a later result is in the store, hence under the root.  So a replica that restarted, or
    adopted a peer's state, continues exactly as the other replicas do.
    """

    def __init__(self, service: StateMachine) -> None:
        # Gets the exceptions of the service, which clients are not told.
        self.on_bug: Callable[[BaseException], None] = lambda _: None
        self._service: Final = service
        self._store: Final = Store(service.uncounted)
        self.records: Final = SystemRecords(self._store.system)
        self.initial_store_bytes_max = STORE_BYTES_MAX  # as configured; once a state is adopted, as agreed
        self.known_versions = Versions(NEWEST, service.version)  # by this code
        self.versions = self.known_versions  # in force; as configured until a state is adopted
        self._pending_versions: Versions | None = None  # in force after this batch
        self._read_view: Final = ReadView(self._store.application)
        self._operations = 0
        self._lost_revisions = range(0)
        self._access_control = AccessControl()
        self._last_seq = 0
        self._last_time_ns = 0
        self._due_ns: int | None = None
        self._due_is_stale = True
        self._pinned: dict[int, MerkleTrie] = {}  # checkpoint by seq; bounded by `release_below`
        self._sync: tuple[int, StateSync] | None = None
        self._suspect: MerkleTrie | None = None  # the damaged state, during a repair
        self._fetched: FetchedNodeStore | None = None
        self._unfinished: StateSync | None = None  # nodes of an earlier process, kept for the next sync

    # --- execution ------------------------------------------------------------------------------------------------

    def apply(self, operation: bytes, *, client: bytes, client_name: str, seq: int, time_ns: int) -> bytes:
        """Execute a batch of one operation; see `pass_time` and `apply_all`."""
        self.pass_time(seq=seq, time_ns=time_ns)
        results, _ = self.apply_all(
            (operation,), client=client, client_name=client_name, seq=seq, time_ns=time_ns, budget=1
        )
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
    ) -> tuple[list[bytes], int]:
        """Execute operations of one request in order, until the results or the work exhaust `budget`.

        Returns the encoded results (error results where the service refused or failed) and the work.  Each operation
        has a little work free, so that only expensive operations count.  An operation whose work or result exceeds
        `work_max` is undone and has no result, and ends the request; without `work_max` there is at least one result.

        Raises nothing that an operation can cause.  MemoryError and RecursionError come from the host's condition:
        other replicas may have continued, so this replica has to stop in order not to diverge.
        """
        self._last_seq = seq
        self._last_time_ns = time_ns
        self._due_is_stale = True
        store = self._store.application
        grants = self._access_control.of(client_name)
        results: list[bytes] = []
        work = 0
        together = True
        store.work_max = work_max or OPERATION_WORK_MAX
        while budget > 0 and len(results) < len(operations):
            context = self._context(client, client_name, grants)
            if together:
                done = self._apply_many(context, operations, len(results), budget)
                # Not after a failure: otherwise a client could have operations executed and undone many times.
                together = done is not None
                if done:
                    self._operations += len(done)
                    results += done
                    budget -= sum(map(len, done))
                    continue
            operation = operations[len(results)]
            store.begin()
            result, is_kept = self._apply_one(context, operation)
            is_too_much = work_max is not None and max(store.work, len(result)) > work_max
            if is_kept and not is_too_much:
                store.commit()
            else:
                store.rollback()
            if is_too_much:
                break
            counted = max(0, store.work - _free_work(operation))
            self._operations += 1
            results.append(result)
            work += counted
            budget -= max(len(result), counted)
        store.work_max = OPERATION_WORK_MAX
        return results, work

    @property
    def due_ns(self) -> int | None:
        """When time alone changes the state, on the agreed clock."""
        if self._due_is_stale:
            # Otherwise the answer would depend on queries, which replicas do not share.
            self._store.application.work = 0
            try:
                self._due_ns = self._service.due_ns(self._read_view)
            except _BUGS as bug:
                self.on_bug(bug)
                self._due_ns = None
            self._due_is_stale = False
        return self._due_ns

    def pass_time(self, *, seq: int, time_ns: int) -> None:
        """Begin a batch: readers see the new time, and the service does the work that is due, at no tenant's cost."""
        self._last_seq, self._last_time_ns = seq, time_ns
        if self.due_ns is None or self.due_ns > time_ns:
            return
        store = self._store.application
        context = self._context(b"", "", None)
        self._operations += 1
        self._due_is_stale = True
        store.begin()
        try:
            self._service.on_due(context)
        except (MemoryError, RecursionError):
            raise
        except _BUGS as bug:  # the same on every replica
            store.rollback()
            self.on_bug(bug)
            return
        store.commit()

    def _context(self, client: bytes, client_name: str, grants: Grants | None) -> Context:
        """The context of the next operation."""
        return Context(
            store=self._store.application,
            time_ns=self._last_time_ns,
            seq=self._last_seq,
            lost_revisions=self._lost_revisions,
            client=client,
            client_name=client_name,
            grants=grants,
            version=self.versions.service,
            revision=self._operations + 1,
        )

    def _apply_many(self, context: Context, operations: Sequence[bytes], start: int, budget: int) -> list[bytes] | None:
        """Let the service execute several operations together, no more than would fit separately.

        On failure returns None and changes nothing: the caller then has to execute the operations separately.
        """
        store = self._store.application
        store.begin()
        try:
            results = [_checked(value) for value in self._service.apply_many(context, operations, start)]
        except (MemoryError, RecursionError):
            raise
        except _BUGS:  # the same on every replica
            store.rollback()
            return None
        if not results and store.work <= _FREE_WORK:  # the usual answer for anything but a plain write
            store.rollback()
            return results
        end = start + len(results)
        is_expensive = store.work > _FREE_WORK * (1 + len(results)) and (
            store.work > _FREE_WORK + sum(map(_free_work, operations[start:end]))
        )
        if self._is_full() or store.excess or end > len(operations) or is_expensive:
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
            result = _checked(self._service.apply(context, operation))
        except OperationRefused as error:
            return encode_error(error.code, error.message), False
        except (MemoryError, RecursionError):
            raise
        except _BUGS as bug:  # the service's own bug, the same on every replica
            return self._failed(bug), False
        if self._is_full():
            return _NO_SPACE, False
        if excess := self._store.application.excess:
            prefix, unit, most, used = excess
            keys = shown(prefix[len(application_key(self._service.quota_prefix)) :])
            text = f"the quota of {keys} is {most} {unit}, and this would make it {used}"
            return encode_error("quota_exceeded", text), False
        return result, True

    def _is_full(self) -> bool:
        """Whether the current operation makes the store larger, and larger than the limit."""
        store = self._store.application
        return store.size > self.store_bytes_max and store.growth > 0

    def _failed(self, bug: BaseException) -> bytes:
        self.on_bug(bug)
        return _INTERNAL

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        """Return the encoded answer to a read of the state after the last executed operation.  Never raises."""
        context = self._read_context(client, client_name)
        try:
            return _checked(self._service.query(context, operation))
        except OperationRefused as error:
            return encode_error(error.code, error.message)
        except _BUGS as bug:  # a query changes nothing, so no replica has to stop
            return self._failed(bug)

    def poll(self, operation: bytes, *, client: bytes, client_name: str) -> Poll:
        """As `query`, for a client that is willing to wait: see `StateMachine.poll`."""
        context = self._read_context(client, client_name)
        try:
            answer, later = self._service.poll(context, operation)
            return Poll(_checked(answer), later)
        except OperationRefused as error:
            return Poll(encode_error(error.code, error.message))
        except _BUGS as bug:  # as above
            return Poll(self._failed(bug))

    def _read_context(self, client: bytes, client_name: str) -> ReadContext:
        self._store.application.work = 0
        return ReadContext(
            store=self._read_view,
            time_ns=self._last_time_ns,
            seq=self._last_seq,
            client=client,
            client_name=client_name,
            lost_revisions=self._lost_revisions,
            grants=self._access_control.of(client_name),
            version=self.versions.service,
        )

    @property
    def store_bytes(self) -> int:
        """Return the size of the service's data, as counted against `store_bytes_max`."""
        return self._store.application.size

    @property
    def store_bytes_max(self) -> int:
        """Return the store's size limit: the limit that an administrator set last, otherwise the initial limit."""
        return self._access_control.store_bytes_max or self.initial_store_bytes_max

    def change_rights(self, command: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Apply an admin command about access control; see `AccessControl.execute`.  Returns the encoded result."""
        try:
            answer, access_control = self._access_control.execute(
                command, name=client_name, is_administrator=is_administrator
            )
        except OperationRefused as error:
            return encode_error(error.code, error.message)
        except (MemoryError, RecursionError):
            raise
        except _BUGS as bug:  # a bug of bft, the same on every replica; access control is unchanged
            return self._failed(bug)
        if access_control is not self._access_control:
            self.records.put(SystemRecord.ACCESS_CONTROL, access_control.record)
            self._enforce(access_control)
        return encode_ok(answer)

    def set_initial_versions(self, versions: Versions) -> None:
        """Execute by `versions` until an adopted state brings other versions.  Raises UnknownVersion."""
        self.versions = versions
        self._require_known_versions()

    def upgrade(self, command: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Apply an admin command that names the next versions, as `Versions` writes them.  Returns the encoded result.

        The versions take effect after the batch, so that older code can still finish the batch.
        """
        if not self.may_change_rights(client_name, is_administrator=is_administrator):
            return encode_error("permission_denied", "an upgrade takes the right to change rights")
        try:
            wanted = Versions.parse(command.decode("ascii"))
        except ValueError:
            return encode_error("bad_version", 'an upgrade names two versions, such as "1.2"')
        if wanted != self.versions:
            if not wanted.is_next_after(self.versions):
                return encode_error("wrong_version", f"from {self.versions} there is no step to {wanted}")
            self._pending_versions = wanted
        return encode_ok(str(wanted).encode())

    def knows(self, command: bytes) -> bool:
        """Whether this code could continue after the upgrade; a malformed command changes nothing."""
        try:
            return self.known_versions.includes(Versions.parse(command.decode("ascii")))
        except ValueError:
            return True

    def finish_batch(self) -> None:
        """Put into force the versions of an upgrade in this batch.  Raises UnknownVersion."""
        if self._pending_versions is not None:
            self.versions, self._pending_versions = self._pending_versions, None
            self._require_known_versions()

    def _require_known_versions(self) -> None:
        if not self.known_versions.includes(self.versions):
            raise UnknownVersion(self.versions, self.known_versions)

    def may_change_rights(self, client_name: str, *, is_administrator: bool) -> bool:
        """See `AccessControl.may_change`."""
        return self._access_control.may_change(client_name, is_administrator=is_administrator)

    def _enforce(self, access_control: AccessControl) -> None:
        """Enforce the given access rights and quotas from now on."""
        self._access_control = access_control
        base = self._service.quota_prefix
        self._store.application.set_quotas({base + prefix: limits for prefix, limits in access_control.quotas.items()})

    @property
    def quotas(self) -> list[tuple[bytes, Usage, Limits]]:
        """Return prefix, usage and limits of each quota."""
        used = self._store.application.usage()
        base = self._service.quota_prefix
        return [(prefix, used[base + prefix], limits) for prefix, limits in self._access_control.quotas.items()]

    @property
    def nearly_full(self) -> list[tuple[str, str, int, int]]:
        """See `StateMachine.nearly_full`; the first hundred."""
        self._store.application.work = 0
        try:
            return list(islice(self._service.nearly_full(self._read_view), _NEARLY_FULL_MAX))
        except _BUGS as bug:  # an operator's query changes nothing, so no replica has to stop
            self.on_bug(bug)
            return []

    def may_read_all_state(self, client_name: str) -> bool:
        """Whether the name may see the whole state, as in a backup."""
        grants = self._access_control.of(client_name)
        return grants is None or grants.holds(ROOT)

    def provable(self, key: bytes, *, client_name: str) -> bool:
        """Whether a client may have proofs about `key`, which may be any bytes.

        A proof has hashes of other records, from which a short value can be guessed, and a proof of absence may have a
        whole record.  So the client needs the right to read every key.
        """
        grants = self._access_control.of(client_name)
        if grants is not None and not grants.may("read", b"", None):
            return False
        try:
            return self._service.provable(key)
        except _BUGS:  # as above
            return False

    # --- checkpoints ------------------------------------------------------------------------------------------------

    def checkpoint(self, seq: int) -> bytes:
        """Return the root of the state now; the state stays readable as checkpoint `seq` until released."""
        root = self.root()
        self._pinned[seq] = self._store.trie
        if self._unfinished is not None:  # a replica that executes needs no state transfer
            self._forget_fetched()
        return root

    def hash_cold(self, *, at_least: int) -> None:
        """Fold into the tree the changed keys that are unchanged since the last call, if `at_least` are."""
        self._store.hash_cold(at_least)

    def root(self) -> bytes:
        """Return the root of the state now.  The root depends on the content alone, not on earlier calls."""
        position = _Position(self._operations, self._last_seq, self._last_time_ns)
        self.records.put(SystemRecord.POSITION, _position_record(position, self.versions))
        if self.initial_store_bytes_max != STORE_BYTES_MAX:
            self.records.put(SystemRecord.INITIAL_STORE_LIMIT, self.initial_store_bytes_max.to_bytes(8))
        return self._store.checkpoint()

    def release_below(self, seq: int, *, keep: frozenset[int] = frozenset()) -> None:
        """Forget the checkpoints before `seq`, except the checkpoints in `keep`."""
        self._pinned = {held: trie for held, trie in self._pinned.items() if held >= seq or held in keep}

    def root_at(self, seq: int) -> bytes | None:
        trie = self._pinned.get(seq)
        return None if trie is None else trie.root

    def trie_at(self, seq: int) -> MerkleTrie | None:
        """Return the held checkpoint `seq`, to prove keys against the checkpoint's root (`store.application_key`)."""
        return self._pinned.get(seq)

    def read_nodes(self, seq: int, paths: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Return (path, encoding) of nodes of checkpoint `seq`, in the order asked, up to about `bytes_max` in all.

        At least one node if any of `paths` exists; paths without a node are left out; None if the checkpoint is not
        held.  A peer chooses `paths`, so a path may be any bytes.  The caller limits the number of paths.
        """
        trie = self._pinned.get(seq)
        if trie is None:
            return None
        nodes: list[tuple[bytes, bytes]] = []
        size = 0
        for path in paths:
            encoding = trie.read_node(path)
            if encoding is None:
                continue
            size += len(path) + len(encoding)
            if nodes and size > bytes_max:
                break
            nodes.append((path, encoding))
        return nodes

    def snapshot_items(self, seq: int) -> Iterator[tuple[bytes, bytes]]:
        """Return the content of checkpoint `seq` for `restore`; KeyError if the checkpoint is not held.

        The iterator stays valid whatever is executed or released meanwhile.
        """
        return self._pinned[seq].items()

    def restore(self, seq: int, items: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Adopt the content of a snapshot as checkpoint `seq`, and return the root for the caller to compare.

        Raises ValueError, and changes nothing, if `items` are not of a snapshot.
        """
        self._adopt(seq, MerkleTrie().update(dict(items)))
        return self._store.trie.root

    def scrub(self) -> Scrub:
        """Begin to look for values that were corrupted in memory since the last checkpoint was taken."""
        return self._store.scrub()

    # --- fetching another state ---------------------------------------------------------------------------------------

    def keep_fetched(self, fetched: FetchedNodeStore) -> int:
        """Store the nodes that syncs receive in `fetched`; return how many valid nodes an earlier process left there.

        The next sync uses the valid nodes.  To be called once the state is recovered, before any sync.
        """
        self._fetched = fetched
        sync: StateSync | None = None
        nodes = 0
        for path, content in fetched.held():
            if path is None:
                sync = StateSync(content, self._store.trie) if sync is None else sync.towards(content)
            elif sync is not None:
                nodes += sync.accept(path, content)
        self._unfinished = sync
        return nodes

    def begin_sync(self, seq: int, root: bytes) -> None:
        """Start to fetch checkpoint `seq` with the certified `root`; the local state is unchanged meanwhile.

        During a sync the call changes the target and keeps the nodes that were received.
        """
        earlier, self._unfinished = self._unfinished, None
        if self._sync is not None:
            earlier = self._sync[1]
        sync = StateSync(root, self._store.trie) if earlier is None else earlier.towards(root)
        self._sync = seq, sync
        if self._fetched is not None and self._suspect is None and not sync.complete:
            self._fetched.target(root)

    def begin_repair(self, seq: int, root: bytes) -> bytes:
        """As `begin_sync`, for a damaged local state; return the root of the state's actual content.

        Hashes all values again, so that no damaged value is reused because of a stale hash: O(state).  Forgets the
        checkpoints from `seq` on, because they may be damaged too.
        """
        self._forget_fetched()
        held = self._pinned.get(seq, self._store.trie)
        self._suspect = MerkleTrie().update(dict(held.items()))
        self._pinned = {at: trie for at, trie in self._pinned.items() if at < seq}
        self._sync = seq, StateSync(root, self._suspect)
        return self._suspect.root

    def differences(self, limit: int) -> list[tuple[bytes, bytes | None, bytes | None]]:
        """After a repair, return the first keys whose value was wrong, with SHA-256 of the wrong and the right value.

        A second call returns nothing.
        """
        suspect, self._suspect = self._suspect, None
        if suspect is None:
            return []
        changes = islice(self._store.trie.changes_since(suspect), limit)
        return [(key, _digest(suspect.get(key)), _digest(value)) for key, value in changes]

    def missing_nodes(self, limit: int) -> list[bytes]:
        """Return at most `limit` paths to ask peers for, each path only once unless requeued."""
        return [] if self._sync is None else self._sync[1].missing(limit)

    def accept_node(self, path: bytes, encoding: bytes) -> bool:
        """Take a node from a peer; False, and nothing changed, if the node's hash does not match the root."""
        accepted = self._sync is not None and self._sync[1].accept(path, encoding)
        if accepted and self._fetched is not None and self._suspect is None:  # a repair begins anew after a restart
            self._fetched.node(path, encoding)
        return accepted

    def requeue_nodes(self, paths: Iterable[bytes]) -> None:
        if self._sync is not None:
            self._sync[1].requeue(paths)

    def sync_complete(self) -> bool:
        return self._sync is not None and self._sync[1].complete

    def sync_progress(self) -> tuple[int, int]:
        """Return how many nodes were received and how many are known to be missing; (0, 0) without a sync."""
        return (0, 0) if self._sync is None else self._sync[1].progress

    def finish_sync(self) -> None:
        """Adopt the fetched state, pinned as a checkpoint; RuntimeError unless `sync_complete`."""
        if self._sync is None:
            raise RuntimeError("no state is being fetched")
        seq, sync = self._sync
        self._adopt(seq, sync.result())
        self._sync = None
        self._forget_fetched()

    def _forget_fetched(self) -> None:
        self._unfinished = None
        if self._fetched is not None:
            self._fetched.forget()

    def _adopt(self, seq: int, trie: MerkleTrie) -> None:
        record = trie.get(SystemRecord.POSITION.trie_key())
        position, versions = _read_position(record)
        limit = trie.get(SystemRecord.INITIAL_STORE_LIMIT.trie_key())
        restored = trie.get(SystemRecord.LOST_REVISIONS.trie_key())
        access_control = trie.get(SystemRecord.ACCESS_CONTROL.trie_key())
        self._store.load(trie)
        self._enforce(AccessControl(access_control or b""))
        if limit is not None:
            self.initial_store_bytes_max = int.from_bytes(limit)
        elif record:  # a state without a position does not have the limit yet, so the configured limit stays
            self.initial_store_bytes_max = STORE_BYTES_MAX
        self._lost_revisions = range(*_RESTORED.unpack(restored)) if restored else range(0)
        self._operations, self._last_seq, self._last_time_ns = position
        self.versions, self._pending_versions = versions, None
        self._due_is_stale = True
        self._pinned[seq] = trie
        self._require_known_versions()


def _free_work(operation: bytes) -> int:
    """Return the work of an operation that does not count against the request: enough for a plain write."""
    return _FREE_WORK + (len(operation) >> 1)


def _digest(value: bytes | None) -> bytes | None:
    return None if value is None else sha256(value).digest()


def _checked(value: bytes) -> bytes:
    if type(value) is not bytes:
        raise TypeError("a service returns bytes")
    if len(value) > RESULT_BYTES_MAX:
        raise OperationRefused("result_too_large", f"a result is at most {RESULT_BYTES_MAX} bytes")
    return encode_ok(value)
