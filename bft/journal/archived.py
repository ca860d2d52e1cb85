"""The progress that each archive has reported to this replica.  It is only used for the status and the log."""

from collections import Counter
from contextlib import suppress
from typing import Final, NamedTuple

from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Seq
from bft.protocol.parameters import SECOND
from bft_crypto.names import tenant_of

ARCHIVES_MAX: Final = 32
REMEMBERED_NS: Final = 7 * 86_400 * SECOND  # how long an archive is listed after its last report
_read: Final = typed_reader(tuple[tuple[str, int, int], ...])


class Archived(NamedTuple):
    """An archive's latest report."""

    name: str  # the name in the archive's certificate
    size: Seq
    time_ns: int  # by this replica's wall clock


class ArchiveReports:
    """The latest report of each archive, by name.

    `encoded` is the output of an earlier call to `encode`.  It is ignored if it is damaged.
    """

    def __init__(self, encoded: bytes) -> None:
        self._reports: dict[str, Archived] = {}
        self.is_unsaved = False
        with suppress(ValueError):
            self._reports = {row[0]: Archived(*row) for row in _read(encoded)[:ARCHIVES_MAX]}

    def add(self, report: Archived) -> None:
        """Store a report.  If there are too many, drop the oldest report of the tenant with the most names."""
        self._reports[report.name] = report
        self.is_unsaved = True
        if len(self._reports) > ARCHIVES_MAX:
            names = Counter(map(tenant_of, self._reports))
            dropped = min(self._reports.values(), key=lambda each: (-names[tenant_of(each.name)], each.time_ns))
            del self._reports[dropped.name]

    def recent(self, now_ns: int) -> list[Archived]:
        """Return the reports that are younger than `REMEMBERED_NS`, sorted by name."""
        return sorted([each for each in self._reports.values() if now_ns < each.time_ns + REMEMBERED_NS])

    @property
    def size_max(self) -> Seq:
        """The last batch that any archive has reported having, or 0."""
        return max([each.size for each in self._reports.values()], default=0)

    def encode(self) -> bytes:
        return pack(tuple(self._reports.values()))
