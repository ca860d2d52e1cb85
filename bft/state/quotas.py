"""Quotas, which limit the bytes and keys stored under a prefix, and the tracking of their usage."""

import copy
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

type Limits = tuple[int | None, int | None]  # the maximum bytes and keys; None means unlimited


class Usage(NamedTuple):
    """The bytes and keys stored under a prefix.  A key's size is counted as it is for the whole store."""

    bytes: int
    keys: int


class Excess(NamedTuple):
    """Describes a quota that an operation would exceed."""

    prefix: bytes
    unit: str  # "bytes" or "keys"
    most: int
    used: int  # including the operation


def _enclosing_prefixes(prefixes: list[bytes]) -> list[tuple[bytes, ...]]:
    """For each of the sorted prefixes, return those that it starts with, from the shortest up to the prefix itself."""
    enclosing = []
    path: list[bytes] = []
    for prefix in prefixes:
        while path and not prefix.startswith(path[-1]):
            path.pop()
        path.append(prefix)
        enclosing.append(tuple(path))
    return enclosing


class Quotas:
    """The usage under each prefix that has a quota.  The key space reports every change to it."""

    def __init__(self, limits: Mapping[bytes, Limits], used: Mapping[bytes, Usage]) -> None:
        """Start tracking from `used`, which contains the current usage under each prefix in `limits`."""
        self._limits: Final = dict(limits)
        self._used = {prefix: used[prefix] for prefix in limits}
        self._prefixes: Final = sorted(limits)
        self._enclosing: Final = _enclosing_prefixes(self._prefixes)
        self._before: dict[bytes, Usage] = {}  # the usage that the current operation changed

    def copy(self) -> Quotas:
        """Return an independent copy with the same usage and no operation in progress."""
        other: Quotas = copy.copy(self)
        other._used = dict(self._used)
        other.begin()
        return other

    def begin(self) -> None:
        """Start an operation."""
        self._before = {}

    def rollback(self) -> None:
        """Undo the changes of the current operation."""
        self._used.update(self._before)

    def savepoint(self) -> dict[bytes, Usage]:
        """Return the usage that the current operation has changed so far, for `return_to`."""
        return {prefix: self._used[prefix] for prefix in self._before}

    def return_to(self, savepoint: Mapping[bytes, Usage]) -> None:
        """Undo the changes since the savepoint."""
        self._used.update(self._before)
        self._used.update(savepoint)

    def count(self, key: bytes, grown: int, keys: int) -> int:
        """Record that the entry for `key` grew by `grown` bytes, and that the number of keys changed by `keys`.

        Returns the number of quotas that cover the key.  The caller charges only for those, so the time must not depend
        on the others.
        """
        # Every prefix of the key is also a prefix of whatever sorts between the two.  It is therefore enough to examine
        # the nearest prefix before the key, and those that enclose it.
        nearest = bisect_right(self._prefixes, key) - 1
        if nearest < 0:
            return 0
        covering = 0
        for prefix in self._enclosing[nearest]:
            if not key.startswith(prefix):
                break
            used = self._used[prefix]
            self._before.setdefault(prefix, used)
            self._used[prefix] = Usage(used.bytes + grown, used.keys + keys)
            covering += 1
        return covering

    @property
    def exceeded(self) -> Excess | None:
        """The quota that the current operation exceeds, if any.

        An operation that does not increase the usage is always allowed, because a quota may be set below the usage.
        """
        for prefix, before in self._before.items():
            used = self._used[prefix]
            for unit, most, now, then in zip(Usage._fields, self._limits[prefix], used, before, strict=True):
                if most is not None and now > most and now > then:
                    return Excess(prefix, unit, most, now)
        return None

    def __iter__(self) -> Iterator[tuple[bytes, Usage, Limits]]:
        """Yield the prefix, usage and limits of each quota."""
        for prefix, limits in self._limits.items():
            yield prefix, self._used[prefix], limits
