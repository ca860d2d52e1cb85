"""Which requests a replica admits while disk space is low: those that free space, and a small allowance of others.

1. Each replica judges its own disk (`room_of`), and tells the peers with STATUS.  The cluster has as much space as a
   quorum has.  So a replica with a large disk does not fill the others' disks, and f liars refuse nobody.
2. While the cluster's space is low, a replica tries a client's request on a scratch copy of the state, and judges the
   request by its `DiskCost`.  The request's size says little: 120 bytes may copy a megabyte.
3. Execution reports the true disk costs, so all replicas keep about the same accounts.  A tenant whose requests add
   much more than their dry runs did has planned that, and is refused until the disks have space again.
4. The WAL and replaced blocks take space until the next checkpoint.  So the primary lets the queues wait after each
   MiB, and orders empty batches up to the checkpoint.  It does so already when the space is only tight.

The guard decides only what enters the pool.  A primary takes every relay, so no difference between disks ends a view.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from bft.protocol.messages import DiskRoom, ReplicaId
from bft.scheduling.cost import Tenant

# --- the disk
RESERVE_BYTES: Final = 16 << 20  # a file holds so much space for a replica whose disk is full
WAL_BYTES: Final = 8 << 20  # two further segments; gaps are of no use to the WAL
_MARGIN_BYTES: Final = 12 << 20  # for the batches in flight, the allowances, and the WAL up to the next checkpoints
_MARGIN_SHARE: Final = 16  # and this part of the state: a delete writes before it frees anything
_TIGHT_BYTES: Final = 24 << 20  # above that margin, checkpoints free the WAL before any request is refused
_KEPT_GAPS_BYTES: Final = 512 << 20  # the batches between checkpoints leave so much, and soon use it again
_DEFRAGMENTED_BYTES_MIN: Final = 1 << 20

# --- requests, while space is low
_SMALL_WRITE_BYTES: Final = 8 << 10
_TENANT_BYTES: Final = 256 << 10  # that a tenant may add in small writes, until the disks have space again
_ALL_TENANTS_BYTES: Final = 2 << 20
_TINY_WRITE_BYTES: Final = 128  # such as a compaction's; these may exceed the two allowances by a quarter
_FREE_RESULT_BYTES: Final = 1024  # of each session's cached results count for nothing
_UNFORESEEN_BYTES: Final = 256 << 10  # that a tenant may add beyond its dry runs, because the state changes meanwhile
_WRITTEN_BYTES: Final = {DiskRoom.LOW: 8 << 20, DiskRoom.NONE: 1 << 20}  # by one request, at most
# A checkpoint is worth empty batches if it frees so much, and a batch takes no further request once it writes so much.
TRANSIENT_BYTES: Final = 1 << 20


class DiskUse(NamedTuple):
    """The bytes on a replica's disk."""

    free: int  # in the file system; without the reserve, so negative once the replica has used a part of that
    gaps: int  # in the state's files
    used: int  # likewise
    unsaved: int  # that the executed batches will still take there
    slivers: int = 0  # of the gaps, the bytes that the next blocks may be unable to use
    free_files: int | None = None  # inodes; None if the file system does not count them


def room_of(use: DiskUse) -> DiskRoom:
    """How much space a disk has left."""
    left = use.free + use.gaps - use.slivers - use.unsaved
    if left < -RESERVE_BYTES // 2:
        return DiskRoom.NONE
    spare = left - _MARGIN_BYTES - use.used // _MARGIN_SHARE
    if spare < 0 or use.free + RESERVE_BYTES < WAL_BYTES // 2:
        return DiskRoom.LOW
    return DiskRoom.TIGHT if spare < _TIGHT_BYTES or use.free < WAL_BYTES else DiskRoom.AMPLE


def lacking_for_copy(use: DiskUse) -> int:
    """The bytes that the disk lacks for a copy of the state without gaps, if the copy may use the reserve."""
    return use.used + WAL_BYTES - use.free - RESERVE_BYTES


def should_defragment(use: DiskUse, *, is_asked: bool) -> bool:
    """Whether a copy of the state is worth the gaps that it gives back.

    Gaps count as free, so a replica that nobody has asked copies only for the sake of the WAL, or if the gaps have
    outgrown the state: a client that stores ever longer values could otherwise fill the disk with gaps that are too
    short.  An administrator that asks again and again gets no further copy until the gaps are as large again.
    """
    least = _DEFRAGMENTED_BYTES_MIN if is_asked else WAL_BYTES // 2
    is_needed = use.free < WAL_BYTES or use.gaps > max(use.used, _KEPT_GAPS_BYTES)
    is_wanted = is_asked or (is_needed and lacking_for_copy(use) <= 0)
    return is_wanted and use.gaps > max(least, use.used // _MARGIN_SHARE)


class DiskCost(NamedTuple):
    """The bytes that a request puts on each replica's disk; the same at every replica."""

    tenant: Tenant | None = None  # None: a registration, a no-op, or an administrator's admin command
    written: int = 0  # in all, with the request, the results, and the nodes that are written again
    grown: int = 0  # by how much the state's records are larger afterwards, history and events included
    credit: int = 0  # for removed keys, because a service may keep a note of each for a while
    results_before: int = 0  # that the session has cached
    results_after: int = 0

    def added(self, *, has_credit: bool = True) -> int:
        """The bytes that stay after the next checkpoints; negative only for results that the client gave up."""
        results = max(self.results_after, _FREE_RESULT_BYTES) - max(self.results_before, _FREE_RESULT_BYTES)
        return max(self.grown - self.credit * has_credit + results, min(results, 0))


class DiskGuard:
    """The space of all replicas' disks, and what each tenant has added since the space is low; times monotonic."""

    def __init__(self, *, quorum: int, silence_max_ns: int) -> None:
        self._quorum: Final = quorum
        self._silence_max_ns: Final = silence_max_ns
        self._reports: Final[dict[ReplicaId, tuple[DiskRoom, int]]] = {}  # of the peers, and when
        self.own = DiskRoom.AMPLE
        self.least = DiskRoom.AMPLE  # that any replica claims
        self.room = DiskRoom.AMPLE  # of the cluster
        self.added: Final[Counter[Tenant]] = Counter()
        self._added_by_all = 0
        self._unforeseen: Final[Counter[Tenant]] = Counter()

    # --- the disks

    @property
    def is_low(self) -> bool:
        """Whether requests are judged."""
        return self.room >= DiskRoom.LOW

    @property
    def is_tight(self) -> bool:
        """Whether the primary takes a checkpoint whenever that frees `TRANSIENT_BYTES`; true too if `is_low`."""
        return self.room >= DiskRoom.TIGHT

    def on_measured(self, use: DiskUse, now_ns: int) -> None:
        """The replica has measured its own disk."""
        self.own = room_of(use)
        self._weigh(now_ns)

    def on_report(self, peer: ReplicaId, room: DiskRoom, now_ns: int) -> None:
        """A peer's STATUS."""
        self._reports[peer] = room, now_ns
        self._weigh(now_ns)

    def _weigh(self, now_ns: int) -> None:
        """A silent peer is no help: with one replica of four down, the cluster cannot afford to lose another."""
        heard = [room for room, at_ns in self._reports.values() if now_ns - at_ns <= self._silence_max_ns]
        rooms = sorted([self.own, *heard])
        self.room = rooms[: self._quorum][-1]
        self.least = rooms[-1]
        if not self.is_low:
            self.added.clear()
            self._unforeseen.clear()
            self._added_by_all = 0

    # --- requests, while space is low

    def admits(self, foreseen: DiskCost) -> bool:
        """Whether a request with this disk cost may be ordered now."""
        if foreseen.tenant is None:
            return True
        if foreseen.written > _WRITTEN_BYTES[self.room] or self._unforeseen[foreseen.tenant] > _UNFORESEEN_BYTES:
            return False
        added = self._added_by(foreseen)
        return added <= min(_SMALL_WRITE_BYTES, self._left(foreseen.tenant, added))

    def on_executed(self, disk_cost: DiskCost, foreseen: DiskCost | None) -> None:
        """Account for a request; `foreseen` is its dry run, if this replica has admitted the request by one.

        A request takes no more than is left.  Otherwise writes that were under way when the space became low would
        keep their tenant from a compaction.
        """
        tenant = disk_cost.tenant
        if tenant is None:
            return
        added = self._added_by(disk_cost)
        counted = max(-self.added[tenant], min(added, self._left(tenant, added)))
        self.added[tenant] += counted
        self._added_by_all += counted
        if foreseen is not None:
            self._unforeseen[tenant] = max(0, self._unforeseen[tenant] + disk_cost.added() - max(0, foreseen.added()))

    def _added_by(self, disk_cost: DiskCost) -> int:
        """Without any space, many deletes have to wait until the history of the earlier deletes is gone."""
        return disk_cost.added(has_credit=self.room is DiskRoom.LOW)

    def _left(self, tenant: Tenant, added: int) -> int:
        """The rest of the tenant's allowance, or of the allowance of all tenants, for a write of this size."""
        quarters = 5 if added <= _TINY_WRITE_BYTES else 4
        own = _TENANT_BYTES * quarters // 4
        shared = _ALL_TENANTS_BYTES * quarters // 4
        return max(0, min(own - self.added[tenant], shared - self._added_by_all))
