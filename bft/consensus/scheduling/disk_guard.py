"""Decides which requests to admit while disk space is low: those that free space, and a small allowance of others.

1. Each replica assesses its own disk (see `room_of`) and reports the result in STATUS.  The cluster is considered to
   have as much space as a quorum has.  A replica with a large disk therefore does not fill the others' disks, and f
   faulty replicas cannot cause any request to be refused.
2. While the cluster's space is low, a replica tries each client request on a scratch copy of the state and judges it by
   its `DiskCost`.  The size of a request says little, because 120 bytes may copy a megabyte.
3. Execution reports the actual disk costs, so all replicas keep roughly the same accounts.  If a tenant's requests add
   much more than their dry runs did, this is taken to be deliberate, and the tenant is refused until there is space
   again.
4. The WAL and replaced blocks occupy space until the next checkpoint.  The primary therefore pauses the queues after
   each MiB and orders empty batches up to the checkpoint.  It starts doing this as soon as space is tight.

The guard only decides what enters the pool.  A primary accepts every relay, so differences between disks never cause a
view change.
"""

from collections import Counter
from typing import Final, NamedTuple

from bft.protocol.cost import Tenant
from bft.protocol.messages import DiskRoom, ReplicaId

# --- the disk
RESERVE_BYTES: Final = 16 << 20  # a file reserves this much space for use when the disk is full
WAL_BYTES: Final = 8 << 20  # two more segments; the WAL cannot use gaps in the state's files
_MARGIN_BYTES: Final = 12 << 20  # for the batches in flight, the allowances, and the WAL up to the next checkpoints
_MARGIN_SHARE: Final = 16  # plus this fraction of the state, because a delete writes before it frees anything
_TIGHT_BYTES: Final = 24 << 20  # above that margin, checkpoints free the WAL before any request is refused
_KEPT_GAPS_BYTES: Final = 512 << 20  # the batches between checkpoints leave this much in gaps, and soon reuse it
_DEFRAGMENTED_BYTES_MIN: Final = 1 << 20

# --- requests, while space is low
_SMALL_WRITE_BYTES: Final = 8 << 10
_TENANT_BYTES: Final = 256 << 10  # how much a tenant may add in small writes until the disks have space again
_ALL_TENANTS_BYTES: Final = 2 << 20
_TINY_WRITE_BYTES: Final = 128  # such as a compaction's; these may exceed the two allowances by a quarter
_FREE_RESULT_BYTES: Final = 1024  # this much of each session's cached results is not counted
_UNDERESTIMATED_BYTES: Final = (
    256 << 10
)  # how much a tenant may add beyond its dry runs, since the state keeps changing
_WRITTEN_BYTES: Final = {DiskRoom.LOW: 8 << 20, DiskRoom.NONE: 1 << 20}  # the most that one request may write
# A checkpoint is worth empty batches if it frees this much, and a batch is closed once it writes this much.
TRANSIENT_BYTES: Final = 1 << 20


class DiskUse(NamedTuple):
    """The space used and available on a replica's disk, in bytes."""

    free: int  # in the file system, excluding the reserve; negative once the replica has used part of the reserve
    gaps: int  # the unused space inside the state's files
    used: int  # the used space inside the state's files
    unsaved: int  # the space that batches already executed will still need in those files
    slivers: int = 0  # the part of the gaps that the next blocks may be unable to use
    free_files: int | None = None  # the number of free inodes, or None if the file system does not count them


def room_of(use: DiskUse) -> DiskRoom:
    """Classify how much space is left on a disk."""
    left = use.free + use.gaps - use.slivers - use.unsaved
    if left < -RESERVE_BYTES // 2:
        return DiskRoom.NONE
    spare = left - _MARGIN_BYTES - use.used // _MARGIN_SHARE
    if spare < 0 or use.free + RESERVE_BYTES < WAL_BYTES // 2:
        return DiskRoom.LOW
    return DiskRoom.TIGHT if spare < _TIGHT_BYTES or use.free < WAL_BYTES else DiskRoom.AMPLE


def lacking_for_copy(use: DiskUse) -> int:
    """Return how many more bytes are needed for a copy of the state without gaps, if it may use the reserve."""
    return use.used + WAL_BYTES - use.free - RESERVE_BYTES


def should_defragment(use: DiskUse, *, is_asked: bool) -> bool:
    """Return whether the gaps that a copy of the state would reclaim are worth the effort.

    Gaps are counted as free space.  Unless it is asked to, a replica therefore makes a copy only if the WAL needs the
    space or the gaps have outgrown the state.  Without the second rule, a client that stores ever longer values could
    fill the disk with gaps that are too short to reuse.  An administrator who asks repeatedly does not get another copy
    until the gaps have grown large again.
    """
    least = _DEFRAGMENTED_BYTES_MIN if is_asked else WAL_BYTES // 2
    is_needed = use.free < WAL_BYTES or use.gaps > max(use.used, _KEPT_GAPS_BYTES)
    is_wanted = is_asked or (is_needed and lacking_for_copy(use) <= 0)
    return is_wanted and use.gaps > max(least, use.used // _MARGIN_SHARE)


class DiskCost(NamedTuple):
    """The number of bytes that a request writes to each replica's disk, which is the same at every replica."""

    tenant: Tenant | None = None  # None for a registration, a no-op, or an administrator's admin command
    written: int = 0  # the total, including the request, the results, and the nodes that are rewritten
    grown: int = 0  # how much the contents of the state grow, including history and events
    credit: int = 0  # granted for removed keys, because a service may keep a note of each for a while
    results_before: int = 0  # the size of the session's cached results
    results_after: int = 0

    def added(self, *, has_credit: bool = True) -> int:
        """Return the number of bytes that remain on disk after the next checkpoints.

        The result is negative only if the client has released cached results.
        """
        results = max(self.results_after, _FREE_RESULT_BYTES) - max(self.results_before, _FREE_RESULT_BYTES)
        credit = self.credit if has_credit else 0
        return max(self.grown - credit + results, min(results, 0))


class DiskGuard:
    """Tracks the space on all replicas' disks, and what each tenant has added since space became low.

    All times are monotonic.
    """

    def __init__(self, *, quorum: int, silence_max_ns: int) -> None:
        self._quorum: Final = quorum
        self._silence_max_ns: Final = silence_max_ns
        self._reports: Final[dict[ReplicaId, tuple[DiskRoom, int]]] = {}  # each peer's latest report, and its time
        self.own = DiskRoom.AMPLE
        self.least = DiskRoom.AMPLE  # the least space that any replica claims to have
        self.room = DiskRoom.AMPLE  # the space of the cluster as a whole
        self.added: Final[Counter[Tenant]] = Counter()
        self._added_by_all = 0
        self._underestimated: Final[Counter[Tenant]] = Counter()

    # --- the disks

    @property
    def is_low(self) -> bool:
        """Whether space is so low that each request is checked before it is admitted."""
        return self.room >= DiskRoom.LOW

    @property
    def is_tight(self) -> bool:
        """Whether the primary takes a checkpoint whenever that frees `TRANSIENT_BYTES`.  Implied by `is_low`."""
        return self.room >= DiskRoom.TIGHT

    def on_measured(self, use: DiskUse, now_ns: int) -> None:
        """Update the guard with a measurement of this replica's own disk."""
        self.own = room_of(use)
        self._weigh(now_ns)

    def on_report(self, peer: ReplicaId, room: DiskRoom, now_ns: int) -> None:
        """Update the guard with the disk space that a peer has reported in its STATUS."""
        self._reports[peer] = room, now_ns
        self._weigh(now_ns)

    def _weigh(self, now_ns: int) -> None:
        """Recompute the cluster's space from the replicas that were heard recently.

        Silent peers are left out, because with one of four replicas down the cluster cannot afford to lose another.
        """
        heard = [room for room, at_ns in self._reports.values() if now_ns - at_ns <= self._silence_max_ns]
        rooms = sorted([self.own, *heard])
        self.room = rooms[: self._quorum][-1]
        self.least = rooms[-1]
        if not self.is_low:
            self.added.clear()
            self._underestimated.clear()
            self._added_by_all = 0

    # --- requests, while space is low

    def admits(self, estimate: DiskCost) -> bool:
        """Return whether a request with this disk cost may be ordered now."""
        if estimate.tenant is None:
            return True
        if (
            estimate.written > _WRITTEN_BYTES[self.room]
            or self._underestimated[estimate.tenant] > _UNDERESTIMATED_BYTES
        ):
            return False
        added = self._added_by(estimate)
        return added <= min(_SMALL_WRITE_BYTES, self._left(estimate.tenant, added))

    def on_executed(self, disk_cost: DiskCost, estimate: DiskCost | None) -> None:
        """Charge an executed request to its tenant.

        `estimate` is the result of the dry run, if this replica admitted the request based on one.  A request is never
        charged more than the remaining allowance.  Otherwise writes that were in flight when space became low would
        prevent their tenant from running a compaction.
        """
        tenant = disk_cost.tenant
        if tenant is None:
            return
        added = self._added_by(disk_cost)
        counted = max(-self.added[tenant], min(added, self._left(tenant, added)))
        self.added[tenant] += counted
        self._added_by_all += counted
        if estimate is not None:
            self._underestimated[tenant] = max(
                0, self._underestimated[tenant] + disk_cost.added() - max(0, estimate.added())
            )

    def _added_by(self, disk_cost: DiskCost) -> int:
        """Return the bytes to charge for a request.

        When no space is left, deletes get no credit, so many have to wait until the history of earlier ones is gone.
        """
        return disk_cost.added(has_credit=self.room is DiskRoom.LOW)

    def _left(self, tenant: Tenant, added: int) -> int:
        """Return the remaining allowance for a write of this size: the tenant's or the shared one, if that is less."""
        quarters = 5 if added <= _TINY_WRITE_BYTES else 4
        own = _TENANT_BYTES * quarters // 4
        shared = _ALL_TENANTS_BYTES * quarters // 4
        return max(0, min(own - self.added[tenant], shared - self._added_by_all))
