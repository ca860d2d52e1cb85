"""How the free space of a disk and of a cluster is rated, and which requests are admitted when it is low."""

import pytest

from bft.consensus.scheduling.disk_guard import DiskCost, DiskGuard, DiskUse, room_of, should_defragment
from bft.protocol.messages import DiskRoom

MIB = 1 << 20
AMPLE, TIGHT, LOW, NONE = DiskRoom
SILENCE_NS = 1000


def disk(free: int, *, pages: int = 0, used: int = 0, unsaved: int = 0) -> DiskUse:
    return DiskUse(free * MIB, pages * MIB, used * MIB, unsaved * MIB)


@pytest.mark.parametrize(
    ("use", "room"),
    [
        (disk(40), AMPLE),
        (disk(20), TIGHT),
        (disk(10), LOW),
        (disk(10, pages=30), AMPLE),
        (disk(20, unsaved=10), LOW),
        (disk(100, used=2000), LOW),
        (disk(0), LOW),
        (disk(-10), NONE),
        (disk(-10, pages=500), TIGHT),
        (disk(-14, pages=500), LOW),
    ],
)
def test_the_disk_space_level_accounts_for_free_pages_and_unsaved_blocks(use, room):
    assert room_of(use) is room


def test_tiny_gaps_do_not_count_as_free_space():
    gaps = disk(10, pages=30)
    assert (room_of(gaps), room_of(gaps._replace(slivers=gaps.gaps))) == (AMPLE, LOW)


def test_automatic_defragmentation_runs_when_wal_space_is_low_and_the_copy_fits():
    disks = [disk(5, pages=50, used=5), disk(20, pages=50, used=5), disk(5, pages=50, used=20)]
    assert [should_defragment(each, is_asked=False) for each in disks] == [True, False, False]


def test_automatic_defragmentation_runs_when_large_gaps_exceed_the_size_of_the_state():
    disks = [disk(9999, pages=gaps, used=used) for gaps, used in ((900, 800), (700, 800), (400, 5))]
    assert [should_defragment(each, is_asked=False) for each in disks] == [True, False, False]


def test_requested_defragmentation_is_skipped_if_it_would_free_little_space():
    assert [should_defragment(disk(999, pages=pages, used=800), is_asked=True) for pages in (10, 99)] == [False, True]


def guard_with(*peers: DiskRoom, own: DiskUse = disk(99)) -> DiskGuard:  # noqa: B008
    guard = DiskGuard(quorum=3, silence_max_ns=SILENCE_NS)
    guard.on_measured(own, 0)
    for peer, room in enumerate(peers, start=1):
        guard.on_report(peer, room, 0)
    return guard


@pytest.mark.parametrize(
    ("guard", "room"),
    [
        (guard_with(AMPLE, AMPLE, NONE), AMPLE),
        (guard_with(AMPLE, AMPLE, AMPLE, own=disk(0)), AMPLE),
        (guard_with(AMPLE, LOW, NONE), LOW),
        (guard_with(AMPLE, AMPLE, LOW, own=disk(0)), LOW),
        (guard_with(), AMPLE),
    ],
)
def test_a_cluster_has_disk_space_as_long_as_a_quorum_does(guard, room):
    assert guard.room is room


def test_a_silent_peer_does_not_count_as_having_disk_space():
    guard = guard_with(AMPLE, LOW, AMPLE)
    guard.on_report(1, AMPLE, SILENCE_NS + 1)
    guard.on_report(2, LOW, SILENCE_NS + 1)
    assert guard.is_low


@pytest.fixture
def low() -> DiskGuard:
    return guard_with(LOW, LOW, LOW)


def use_up(guard: DiskGuard, disk_cost: DiskCost) -> int:
    """Execute requests with this cost until one is rejected, and return the bytes that they added."""
    for count in range(100_000):
        if not guard.admits(disk_cost):
            return count * disk_cost.grown
        guard.on_executed(disk_cost, disk_cost)
    raise AssertionError("none is refused")


@pytest.mark.parametrize("size", [100, 4000])
def test_each_tenant_has_its_own_disk_allowance(size, low):
    assert 100_000 < use_up(low, DiskCost("mallory", grown=size)) < 400_000
    assert low.admits(DiskCost("ada", grown=4000))


@pytest.mark.parametrize("size", [100, 4000])
def test_the_combined_disk_allowance_of_all_tenants_is_limited(size, low):
    assert sum(use_up(low, DiskCost(f"tenant{number}", grown=size)) for number in range(100)) < 3 * MIB


@pytest.mark.parametrize(
    "disk_cost",
    [
        DiskCost("ada", grown=0, results_before=200, results_after=900),
        DiskCost("ada", grown=40_000, credit=100_000, results_after=2000),
        DiskCost("ada", grown=4),
        DiskCost(),
    ],
    ids=["renewal", "deletes", "compaction", "registration"],
)
def test_deletes_and_lease_renewals_are_admitted_after_the_allowance_is_exceeded(disk_cost, low):
    low.on_executed(DiskCost("ada", grown=50 * MIB), None)
    assert not low.admits(DiskCost("ada", grown=300))
    assert low.admits(disk_cost)


@pytest.mark.parametrize(
    "disk_cost",
    [
        DiskCost("ada", grown=MIB),
        DiskCost("ada", results_after=MIB),
        DiskCost("ada", grown=MIB, credit=2000),
        DiskCost("ada", written=50 * MIB),
    ],
    ids=["write", "result", "write beside a delete", "rewriting"],
)
def test_a_request_with_a_large_disk_cost_is_rejected(disk_cost, low):
    assert not low.admits(disk_cost)


def test_acknowledged_results_do_not_use_up_the_disk_allowance(low):
    for _ in range(1000):
        low.on_executed(DiskCost("ada", results_after=5000), None)
        low.on_executed(DiskCost("ada", results_before=5000), None)
    assert low.added["ada"] == 0


def test_a_full_disk_admits_a_single_delete_but_not_a_bulk_delete():
    guard = guard_with(NONE, NONE, NONE)
    deletes = [DiskCost("ada", grown=400 * count, credit=1000 * count) for count in (1000, 1)]
    assert list(map(guard.admits, deletes)) == [False, True]


def test_a_tenant_that_fools_the_dry_run_is_blocked_until_space_is_freed(low):
    harmless = DiskCost("mallory")
    for _ in range(100):
        low.on_executed(DiskCost("mallory", grown=4000), harmless)
    assert not low.admits(harmless)
    for room in (AMPLE, LOW):
        low.on_report(1, room, 0)
        low.on_report(2, room, 0)
    assert low.admits(harmless._replace(grown=4000))
