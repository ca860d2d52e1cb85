"""Quotas, which limit the bytes and keys stored under a prefix, and the tracking of their usage."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

Limits: TypeAlias = tuple[int | None, int | None]  # the maximum bytes and keys; None means unlimited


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


class Quotas:
    """The usage under each prefix that has a quota.  The key space reports every change to it."""

    def __init__(self, limits: Mapping[bytes, Limits], used: Mapping[bytes, Usage]) -> None:
        """Start tracking from `used`, which contains the current usage under each prefix in `limits`."""
        self._limits: Final = dict(limits)
        self._used: Final = {prefix: used[prefix] for prefix in limits}
        self._lengths: Final = sorted({len(prefix) for prefix in limits})
        self._before: dict[bytes, Usage] = {}  # the usage that the current operation changed

    def copy(self) -> "Quotas":
        return Quotas(self._limits, self._used)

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

        Returns the number of quotas that cover the key.
        """
        covering = 0
        for length in self._lengths:
            if length > len(key):
                break
            prefix = key[:length]
            used = self._used.get(prefix)
            if used is not None:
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
