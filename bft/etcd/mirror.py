"""The contents of the store, in memory, at every revision since the last compaction.

The mirror keeps the current entries, and a history of the changes with the entries that each change replaced.  An older
revision is read by undoing the later changes.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from sortedcontainers import SortedDict

from bft.kv import Entry, Event, EventKind

Pair = tuple[bytes, Entry]
INCOMPLETE: Final = -1  # in place of a revision; no condition of a transaction holds since then
LATE_CHANGES: Final = 1000  # newest changes that are kept after a compaction, for watches that are a little late
LATE_BYTES_MAX: Final = 32 << 20  # of replaced values: a thousand changes may replace more than a gigabyte


class KeyChange(NamedTuple):
    """The change of a single key; None: there was no entry, or there is none any more."""

    key: bytes
    entry: Entry | None
    replaced: Entry | None
    has_expired: bool


@dataclass(frozen=True, slots=True)
class RevisionChange:
    """Everything that happened in one revision."""

    revision: int
    keys: tuple[KeyChange, ...]

    @property
    def size(self) -> int:
        """The bytes of the values that the change replaced."""
        return sum([len(key.replaced.value) for key in self.keys if key.replaced is not None])


class View:
    """The entries of one revision, plus the writes of a transaction.

    A view is valid until the mirror changes, so use the view before any other task runs.
    """

    def __init__(self, entries: SortedDict, differing: dict[bytes, Entry | None]) -> None:
        """`differing` overrides `entries`; None stands for a deleted key."""
        self._entries = entries
        self._differing = differing

    def get(self, key: bytes) -> Entry | None:
        """The entry of one key."""
        if key in self._differing:
            return self._differing[key]
        entry: Entry | None = self._entries.get(key)
        return entry

    def set(self, key: bytes, entry: Entry | None) -> None:
        """Write or remove a key in this view alone."""
        self._differing[key] = entry

    def range(self, start: bytes, end: bytes | None) -> list[Pair]:
        """The entries of start <= key < end (None: to the last key), in key order."""
        if end is not None and end <= start:
            return []
        entries, differing = self._entries, self._differing
        keys: Iterable[bytes] = entries.irange(start, end, inclusive=(True, False))
        if not differing:
            return [(key, entries[key]) for key in keys]
        others = [key for key in differing if start <= key and (end is None or key < end)]
        found = ((key, self.get(key)) for key in sorted({*keys, *others}))
        return [(key, entry) for key, entry in found if entry is not None]


class Mirror:
    """The entries of the store at `revision`, and the changes that led there.

    `oldest` is the first revision that a client can read or watch from.
    """

    def __init__(self) -> None:
        self.revision = INCOMPLETE
        self.oldest = 1
        self.on_change: Callable[[RevisionChange], None] = lambda _: None
        self.on_gap: Callable[[], None] = lambda: None  # changes were left out
        self._entries = SortedDict()
        self._history: list[RevisionChange] = []
        self._history_bytes = 0

    @property
    def size(self) -> int:
        """The bytes of all keys and values."""
        return sum([len(key) + len(entry.value) for key, entry in self._entries.items()])

    # --- beginning ----------------------------------------------------------------------------------------------------

    def begin(self, entries: Iterable[Pair], oldest: int) -> None:
        """Discard everything, and load `entries`.

        The entries may be of different revisions.  So `replay` brings all changes from revision `oldest` on.  The
        mirror is right after `complete`, and `INCOMPLETE` until then.
        """
        self._entries.clear()
        self._entries.update(entries)
        self._history.clear()
        self._history_bytes = 0
        self.revision, self.oldest = INCOMPLETE, oldest

    def replay(self, revision: int, events: Iterable[Event]) -> None:
        """Take a change that the entries may show already, together with later changes."""
        keys = []
        for event in events:
            self._set(event.key, event.entry)
            keys.append(_key_change(event, event.previous))
            if event.previous is None and (event.entry is None or event.entry.version > 1):
                self.oldest = revision  # the operation replaced more than the store reports
        self._record(RevisionChange(revision, tuple(keys)))

    def complete(self, revision: int) -> None:
        """Say that all changes up to this revision were replayed."""
        self.revision = revision
        self.on_gap()

    # --- following ----------------------------------------------------------------------------------------------------

    def apply(self, revision: int, events: Iterable[Event]) -> None:
        """Take the next change."""
        keys = [_key_change(event, self._set(event.key, event.entry)) for event in events]
        change = RevisionChange(revision, tuple(keys))
        self._record(change)
        self.revision = revision
        self.on_change(change)

    def _record(self, change: RevisionChange) -> None:
        self._history.append(change)
        self._history_bytes += change.size

    def _set(self, key: bytes, entry: Entry | None) -> Entry | None:
        """Write or remove an entry; return the previous entry."""
        held: Entry | None = self._entries.get(key)
        if entry is not None:
            self._entries[key] = entry
        elif held is not None:
            del self._entries[key]
        return held

    def compact(self, oldest: int) -> None:
        """Discard the history before revision `oldest`."""
        if oldest > self.oldest:
            self.oldest = oldest
            gone = 0
            for change in islice(self._history, self._index(oldest)):
                if len(self._history) - gone <= LATE_CHANGES and self._history_bytes <= LATE_BYTES_MAX:
                    break
                gone += 1
                self._history_bytes -= change.size
            del self._history[:gone]

    # --- reading ------------------------------------------------------------------------------------------------------

    def view(self) -> View:
        """The store at the current revision."""
        return View(self._entries, {})

    def view_at(self, revision: int) -> View:
        """The store at a revision from `oldest` to now."""
        later = reversed(self._history[self._index(revision + 1) :])  # so that the earliest change wins
        return View(self._entries, {change.key: change.replaced for each in later for change in reversed(each.keys)})

    def view_before(self, revision: int) -> tuple[View, int]:
        """The store as the operation of `revision` saw it, and the preceding revision.

        The operation did not see keys that expired in the same revision, because expiry comes first.  Raises
        LookupError if the change is not known any more.
        """
        view = self.view_at(revision - 1)
        index = self._index(revision)
        if self._history[index].revision != revision:
            raise LookupError(revision)
        for change in self._history[index].keys:
            if change.has_expired:
                view.set(change.key, None)
        return view, self._history[index - 1].revision if index else revision - 1

    def changes(self, since: int) -> Iterable[RevisionChange]:
        """The retained changes from revision `since` on."""
        return self._history[self._index(since) :]

    def keeps(self, since: int) -> bool:
        """Whether every change from revision `since` on is here still, maybe longer than `oldest` says."""
        return since >= self.oldest or bool(self._history and self._history[0].revision <= since)

    def _index(self, revision: int) -> int:
        return bisect_left(self._history, revision, key=attrgetter("revision"))


def _key_change(event: Event, replaced: Entry | None) -> KeyChange:
    return KeyChange(event.key, event.entry, replaced, event.kind == EventKind.EXPIRE)
