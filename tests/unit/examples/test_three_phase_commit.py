"""Skeen 1981: three-phase commit does not block when coordinators die, and splits in a partition."""

from three_phase_commit import ABORTED, BEGIN, COMMITTED, PREPARED, PROMISED, crashes, is_split, partitions


def test_the_survivors_of_any_crash_reach_the_same_decision() -> None:
    ends = list(crashes())
    assert len(ends) == 17
    for end, alive in ends:
        assert {end[member] for member in alive} <= {COMMITTED, ABORTED}
        assert not is_split(end)


def test_a_coordinator_crash_can_end_in_either_commit_or_abort() -> None:
    outcomes = {end[2] for end, alive in crashes() if 0 not in alive}
    assert outcomes == {COMMITTED, ABORTED}


def test_an_early_partition_makes_the_participants_disagree() -> None:
    split = [(parted, lonely) for parted, lonely, end in partitions() if is_split(end)]
    assert split == [
        (BEGIN, (0,)),
        (BEGIN, (1,)),
        (BEGIN, (2,)),
        ((PREPARED, PREPARED, PROMISED), (2,)),
    ]
