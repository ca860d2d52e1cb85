"""Quotas: how many bytes and keys may be stored under a prefix, and how many are."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

Limits: TypeAlias = tuple[int | None, int | None]  # bytes and keys at most; None: any number


class Usage(NamedTuple):
    """The keys and bytes stored under a prefix. A key counts as much as for the size of the whole store."""

    bytes: int
    keys: int


class Excess(NamedTuple):
    """An operation that would go past a quota."""

    prefix: bytes
    unit: str  # "bytes" or "keys"
    most: int
    used: int  # with the operation


class Quotas:
    """The usage under each prefix that has a quota.  The key space tells every change."""

    def __init__(self, limits: Mapping[bytes, Limits], used: Mapping[bytes, Usage]) -> None:
        """`used` has the present usage under each prefix of `limits`."""
        self._limits: Final = dict(limits)
        self._used: Final = {prefix: used[prefix] for prefix in limits}
        self._lengths: Final = sorted({len(prefix) for prefix in limits})
        self._before: dict[bytes, Usage] = {}  # the usage that the current operation changed

    def copy(self) -> "Quotas":
        return Quotas(self._limits, self._used)

    def begin(self) -> None:
        """Open an operation."""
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

    def count(self, key: bytes, grown: int, keys: int) -> None:
        """Note that an entry became `grown` bytes larger, and that there are `keys` more."""
        for length in self._lengths:
            if length > len(key):
                return
            prefix = key[:length]
            used = self._used.get(prefix)
            if used is not None:
                self._before.setdefault(prefix, used)
                self._used[prefix] = Usage(used.bytes + grown, used.keys + keys)

    @property
    def exceeded(self) -> Excess | None:
        """Which quota the current operation goes past.

        An operation that stores less than before is always allowed, because a quota may be set below the usage.
        """
        for prefix, before in self._before.items():
            used = self._used[prefix]
            for unit, most, now, then in zip(Usage._fields, self._limits[prefix], used, before, strict=True):
                if most is not None and now > most and now > then:
                    return Excess(prefix, unit, most, now)
        return None

    def __iter__(self) -> Iterator[tuple[bytes, Usage, Limits]]:
        """Prefix, usage and limits of each quota."""
        for prefix, limits in self._limits.items():
            yield prefix, self._used[prefix], limits
