"""A state's position in the total order, and the position from which a restored cluster continues."""

import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from bft.governance.versions import FIRST, Versions
from bft.journal.entries import JournalEnd
from bft.journal.tree import edge_in
from bft.protocol.rules.limits import RESTORED_FROM_NS, RESTORED_OFFSET_MAX, RESTORED_OFFSETS_APART, RESTORED_STEP_NS
from bft.state.keyspace import KeySpace
from bft.state.snapshot import Snapshot
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import system_key
from bft.state.working_tree import WorkingTree

_POSITION: Final = struct.Struct(">QQQLL")  # the offset, the sequence number, the time, and the versions in force
_LOST_OFFSETS: Final = struct.Struct(">QQ")


@dataclass(slots=True)
class Position:
    """The position of the last operation in the total order."""

    offset: int = 0  # counts the executed operations, and each further event of an operation
    seq: int = 0
    time_ns: int = 0  # on the agreed clock
    lost_offsets: range = range(0)  # see `ReadContext.lost_offsets`
    now_ns: int = 0  # see `ReadContext.now`; the executor keeps it in records of its own

    @property
    def next_offset(self) -> int:
        """The offset of the next operation or event.  All earlier ones have lower offsets."""
        return self.offset + 1

    def record(self, versions: Versions) -> bytes:
        """Encode the position as the system record `POSITION`."""
        return _POSITION.pack(self.offset, self.seq, self.time_ns, *versions)

    def move_to(self, other: Position) -> None:
        self.offset = other.offset
        self.seq = other.seq
        self.time_ns = other.time_ns
        self.now_ns = other.now_ns
        self.lost_offsets = other.lost_offsets


def position_in(snapshot: Snapshot) -> tuple[Position, Versions]:
    """Return a state's position and versions, or the initial ones if it has none stored.  Raises ValueError."""
    return read_position(lambda kind: snapshot.get(kind.tree_key()))


def read_position(read: Callable[[SystemRecord], bytes | None]) -> tuple[Position, Versions]:
    """Do as `position_in`, for the state whose system records `read` returns."""
    restored = read(SystemRecord.LOST_OFFSETS)
    lost_offsets = range(*_LOST_OFFSETS.unpack(restored)) if restored else range(0)
    record = read(SystemRecord.POSITION)
    if not record:
        return Position(lost_offsets=lost_offsets), FIRST
    if len(record) != _POSITION.size:
        raise ValueError("the state's position record is malformed")
    offset, seq, time_ns, bft, service = _POSITION.unpack(record)
    return Position(offset, seq, time_ns, lost_offsets), Versions(bft, service)


def restored_state(
    backup: Snapshot, *, now_ns: int, amend: Callable[[SystemRecords], None] = lambda _: None
) -> Snapshot:
    """Return the initial state of a cluster that is restored from a backup, stored in the backup's blocks.

    The state contains the service's keys and events, the backup's versions of execution, and the system records that
    survive a restore (see `SystemRecord`).  `amend` may write additional system records.

    Clients may remember offsets that the old cluster issued after the backup.  To avoid reusing any of them, the new
    cluster starts counting from the current time, in steps of 20 microseconds since 2020.  The key-value store's
    revisions jump by the same amount.  Neither the old cluster nor an earlier restored one can have reached that
    offset, provided that the wall clock is correct at each restore and that no cluster averages 50,000 offsets per
    second over its lifetime.

    Raises ValueError for an unknown system record, and OverflowError if the offsets would start too close to 10^14.
    """
    position, versions = position_in(backup)
    by_clock = (now_ns - RESTORED_FROM_NS) // RESTORED_STEP_NS
    if by_clock > RESTORED_OFFSET_MAX:
        raise OverflowError(
            "this machine's clock shows 2077 or later, which is too late to derive new offsets from: set the clock"
        )
    last = max(by_clock, position.offset + RESTORED_OFFSETS_APART)
    if last > RESTORED_OFFSET_MAX:
        raise OverflowError("the backup's offsets are too close to 10^14: copy the keys into a new cluster instead")
    system_keys = [leaf.keys[at] for leaf, places in backup.runs(system_key(b""), None) for at in places]
    tree = WorkingTree(backup.blocks, backup)
    for key in system_keys:
        if not SystemRecord.of(key).survives_restore:
            tree.delete(key)
    tree.put(SystemRecord.POSITION.tree_key(), Position(last, 0, position.time_ns).record(versions))
    tree.put(SystemRecord.LOST_OFFSETS.tree_key(), _LOST_OFFSETS.pack(position.next_offset, last + 1))
    journal = edge_in(backup)
    tree.put(SystemRecord.JOURNAL_FOLLOWS.tree_key(), JournalEnd(journal.size, journal.root).encode())
    keys = KeySpace(system_key(b""), tree, work_max=sys.maxsize)
    amend(SystemRecords(keys))
    keys.commit()
    return tree.snapshot()
