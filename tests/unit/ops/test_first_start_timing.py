"""When `bft cluster begin` may spend a marker: only if the replica cannot have voted on an earlier volume."""

from dataclasses import replace

import pytest

from bft.ops.founding import Terms, create_cluster
from bft.ops.governance.first_start import Position, Timing, judge_timing
from bft.ops.provisioning import MemberPlan
from bft.proofs.epochs import Epochs

NEW, RAN, SILENT = Position(stable=0), Position(stable=512), Position("connection refused")
DENIES = Position("certificate not accepted", denies_access=True)


@pytest.fixture(scope="module")
def epochs(tmp_path_factory: pytest.TempPathFactory) -> Epochs:
    return Epochs((create_cluster(tmp_path_factory.mktemp("timing") / "c", MemberPlan(), Terms()),))


@pytest.mark.parametrize(
    ("positions", "timing"),
    [
        ([NEW, NEW, NEW, NEW], Timing.IN_TIME),
        ([NEW, NEW, NEW, SILENT], Timing.IN_TIME),
        ([NEW, NEW, NEW, RAN], Timing.IN_TIME),
        ([NEW, NEW, SILENT, SILENT], Timing.UNKNOWN),
        ([NEW, NEW, DENIES, DENIES], Timing.UNKNOWN),
        ([NEW, NEW, RAN, SILENT], Timing.UNKNOWN),
        ([NEW, NEW, RAN, RAN], Timing.TOO_LATE),
    ],
    ids=[
        "a founding",
        "a hostile member keeps silent",
        "a hostile member invents a checkpoint",
        "no quorum answers",
        "a refusal confirms nothing",
        "a hostile member hides the checkpoint, and a correct replica is down",
        "a hostile member hides the checkpoint",
    ],
)
def test_a_founder_needs_a_quorum_that_reports_no_checkpoint(epochs, positions, timing):
    assert judge_timing(epochs, epochs.current.replicas[0], positions) is timing


@pytest.mark.parametrize(
    ("member", "positions", "timing"),
    [
        (None, [RAN, RAN, RAN, SILENT], Timing.IN_TIME),
        (None, [RAN, RAN, SILENT, DENIES], Timing.UNKNOWN),
        ("upland", [DENIES, DENIES, DENIES, RAN], Timing.IN_TIME),
        ("upland", [DENIES, SILENT, SILENT, SILENT], Timing.UNKNOWN),
    ],
)
def test_a_newcomer_needs_a_quorum_that_is_still_in_the_epoch_without_it(epochs, member, positions, timing):
    entry = epochs.current.replicas[0]
    newcomer = replace(entry, public_key=bytes(32), member=member or entry.member)
    assert judge_timing(epochs, newcomer, positions) is timing


def test_a_replica_of_an_earlier_epoch_is_too_late_although_the_new_epoch_has_no_checkpoint(epochs):
    later = replace(epochs, configs=(epochs.current, replace(epochs.current, epoch=1)), proofs=(b"",))
    assert judge_timing(later, epochs.current.replicas[0], [NEW] * 4) is Timing.TOO_LATE
