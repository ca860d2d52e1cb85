"""How far the archives have come, as each of them has told this replica.  Only the status depends on it."""

from collections import Counter
from contextlib import suppress
from typing import Final, NamedTuple

from bft.messagepack import pack, typed_reader
from bft.protocol.messages import Seq
from bft.protocol.parameters import SECOND
from bft_crypto.names import tenant_of

ARCHIVES_MAX: Final = 32
REMEMBERED_NS: Final = 7 * 86_400 * SECOND  # of an archive that says nothing any more
_read: Final = typed_reader(tuple[tuple[str, int, int], ...])


class Archived(NamedTuple):
    """An archive's latest report."""

    name: str  # in its certificate
    size: Seq
    time_ns: int  # by this replica's wall clock


class ArchiveReports:
    """One report for each name.  `encoded` is from `encode`, or anything after damage."""

    def __init__(self, encoded: bytes) -> None:
        self._reports: dict[str, Archived] = {}
        self.is_unsaved = False
        with suppress(ValueError):
            self._reports = {row[0]: Archived(*row) for row in _read(encoded)[:ARCHIVES_MAX]}

    def add(self, report: Archived) -> None:
        """If there are too many, the tenant with the most names loses its oldest report."""
        self._reports[report.name] = report
        self.is_unsaved = True
        if len(self._reports) > ARCHIVES_MAX:
            names = Counter(map(tenant_of, self._reports))
            dropped = min(self._reports.values(), key=lambda each: (-names[tenant_of(each.name)], each.time_ns))
            del self._reports[dropped.name]

    def recent(self, now_ns: int) -> list[Archived]:
        """By name."""
        return sorted([each for each in self._reports.values() if now_ns < each.time_ns + REMEMBERED_NS])

    def encode(self) -> bytes:
        return pack(tuple(self._reports.values()))
