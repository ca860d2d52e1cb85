"""Appends to the history once in each batch, and removes old events.  `bft.kv.history` describes the log.

Events are charged to the *account* of the tenant that caused them.  They are removed at the end of a batch, oldest
first, if any of the following applies:

- They precede a compaction and are a few seconds old, so that running watches have had time to read them.  A tenant's
  compaction that does not cover all keys removes only that tenant's events.
- The log is too large, and their account holds more than half of an equal share.  A tenant that writes little therefore
  keeps its history, however much the others write.
- They are older than the operator's time limit, if there is one.

If only some tenants lose events, the floor rises only for the keys of those events, and for the keys between them to
which the writer has the same access.  Removing an event also removes the data that only it needs: the long value that
it replaced, and its tombstone.
"""

from collections import Counter
from hashlib import sha256
from itertools import pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec import Struct

from bft.kv.history import (
    Change,
    Floor,
    HistorySegment,
    Part,
    compaction_by,
    piece_key,
    read_floor,
    read_record,
    read_segment,
)
from bft.kv.records import (
    ACCOUNTS,
    COMPACTION_OF_TENANT,
    FLOORS,
    LOG,
    NUMBER,
    SEGMENTS,
    TOMBSTONES,
    StoreHead,
    is_tombstone,
    position_of,
    size_of,
    value_key,
    within,
)
from bft.kv.types import first_position
from bft.protocol.contract.state_machine import Context
from bft.protocol.contract.stores import ReadStore
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.rules.limits import (
    COMPACTED_GRACE_NS,
    HISTORY_ACCOUNTS_MAX,
    HISTORY_EXCESS_WORK,
    HISTORY_FLOORS_MAX,
    HISTORY_KEY_BYTES,
    HISTORY_OVERSHOOT_BYTES_MAX,
    HISTORY_PART_BYTES,
    HISTORY_REMOVAL_WORK,
    HISTORY_SEGMENT_BYTES,
    HISTORY_SEGMENTS_MIN,
    HISTORY_SLACK_NS,
    INDEX_PIECE_KEYS,
    INDEXED_BYTES,
    PART_EVENTS_MAX,
    SHORT_VALUE_BYTES_MAX,
)
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto.names import tenant_of

_SHARED: Final = ""  # the account that further tenants share once there are `HISTORY_ACCOUNTS_MAX` accounts


_Record = tuple[int, int, list[Part]]  # position, time and parts
_first: Final = itemgetter(0)


class Retention(NamedTuple):
    """The limits on the total size of all tenants' history, and on its age."""

    bytes_max: int
    time_ns: int | None


class _Account(Struct, array_like=True, gc=False):
    """The size and age of a tenant's events in the segments."""

    held: int  # bytes
    oldest: int  # no event precedes this position
    oldest_ns: int  # no event is older than this time


_read_accounts: Final = typed_reader(list[tuple[str, _Account]])


def part_of(name: str, events: list[Change]) -> tuple[Part, int]:
    """Create a part from the events that `name` caused, and return it with the bytes it adds to the log and index."""
    logged = HISTORY_PART_BYTES
    beside = 0
    for key, stored, previous in events:
        logged += len(key) + min(len(key), INDEXED_BYTES) + len(stored)
        if previous is not None:
            logged += len(previous)
            size = size_of(previous)
            if size > SHORT_VALUE_BYTES_MAX:
                beside += size + HISTORY_KEY_BYTES
            if is_tombstone(stored):
                beside += len(key) + HISTORY_KEY_BYTES
    return Part(name, logged + beside, events), logged


def require_room(store: ReadStore, head: StoreHead, retention: Retention, name: str) -> None:
    """Raise ApplicationError if the log grows faster than it is trimmed and the client's tenant exceeds its share."""
    if head.held > retention.bytes_max + HISTORY_OVERSHOOT_BYTES_MAX:
        accounts = _accounts_in(store)
        tenant = tenant_of(name)
        account = accounts.get(tenant if len(accounts) < HISTORY_ACCOUNTS_MAX else _account_among(accounts, name))
        if account is not None and account.held > _share(retention, accounts):
            raise RefusalKind.HISTORY_FULL.error(tenant=tenant)


class HistoryWriter:
    """Updates the history log at the end of one batch.  It modifies `head` in place."""

    def __init__(self, ctx: Context, head: StoreHead, retention: Retention) -> None:
        self._ctx: Final = ctx
        self._store: Final = ctx.store
        self._head: Final = head
        self._retention: Final = retention
        self._compactions: Final[dict[str, int]] = {}  # a cache of each account's last compaction

    # --- appending ----------------------------------------------------------------------------------------------------

    def append(self, parts: list[Part]) -> None:
        """Append the batch's events to the log."""
        first = events = 0
        for after, part in enumerate(parts, start=1):
            events += len(part.events)
            if events >= PART_EVENTS_MAX or after == len(parts):
                self._append_record(parts[first:after])
                first = after
                events = 0

    def _append_record(self, parts: list[Part]) -> None:
        head = self._head
        now_ns = self._ctx.time_ns
        self._store.put(LOG + NUMBER.pack(parts[-1].position), pack((now_ns, parts)))
        if not head.tail:
            head.tail = position_of(parts[0].events[0][1])
            head.tail_ns = now_ns
            head.due_ns = 0
        head.tail_bytes += sum([part.size for part in parts])
        if head.tail_bytes >= min(HISTORY_SEGMENT_BYTES, self._retention.bytes_max // HISTORY_SEGMENTS_MIN):
            self._seal()

    def _seal(self) -> None:
        """Convert the log's tail into a segment."""
        head = self._head
        accounts = _accounts_in(self._store)
        records = self._records(head.tail, None)
        for tenant in map(tenant_of, _names_in(records)):
            if tenant not in accounts:
                owner = tenant if len(accounts) < HISTORY_ACCOUNTS_MAX else _SHARED
                accounts.setdefault(owner, _Account(0, head.tail, head.tail_ns))
        for owner, held in self._index(records[-1][0], records, accounts).items():
            accounts[owner].held += held
        head.tail = head.tail_ns = head.tail_bytes = head.due_ns = 0
        self._save(accounts)

    def _index(
        self, segment: int, records: list[_Record], owners: dict[str, _Account] | dict[str, int]
    ) -> Counter[str]:
        """Write the index for a segment of history records, and return the bytes that each of `owners` has in it."""
        by_name: dict[str, int] = {}
        for _, _, parts in records:
            for part in parts:
                by_name[part.name] = by_name.get(part.name, 0) + part.size
        held: Counter[str] = Counter()
        for name, size in by_name.items():
            owner = _account_among(owners, name)
            if owner not in held:
                held[owner] = HISTORY_KEY_BYTES
            held[owner] += size
        entries = [(key[:INDEXED_BYTES], at) for at, _, parts in records for part in parts for key, _, _ in part.events]
        entries.sort(key=_first)
        keys, positions = zip(*entries, strict=True)
        for number, (first, after) in enumerate(pairwise([*range(0, len(keys), INDEX_PIECE_KEYS), len(keys)])):
            self._store.put(piece_key(segment, number), pack((keys[first:after], positions[first:after])))
        fences = [*keys[::INDEX_PIECE_KEYS], keys[-1]]
        self._store.put(SEGMENTS + NUMBER.pack(segment), pack(HistorySegment(records[0][0], fences, dict(held))))
        return held

    def _records(self, first: int, last: int | None) -> list[_Record]:
        places = within(LOG, NUMBER.pack(first), None if last is None else NUMBER.pack(last + 1))
        records = [(position_of(place[len(LOG) :]), *read_record(each)) for place, each in self._store.range(*places)]
        self._store.charge(
            self._store.rules.prices.event * sum([len(part.events) for _, _, parts in records for part in parts])
        )
        return records

    def _save(self, accounts: dict[str, _Account]) -> None:
        self._head.held = sum([account.held for account in accounts.values()])
        if accounts:
            self._store.put(ACCOUNTS, pack(tuple(accounts.items())))
        else:
            self._store.delete(ACCOUNTS)

    # --- what is due --------------------------------------------------------------------------------------------------

    def remove_due(self) -> None:
        """Remove the events that are due, within a limit on work, and note when the next ones will be due."""
        store = self._store
        head = self._head
        now_ns = self._ctx.time_ns
        if head.due_ns is None or head.due_ns > now_ns:
            return
        tail_due_ns = self._tail_due_ns
        if tail_due_ns is not None and tail_due_ns <= now_ns:
            self._seal()
        accounts = _accounts_in(store)
        began = store.work
        floor = head.floor
        while due := [owner for owner, account in accounts.items() if self._is_due(owner, account, accounts)]:
            work_max = HISTORY_EXCESS_WORK if head.held > self._retention.bytes_max else HISTORY_REMOVAL_WORK
            if store.work - began > work_max:
                break
            store.charge(self._store.rules.prices.event * len(accounts))
            self._thin_oldest_segment(due, accounts)
        self._save(accounts)
        self._merge_floors(floor)
        times_ns = [self._due_ns(owner, account.oldest, account.oldest_ns) for owner, account in accounts.items()]
        later_ns = [time_ns + HISTORY_SLACK_NS for time_ns in (*times_ns, self._tail_due_ns) if time_ns is not None]
        head.due_ns = 0 if due else min(later_ns, default=None)

    def _is_due(self, owner: str, account: _Account, accounts: dict[str, _Account]) -> bool:
        return self._is_excessive(account, accounts) or self._is_over(owner, account.oldest, account.oldest_ns)

    def _is_excessive(self, account: _Account, accounts: dict[str, _Account]) -> bool:
        return self._head.held > self._retention.bytes_max and account.held > _share(self._retention, accounts)

    def _is_over(self, owner: str, position: int, time_ns: int) -> bool:
        due_ns = self._due_ns(owner, position, time_ns)
        return due_ns is not None and due_ns <= self._ctx.time_ns

    def _due_ns(self, owner: str, position: int, time_ns: int) -> int | None:
        """Return when an account's event is removed, whatever the log's size.

        For the shared account, only the rules that apply to all tenants are considered.
        """
        compacted = self._compactions.get(owner)
        if compacted is None:
            compacted = self._compactions[owner] = max(self._head.compacted, compaction_by(self._store, owner))
        return self._after_retention(position, time_ns, compacted)

    @property
    def _tail_due_ns(self) -> int | None:
        head = self._head
        return self._after_retention(head.tail, head.tail_ns, head.highest_compaction) if head.tail else None

    def _after_retention(self, position: int, time_ns: int, compacted: int) -> int | None:
        kept_ns = self._retention.time_ns
        if position < max(self._head.floor, first_position(compacted)):
            kept_ns = min(kept_ns or COMPACTED_GRACE_NS, COMPACTED_GRACE_NS)
        return None if kept_ns is None else time_ns + kept_ns

    # --- removing -----------------------------------------------------------------------------------------------------

    def _thin_oldest_segment(self, due: list[str], accounts: dict[str, _Account]) -> None:
        """Remove the due events from the oldest segment that the accounts in `due` may have events in."""
        oldest = min([accounts[owner].oldest for owner in due])
        place, record = next(self._store.range(*within(SEGMENTS, NUMBER.pack(oldest))))
        last = position_of(place[len(SEGMENTS) :])
        segment = read_segment(record)
        for owner in due:
            accounts[owner].oldest = max(accounts[owner].oldest, last + 1)
        if not any(owner in segment.held for owner in due):
            return
        excessive = {owner for owner in due if self._is_excessive(accounts[owner], accounts)}
        kept = self._thin(self._records(segment.first, last), segment, excessive)
        self._store.delete(place)
        for number in range(len(segment.fences) - 1):
            self._store.delete(piece_key(last, number))
        left = self._index(last, kept, segment.held) if kept else Counter()
        for _, time_ns, parts in kept:
            for part in parts:
                account = accounts[_account_among(segment.held, part.name)]
                if part.position < account.oldest:
                    account.oldest = part.position
                    account.oldest_ns = time_ns
        for owner, held in segment.held.items():
            self._head.held -= held - left[owner]
            accounts[owner].held -= held - left[owner]
            if not accounts[owner].held:
                del accounts[owner]

    def _thin(self, records: list[_Record], segment: HistorySegment, excessive: set[str]) -> list[_Record]:
        """Remove the parts that are due and all parts of the `excessive` accounts, and return what remains."""
        head = self._head
        kept = []
        owners = {name: _account_among(segment.held, name) for name in _names_in(records)}
        removed: dict[str, list[Change]] = {name: [] for name in owners}
        for position, time_ns, parts in records:
            left = []
            for part in parts:
                owner = owners[part.name]
                if owner in excessive or self._is_over(owner, part.position, time_ns):
                    removed[part.name] += part.events
                    if owner not in excessive and self._is_over(_SHARED, part.position, time_ns):
                        head.floor = max(head.floor, part.position + 1)
                else:
                    left.append(part)
            if not left:
                self._store.delete(LOG + NUMBER.pack(position))
                continue
            kept.append((position, time_ns, left))
            if len(left) < len(parts):
                self._store.put(LOG + NUMBER.pack(position), pack((time_ns, left)))
        for name, events in removed.items():
            self._remove_beside_log(events)
            if events and position_of(events[-1][1]) >= head.floor:
                self._raise_floors(owners[name], name, events)
        return kept

    def _remove_beside_log(self, events: list[Change]) -> None:
        store = self._store
        for key, stored, previous in events:
            if previous is not None:
                place = value_key(previous)
                if place is not None:
                    store.delete(place)
            if is_tombstone(stored) and store.peek(TOMBSTONES + key) == stored:
                store.delete(TOMBSTONES + key)

    # --- floors -------------------------------------------------------------------------------------------------------

    def _raise_floors(self, owner: str, name: str, events: list[Change]) -> None:
        """Raise an account's floors for the keys of removed events.

        An account has one floor for each range of keys that its clients may write, and one for each gap between them.
        """
        grants = self._ctx.grants_of(name)
        by_range: dict[tuple[bytes, bytes | None], list[Change]] = {}
        for event in events:
            writable = (b"", None) if grants is None else grants.alike("write", event[0])
            by_range.setdefault(writable, []).append(event)
        for keys, some in by_range.items():
            place = FLOORS + sha256(pack((owner, *keys))).digest()
            raised = Floor(min(map(_first, some)), max(map(_first, some)) + b"\0", position_of(some[-1][1]) + 1)
            stored = self._store.get(place)
            start, end, position = raised if stored is None else read_floor(stored)
            floor = Floor(min(start, raised.start), max(end, raised.end), max(position, raised.position))
            self._store.put(place, pack(floor))
            self._head.highest_floor = max(self._head.highest_floor, floor.position)

    def _merge_floors(self, floor_before: int) -> None:
        """Delete the range floors and tenant compactions that the store-wide floor has overtaken."""
        store = self._store
        head = self._head
        if head.floor == floor_before and store.count(*within(FLOORS))[0] <= HISTORY_FLOORS_MAX:
            return
        floors = sorted([(read_floor(record).position, place) for place, record in store.range(*within(FLOORS))])
        head.floor = max([head.floor, *map(_first, floors[:-HISTORY_FLOORS_MAX])])
        for position, place in floors:
            if position <= head.floor:
                store.delete(place)
        for place, revision in store.range(*within(COMPACTION_OF_TENANT)):
            if first_position(int.from_bytes(revision)) <= head.floor:
                store.delete(place)


def _names_in(records: list[_Record]) -> list[str]:
    return list(dict.fromkeys([part.name for _, _, parts in records for part in parts]))


def _accounts_in(store: ReadStore) -> dict[str, _Account]:
    record = store.get(ACCOUNTS)
    return {} if record is None else dict(_read_accounts(record))


def _account_among(owners: dict[str, _Account] | dict[str, int], name: str) -> str:
    tenant = tenant_of(name)
    return tenant if tenant in owners else _SHARED


def _share(retention: Retention, accounts: dict[str, _Account]) -> int:
    """Return the number of bytes that an account is always allowed to keep: half of an equal share.

    With a full share, equally busy writers would take turns exceeding it, and each segment would be rewritten for each.
    """
    return retention.bytes_max // (2 * len(accounts))
