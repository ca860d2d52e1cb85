"""When `bft cluster upgrade` switches to the next versions of execution, whatever f replicas claim."""

from typing import Any

import pytest

from bft.errors import Outdated
from bft.governance.versions import Versions
from bft.ops.status.advice import LOCAL
from bft.ops.status.observation import Observation
from bft.ops.status.versions import NotYet, next_versions, older_bft_advice, require_supported_version
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import NEWEST
from tests.helpers.status.reports import down, up

FOUR = Quorums.of(4)


def new(in_force: str = "3.1", known: str = "4.2") -> dict[str, Any]:
    return {"execution": {"active": in_force, "known": known}}


OLD = new(known="3.1")


def observed(*statuses: dict[str, Any] | None, convicted: tuple[int, ...] = ()) -> list[Observation]:
    return [down(i) if status is None else up(i, accuses=convicted, **status) for i, status in enumerate(statuses)]


@pytest.mark.parametrize(
    ("statuses", "wanted"),
    [
        ((new(), new(), new(), new()), "4.2"),
        ((new(), new(), new(), None), "4.2"),  # one is down
        ((new(known="5.1"),) * 4, "4.1"),  # one step at a time
        ((new("4.2"),) * 4, None),
        ((OLD,) * 4, None),
        (({},) * 4, None),  # the replicas name no versions
        ((new("4.2"), new("4.2"), new("4.2"), new("9.9", "9.9")), None),  # one lies
        ((OLD, OLD, OLD, new()), None),
    ],
)
def test_an_upgrade_chooses_the_next_version_that_the_replicas_support(statuses: Any, wanted: str | None) -> None:
    found = next_versions(observed(*statuses), FOUR)
    assert (None if found is None else str(found)) == wanted


@pytest.mark.parametrize(
    ("statuses", "reason"),
    [
        ((new(), OLD, new(), OLD), "unknown to replica 1, 3"),
        ((new(), new(), new(), OLD), "unknown to replica 3"),
        ((new(), new(), None, None), "2 of 4 replicas answer"),
    ],
)
def test_an_upgrade_waits_until_the_replicas_support_the_next_version(statuses: Any, reason: str) -> None:
    with pytest.raises(NotYet, match=reason):
        next_versions(observed(*statuses), FOUR)


def test_an_upgrade_does_not_wait_for_a_faulty_or_excluded_replica() -> None:
    statuses = (new(), new(), new(), OLD)
    assert next_versions(observed(*statuses, convicted=(3,)), FOUR) == Versions(4, 2)
    assert next_versions(observed(*statuses), FOUR, without=(3,)) == Versions(4, 2)
    with pytest.raises(NotYet):  # fewer than a quorum would keep executing
        next_versions(observed(new(), new(), None, OLD), FOUR, without=(3,))


def test_a_premature_upgrade_reports_the_replicas_still_running_the_older_bft() -> None:
    newest = new(known=f"{NEWEST}.1")
    advice = older_bft_advice(LOCAL, observed(OLD, newest, OLD, None), FOUR)
    assert "running at replica 0, 2; " in advice
    assert advice.endswith("`bft cluster restart DIR`")
    assert older_bft_advice(LOCAL, observed(*[newest] * 4), FOUR) == ""


def test_one_replica_claiming_an_older_bft_cannot_fail_a_finished_upgrade() -> None:
    upgraded = new(f"{NEWEST}.1", f"{NEWEST}.1")
    assert older_bft_advice(LOCAL, observed(OLD, *[upgraded] * 3), FOUR) == ""


def test_a_faulty_replica_cannot_hold_up_a_release_by_claiming_an_older_bft() -> None:
    statuses = [*[new(known=f"{NEWEST}.1")] * 3, OLD]
    assert older_bft_advice(LOCAL, observed(*statuses), FOUR, without=[3]) == ""
    assert older_bft_advice(LOCAL, observed(*statuses, convicted=(3,)), FOUR) == ""


@pytest.mark.parametrize("statuses", [(new("2.1"),) * 4, (new("2.1"), new("2.1"), new("2.1"), None)])
def test_a_cluster_at_a_retired_version_is_sent_back_to_0_4(statuses: Any) -> None:
    with pytest.raises(Outdated, match=r"needs version 2 of execution, which is retired; use bft 0\.4 first"):
        require_supported_version(observed(*statuses), FOUR)


@pytest.mark.parametrize("statuses", [(new("1.1"), new("1.1"), new(), new()), (None,) * 4, ({},) * 4])
def test_a_wiped_replica_and_a_liar_cannot_make_a_cluster_seem_retired(statuses: Any) -> None:
    require_supported_version(observed(*statuses), FOUR)
