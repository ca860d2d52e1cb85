"""The cause of a view change is one that f + 1 replicas name."""

import pytest

from bft.ops.status.observation import answers
from bft.ops.status.view_changes import is_planned, view_changes_of
from tests.helpers.status.reports import up


def started(view: int, cause: str | None, time: int = 100) -> dict[str, object]:
    return {"time": time, "view": view, "is_entered": False, "cause": cause}


@pytest.mark.parametrize(
    ("reported", "label", "planned"),
    [
        (["others_complained", "term_over", "term_over", "others_complained"], "term_over", True),
        (["leadership_transfer", "primary_left", "primary_left", "joined"], "primary_left", False),
        (["equivocation", "term_over", "term_over", "joined"], "term_over", True),
        (["term_over", "term_over", "slow_primary", "slow_primary"], "slow_primary", False),
        (["term_over", "slow_primary", "others_complained", "others_complained"], "others_complained", False),
        (["of_a_later_release"] * 4, None, False),
        ([None] * 4, None, False),
    ],
)
def test_the_most_telling_cause_that_two_of_four_replicas_name_is_shown(reported, label, planned):
    observations = [up(replica, view_events=[started(1, cause)]) for replica, cause in enumerate(reported)]
    (change,) = view_changes_of(answers(observations), n=4)
    assert (change.cause, is_planned([change.cause])) == (label, planned)


def test_a_liar_invents_no_view_change_and_moves_none_in_time():
    liar = up(0, view_events=[started(1, "equivocation", 1 << 32), started(2, "equivocation")] * 2)
    correct = [up(replica, view_events=[started(1, "term_over")]) for replica in (1, 2, 3)]
    changes = view_changes_of(answers([liar, *correct]), n=4)
    assert changes == view_changes_of(answers(correct), n=4) != []
