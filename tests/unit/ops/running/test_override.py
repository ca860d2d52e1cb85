"""An operator may override the approval of a release only to end a halt, a crash or a hang."""

from types import SimpleNamespace
from typing import Any

import pytest

from bft.errors import ServiceError
from bft.ops.running import overrides
from bft.ops.status.observation import Observation
from tests.helpers.status.reports import PARAMETERS, down, up

FIX: Any = SimpleNamespace(digest="fix")
CLUSTER: Any = SimpleNamespace(
    directory="west", is_in_pods=False, is_on_hosts=False, config=SimpleNamespace(parameters=PARAMETERS)
)


@pytest.fixture(autouse=True)
def the_fix_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overrides, "check_installed", lambda *_, **__: FIX)
    monkeypatch.setattr(overrides, "check_override", lambda *_: None)


def running(replica: int, code: str) -> Observation:
    release = {
        "code": code,
        "is_bound": True,
        "running": code,
        "may_execute": True,
        "is_overridden": code != "approved",
        "is_published": True,
        "successors": [],
        "objection": "",
    }
    return up(replica, release=release, approved_code="approved")


def to_override(*observations: Observation) -> Any:
    return overrides.release_to_override(CLUSTER, [3], observations)


def test_an_override_is_allowed_while_the_cluster_is_down() -> None:
    assert to_override(running(0, "approved"), down(1), down(2), down(3)) is FIX


@pytest.mark.parametrize("own", [running(3, "approved"), down(3)], ids=["diverged", "crashed"])
def test_a_late_member_may_apply_the_override_that_others_already_run(own: Observation) -> None:
    assert to_override(running(0, "fix"), running(1, "fix"), running(2, "fix"), own) is FIX


@pytest.mark.parametrize(
    "codes",
    [("approved", "approved", "approved"), ("fix", "approved", "approved"), ("other", "other", "other")],
    ids=["nobody overrides", "only a possibly faulty replica does", "for another release"],
)
def test_a_new_override_is_refused_while_the_cluster_works(codes: tuple[str, ...]) -> None:
    others = [running(replica, code) for replica, code in enumerate(codes)]
    with pytest.raises(ServiceError, match="working"):
        to_override(*others, running(3, "approved"))
