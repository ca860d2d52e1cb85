"""The archives that a replica lists in its status."""

from bft.journal.archived import ARCHIVES_MAX, Archived, ArchiveReports


def test_a_member_with_many_archive_reports_evicts_only_its_own():
    reports = ArchiveReports(b"")
    reports.add(Archived("north/archive", 1, 0))
    for number in range(2 * ARCHIVES_MAX):
        reports.add(Archived(f"west/{number}", 1, 1 + number))
    names = [each.name for each in ArchiveReports(reports.encode()).recent(0)]
    assert (len(names), names[0]) == (ARCHIVES_MAX, "north/archive")
